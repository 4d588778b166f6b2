//! The stream header that the connector sends for a component, and the capabilities in a node's.

use std::fmt::Write;
use std::time::Duration;

use crate::client::ClientHandshake;
use crate::component::{ANY_NAME, CHECK_FLAG, LoginObstacle};
use crate::xmpp::xml::{COMPONENT_ACCEPT, Framer, Limits, STREAMS};
use crate::xmpp::{Domain, start_tag};

pub(super) const NOT_SWITCHYARD: &str = "this is not a Switchyard node: point --node at a node's \
                                         component listener, not at the XMPP server";

pub(super) const OLD_NODE: &str = "this node runs a release older than 0.4.0: upgrade the nodes to \
                                   0.4.0 or later before the connector";

/// The parts of a component's header that name it or that its stanzas inherit, verbatim.
#[derive(Debug, Clone)]
pub(super) struct ComponentHeader(ClientHandshake);

impl ComponentHeader {
    /// Reads a header that a [`Framer`] has accepted.
    pub(super) fn read(header: &[u8]) -> Option<Self> {
        let tag = start_tag(header)?;
        let mut attributes = String::new();
        for attribute in tag.attributes() {
            let attribute = attribute.ok()?;
            let (name, value): (&str, &str) = (attribute.key.as_ref(), &attribute.value);
            if matches!(name, "to" | "is_subdomain" | "xml:lang" | "xmlns")
                || name.starts_with("xmlns:")
            {
                let quote = if value.contains('\'') { '"' } else { '\'' };
                let _infallible = write!(attributes, " {name}={quote}{value}{quote}");
            }
        }
        let root = tag.name().as_ref().to_owned();
        Some(Self(ClientHandshake::with_header(root, attributes)))
    }

    /// The connector's own header, for a command that has not connected yet.
    pub(super) fn for_command(domain: &Domain) -> Self {
        Self(ClientHandshake::new(
            domain.as_str(),
            " command='1' heartbeats='1'",
        ))
    }

    /// The header of a stream that repeats the leases of the connection with `key`.
    pub(super) fn for_leases(domain: &Domain, key: &str) -> Self {
        Self(ClientHandshake::new(
            domain.as_str(),
            &format!(" leases='{key}'"),
        ))
    }

    /// The header of a check: for `domain`, or else for any name.
    pub(super) fn for_check(domain: Option<&Domain>) -> Self {
        let name = domain.map_or(ANY_NAME, Domain::as_str);
        Self(ClientHandshake::new(name, &format!(" {CHECK_FLAG}='1'")))
    }

    /// A new handshake that begins with this header.
    pub(super) fn handshake(&self) -> ClientHandshake {
        self.0.clone()
    }

    /// Opens a stream that offers resumption. The release lets later nodes refuse an old connector.
    pub(super) fn open(&self) -> String {
        self.0.header(concat!(
            " resumption='1' release='",
            env!("CARGO_PKG_VERSION"),
            "'"
        ))
    }

    /// Opens a stream for STARTTLS. The version requests stream features.
    pub(super) fn open_before_tls(&self) -> String {
        self.0.header(" version='1.0'")
    }

    pub(super) fn end_tag(&self) -> String {
        self.0.end_tag()
    }

    /// A framer for the elements after this header. It accepts all that any node accepts.
    pub(super) fn framer(&self) -> Framer {
        let limits = Limits {
            max_stanza_size: u32::MAX,
            max_header_size: u32::MAX,
            ..Limits::routed()
        };
        let mut framer = Framer::new(limits).lenient();
        // `read` took these parts from a valid header.
        let _valid = framer.read_header(self.open().as_bytes());
        framer
    }
}

