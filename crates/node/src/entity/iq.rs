//! Parses an iq request, and writes the envelope of its result.

use bytes::Bytes;
use quick_xml::XmlVersion;
use quick_xml::events::{BytesStart, Event};
use quick_xml::name::ResolveResult;
use quick_xml::reader::NsReader;

/// The addresses and payload element of an iq request.
#[derive(Debug, Default)]
pub(super) struct IqRequest {
    /// Namespace of the payload.
    pub(super) namespace: String,
    /// Local name of the payload.
    pub(super) name: String,
    /// The payload's `node` attribute, used by service discovery.
    pub(super) node: Option<String>,
    /// The sender, as written in the stanza.
    pub(super) from: Option<String>,
    /// The recipient, as written in the stanza.
    pub(super) to: Option<String>,
    pub(super) id: Option<String>,
}

impl IqRequest {
    /// Parses a complete iq stanza that the framer has validated. Returns `None` if it has no
    /// payload.
    pub(super) fn parse(stanza: &[u8]) -> Option<Self> {
        let mut reader = NsReader::from_str(std::str::from_utf8(stanza).ok()?);
        let mut query = Self::default();
        let mut inside = false;
        loop {
            match reader.read_resolved_event().ok()? {
                (namespace, Event::Start(start) | Event::Empty(start)) if inside => {
                    query.read_payload(&namespace, &start)?;
                    return Some(query);
                }
                (_, Event::Start(start)) => {
                    query.read_addresses(&start)?;
                    inside = true;
                }
                (_, Event::Text(_)) => {}
                _ => return None,
            }
        }
    }

    /// The result with `payload`, addressed to the sender (RFC 6120 §8.2.3).
    pub(super) fn result(&self, payload: &str) -> Bytes {
        let mut tag = BytesStart::new("iq").with_attributes([("type", "result")]);
        for (name, value) in [("from", &self.to), ("to", &self.from), ("id", &self.id)] {
            tag.extend_attributes(value.as_deref().map(|value| (name, value)));
        }
        ["<", &tag, ">", payload, "</iq>"].concat().into()
    }

    fn read_addresses(&mut self, start: &BytesStart<'_>) -> Option<()> {
        self.from = attribute(start, "from")?;
        self.to = attribute(start, "to")?;
        self.id = attribute(start, "id")?;
        Some(())
    }

    fn read_payload(
        &mut self,
        namespace: &ResolveResult<'_>,
        start: &BytesStart<'_>,
    ) -> Option<()> {
        if let ResolveResult::Bound(namespace) = namespace {
            self.namespace = namespace.0.to_owned();
        }
        self.name = start.local_name().as_ref().to_owned();
        self.node = attribute(start, "node")?;
        Some(())
    }
}

/// The unescaped value of an attribute; the outer `None` if it cannot be read.
fn attribute(start: &BytesStart<'_>, name: &str) -> Option<Option<String>> {
    match start.try_get_attribute(name).ok()? {
        Some(found) => Some(Some(
            found
                .normalized_value(XmlVersion::Implicit1_0)
                .ok()?
                .into_owned(),
        )),
        None => Some(None),
    }
}
