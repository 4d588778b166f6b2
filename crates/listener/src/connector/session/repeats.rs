//! Recognises the grants (XEP-0355, XEP-0356) and initial presence that a component has received
//! already.
//!
//! A server repeats them whenever the uplink moves to another node.

use std::hash::{BuildHasher, Hash, Hasher};
use std::time::Duration;

use memchr::memmem;
use tokio::time::Instant;

use crate::system::{HashMap, RandomState};
use crate::xmpp::{Stanza, StanzaKind, Tree};

/// The name and namespace prefix of each kind of grant, and the name of its items.
const GRANTS: [(&str, &str, &str); 2] = [
    ("privilege", "urn:xmpp:privilege:", "perm"),
    ("delegation", "urn:xmpp:delegation:", "delegated"),
];
/// How long after a resumption or a repeated grant presence can be a repeat.
const WINDOW: Duration = Duration::from_secs(10);
/// Stanzas beyond these limits always pass.
const MAX_SIZE: usize = 64 * 1024;
const MAX_GRANTS: usize = 1024;
const MAX_PRESENCES: usize = 200_000;

#[derive(Default)]
pub(super) struct RepeatFilter {
    hasher: RandomState,
    /// The hash of the last grant, by the hash of its sender and subject.
    grants: HashMap<u64, u64>,
    /// The hash of the last available presence, by the hash of its sender and recipient.
    presences: HashMap<u64, u64>,
    expected_until: Option<Instant>,
}

impl RepeatFilter {
    /// Initial presence may follow.
    pub(super) fn expect(&mut self, now: Instant) {
        self.expected_until = Some(now + WINDOW);
    }

    /// Whether to withhold the stanza. Otherwise the component is taken to receive it.
    pub(super) fn is_repeat(&mut self, buffer: &[u8], stanza: &Stanza, now: Instant) -> bool {
        let is_domain = |address: &[u8]| !address.iter().any(|it| matches!(it, b'@' | b'/'));
        let (from, to) = (stanza.sender_in(buffer), stanza.recipient_in(buffer));
        let xml = stanza.span.of(buffer);
        let tree = || (xml.len() <= MAX_SIZE).then(|| Tree::read(xml)).flatten();
        match stanza.kind {
            StanzaKind::Message if is_domain(from) && is_domain(to) => {
                let is_candidate = GRANTS
                    .iter()
                    .any(|(_, namespace, _)| memmem::find(xml, namespace.as_bytes()).is_some());
                let is_repeat = is_candidate
                    && matches!(&*stanza.type_in(buffer), "" | "normal" | "headline")
                    && tree().is_some_and(|it| self.is_repeated_grant(from, to, &it));
                if is_repeat {
                    self.expect(now);
                }
                is_repeat
            }
            StanzaKind::Presence if !self.grants.is_empty() && is_domain(to) => {
                let key = self.hasher.hash_one((from, to));
                let last = self.presences.remove(&key);
                let available = stanza.kind_attribute.is_none().then(tree).flatten();
                let Some(hash) = available.map(|it| self.hash(&it)) else {
                    return false;
                };
                if self.presences.len() < MAX_PRESENCES {
                    self.presences.insert(key, hash);
                }
                last == Some(hash) && self.expected_until.is_some_and(|until| now < until)
            }
            _ => false,
        }
    }

    fn is_repeated_grant(&mut self, from: &[u8], to: &[u8], message: &Tree) -> bool {
        let Some(grant) = message.children.iter().find(|it| is_grant(it)) else {
            return false;
        };
        // ejabberd sends one message per delegated namespace.
        let items = grant.children.iter();
        let mut subject: Vec<_> = items.filter_map(|it| it.attribute("namespace")).collect();
        subject.sort_unstable();
        let key = self.hasher.hash_one((from, to, grant.namespace(), subject));
        let hash = self.hash(message);
        let has_room = self.grants.len() < MAX_GRANTS || self.grants.contains_key(&key);
        has_room && self.grants.insert(key, hash) == Some(hash)
    }

    /// Hashes the payload, without the `<delay/>` that Prosody adds to stored presence.
    fn hash(&self, stanza: &Tree) -> u64 {
        let children = stanza.children.iter();
        let children = children.filter(|it| !it.is("delay", "urn:xmpp:delay"));
        self.hash_unordered(children)
    }

    /// Servers write attributes and a grant's items in varying order.
    fn hash_unordered<'a>(&self, elements: impl Iterator<Item = &'a Tree>) -> u64 {
        let hashes = elements.map(|element| {
            let mut hasher = self.hasher.build_hasher();
            let mut attributes: Vec<_> = element.attributes().collect();
            attributes.sort_unstable();
            // Many elements can inherit one long namespace.
            let namespace = element.namespace().as_bytes();
            let namespace = (namespace.len(), namespace.get(..128).unwrap_or(namespace));
            (element.name(), namespace, &element.text).hash(&mut hasher);
            (attributes, self.hash_unordered(element.children.iter())).hash(&mut hasher);
            hasher.finish()
        });
        hashes.fold(0, u64::wrapping_add)
    }
}

fn is_grant(element: &Tree) -> bool {
    GRANTS.iter().any(|(name, namespace, item)| {
        element.name() == *name
            && element.namespace().starts_with(namespace)
            && element.children.iter().any(|it| it.name() == *item)
    })
}