/// What a node's header says about its listener (`docs/internals/resumption.md`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct NodeCapabilities {
    pub(super) has_resumption: bool,
    /// It lacks `history`, which every node states from 0.4.0 on.
    pub(super) is_outdated: bool,
    /// The node understands the connector's heartbeats.
    pub(super) takes_heartbeats: bool,
    /// The listener accepts a name that is connected to its node already.
    pub(super) takes_duplicates: bool,
    /// Why the node would not accept a login at once.
    pub(super) lacks: Option<LoginObstacle>,
    /// It is another XMPP server.
    pub(super) is_foreign: bool,
    pub(super) max_stanza_size: Option<u32>,
    pub(super) write_timeout: Option<Duration>,
}

impl NodeCapabilities {
    pub(super) fn read(header: &[u8]) -> Self {
        let tag = start_tag(header);
        let value = |name| Some(tag.as_ref()?.try_get_attribute(name).ok()??.value);
        let number = |name| -> Option<u32> { value(name)?.parse().ok() };
        Self {
            has_resumption: number("resumption") == Some(1),
            is_outdated: number("history") != Some(1),
            takes_heartbeats: number("heartbeats") == Some(1),
            takes_duplicates: number("duplicates") == Some(1),
            lacks: value("lacks").and_then(|it| it.parse().ok()),
            is_foreign: number("resumption").is_none() && !is_from_node(header),
            max_stanza_size: number("max_stanza_size"),
            write_timeout: number("write_timeout").map(|it| Duration::from_millis(it.into())),
        }
    }
}

/// A node states no attribute of its own if it refuses the connection before it reads the header, or
/// if it runs 0.1.0. Other servers order theirs differently, or have another kind of stream id.
fn is_from_node(header: &[u8]) -> bool {
    let start = format!(
        "<?xml version='1.0'?><stream:stream xmlns='{COMPONENT_ACCEPT}' xmlns:stream='{STREAMS}' "
    );
    let is_own_id = |id: &str| id.len() == 32 && id.bytes().all(|it| it.is_ascii_hexdigit());
    header.starts_with(start.as_bytes())
        && start_tag(header).is_some_and(
            |tag| matches!(tag.try_get_attribute("id"), Ok(Some(id)) if is_own_id(&id.value)),
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_resumption_differs_from_other_servers() {
        let own = format!("xmlns='{COMPONENT_ACCEPT}' xmlns:stream='{STREAMS}'");
        let swapped = format!("xmlns:stream='{STREAMS}' xmlns='{COMPONENT_ACCEPT}'");
        for (namespaces, id, is_foreign) in [
            (&own, "0123456789abcdef0123456789abcdef", false),
            (&own, "01234567-89ab-cdef-0123-456789abcdef", true),
            (&own, "1234567890123456789", true),
            (&swapped, "0123456789abcdef0123456789abcdef", true),
        ] {
            let header =
                format!("<?xml version='1.0'?><stream:stream {namespaces} from='a' id='{id}'>");
            let read = NodeCapabilities::read(header.as_bytes());
            assert_eq!(read.is_foreign, is_foreign, "{header}");
        }
    }

    #[test]
    fn only_the_name_and_what_stanzas_inherit_reach_the_node() {
        let header = ComponentHeader::read(
            b"<?xml version='1.0'?>\n<s:stream xmlns:s=\"http://etherx.jabber.org/streams\" \
              xmlns = 'jabber:component:accept' to='a&#46;b' version='1.0' resumption='9' \
              xmlns:x=\"urn:it's\" x:y='z' xml:lang='de' is_subdomain='true'>",
        );
        let header = header.unwrap();
        assert_eq!(
            header.open(),
            format!(
                "<s:stream xmlns:s='http://etherx.jabber.org/streams' \
             xmlns='jabber:component:accept' to='a&#46;b' xmlns:x=\"urn:it's\" xml:lang='de' \
             is_subdomain='true' resumption='1' release='{}'>",
                env!("CARGO_PKG_VERSION")
            )
        );
        assert_eq!(header.end_tag(), "</s:stream>");
        assert!(NodeCapabilities::read(header.open().as_bytes()).has_resumption);
        assert!(!NodeCapabilities::read(header.open_before_tls().as_bytes()).has_resumption);
    }
}
