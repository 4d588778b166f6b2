//! Recognises the stanzas that a server sends only once per component connection.

use memchr::memmem;
use switchyard_listener::{Stanza, StanzaKind, Tree, jid};

const PRIVILEGE: &str = "urn:xmpp:privilege:";
const DELEGATION: &str = "urn:xmpp:delegation:";
const DISCO_INFO: &str = "http://jabber.org/protocol/disco#info";
/// Longer stanzas are routed like any other.
const MAX_SIZE: usize = 64 * 1024;

/// A grant or a query. A later one with the same sender and subject replaces it.
#[derive(Debug)]
pub(crate) struct Announcement {
    pub(super) from: String,
    pub(super) subject: String,
    pub(super) kind: Kind,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// XEP-0356 §4 or XEP-0355 §4.
    Grant { includes_presence: bool },
    /// A disco query for a delegated namespace (XEP-0355 §7.2).
    Query { id: String },
}

impl Announcement {
    pub(crate) fn is_query(&self) -> bool {
        matches!(self.kind, Kind::Query { .. })
    }

    pub(crate) fn is_privilege(&self) -> bool {
        !self.is_query() && self.subject.contains(PRIVILEGE)
    }

    pub(crate) fn parse(buffer: &[u8], stanza: &Stanza) -> Option<Self> {
        let (from, xml) = (stanza.sender_in(buffer), stanza.span.of(buffer));
        let mentions = |namespace: &str| memmem::find(xml, namespace.as_bytes()).is_some();
        if from.contains(&b'@')
            || xml.len() > MAX_SIZE
            || !jid::is_domain(from)
            || !(mentions(PRIVILEGE) || mentions(DELEGATION))
        {
            return None;
        }
        let (subject, kind) = match (stanza.kind, &*stanza.type_in(buffer)) {
            (StanzaKind::Message, "" | "normal" | "headline") => grant(&Tree::read(xml)?)?,
            (StanzaKind::Iq, "get") => query(&Tree::read(xml)?)?,
            _ => return None,
        };
        Some(Self {
            from: String::from_utf8_lossy(from).into_owned(),
            subject,
            kind,
        })
    }
}

fn grant(message: &Tree) -> Option<(String, Kind)> {
    let is_grant = |child: &&Tree| {
        let (namespace, item) = match child.name() {
            "privilege" => (PRIVILEGE, "perm"),
            "delegation" => (DELEGATION, "delegated"),
            _ => return false,
        };
        child.namespace().starts_with(namespace)
            && child.children.iter().any(|it| it.name() == item)
    };
    let grant = message.children.iter().find(is_grant)?;
    // ejabberd sends one message per delegated namespace.
    let mut subject: Vec<_> = grant
        .children
        .iter()
        .filter_map(|it| it.attribute("namespace"))
        .collect();
    subject.sort_unstable();
    subject.push(grant.namespace());
    let includes_presence = grant.children.iter().any(|it| {
        it.attribute("access") == Some("presence") && it.attribute("type") != Some("none")
    });
    Some((subject.join(" "), Kind::Grant { includes_presence }))
}

fn query(iq: &Tree) -> Option<(String, Kind)> {
    let node = iq
        .child("query", DISCO_INFO)?
        .attribute("node")
        .filter(|node| node.starts_with(DELEGATION))?;
    Some((
        node.to_owned(),
        Kind::Query {
            id: iq.attribute("id")?.to_owned(),
        },
    ))
}
