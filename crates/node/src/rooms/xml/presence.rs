//! A user's presence in the form in which it is recorded and replayed.

use std::sync::Arc;

use bytes::Bytes;
use memchr::memmem;
use quick_xml::escape::escape;
use switchyard_listener::{Tree, jid};

use super::{MAX_STANZA, MUC, MUC_USER, Occupant};
use crate::stanzas::{rewrite_addresses, stanzas_in, without_children};

/// A join with the user's status, which requests no history and has no password.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Presence {
    xml: Bytes,
    pub(crate) nick: Arc<str>,
}

impl Presence {
    /// Turns a presence for an occupant address into a join. Also tells whether it was one.
    pub(crate) fn read(xml: &[u8]) -> Option<(Self, bool)> {
        let stanza = *stanzas_in(xml).first()?;
        let (from, to) = (stanza.sender_in(xml), stanza.recipient_in(xml));
        // A room's own presence has `muc#user`, and can repeat the user's element beside it.
        let (nick, mut has_join, mut is_from_room) = (Self::nick_in(to)?, false, false);
        let kept = without_children(xml, |name, namespace| {
            has_join |= (name, namespace) == ("x", MUC);
            is_from_room |= (name, namespace) == ("x", MUC_USER);
            [MUC, MUC_USER].contains(&namespace)
        })?;
        let presence = match kept.len() {
            ..=MAX_STANZA => Self::join(&kept, stanza.name.of(xml), nick),
            _ => Self::plain(&Occupant::prepare(to, from)?, nick),
        };
        Some((presence?, has_join && !is_from_room))
    }

    /// A join without a status.
    pub(crate) fn plain(occupant: &Occupant, nick: Arc<str>) -> Option<Self> {
        let xml = format!("<presence {}/>", occupant.addresses(&nick));
        Self::join(xml.as_bytes(), b"presence", nick)
    }

    /// Without `<history/>`, a room would send its default history again.
    fn join(xml: &[u8], name: &[u8], nick: Arc<str>) -> Option<Self> {
        let element = format!("<x xmlns='{MUC}'><history maxchars='0' maxstanzas='0'/></x>");
        let start = match xml.strip_suffix(b"/>") {
            Some(tag) => &[tag, b">"].concat(),
            None => &xml[..memmem::rfind(xml, b"</")?],
        };
        let xml = Bytes::from([start, element.as_bytes(), b"</", name, b">"].concat());
        Some(Self { xml, nick })
    }

    /// The prepared nickname in an occupant address as it is written.
    pub(crate) fn nick_in(address: &[u8]) -> Option<Arc<str>> {
        let parts = jid::split(address);
        Some(jid::prepared_resource(parts.resource()?).ok()?.into())
    }

    /// Whether the join `xml` has a password.
    pub(crate) fn has_password(xml: &[u8]) -> bool {
        let tree = memmem::find(xml, b"password").and_then(|_| Tree::read(xml));
        let children = tree.iter().flat_map(|presence| &presence.children);
        let joins = children.filter(|child| child.is("x", MUC));
        let mut details = joins.flat_map(|join| &join.children);
        details.any(|it| it.name() == "password" && !it.text.is_empty())
    }

    pub(crate) const fn bytes(&self) -> &Bytes {
        &self.xml
    }

    /// Changes the nickname, unless `nick` is invalid.
    pub(crate) fn rename(&mut self, nick: &str) {
        if let Some(Ok(nick)) = (*nick != *self.nick).then(|| jid::prepared_resource(nick)) {
            let address = |to: &[u8]| Some(format!("{}/{nick}", jid::bare_prepared(to).ok()?));
            let escaped = |to: &[u8]| Some(escape(address(to)?).into_owned().into());
            self.xml = rewrite_addresses(&self.xml, |_| None, escaped);
            self.nick = nick.into();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESSES: &str = "from='u@users.test/r' to='room@muc.test/n'";

    fn read(xml: &str) -> (String, bool) {
        let (presence, is_join) = Presence::read(xml.as_bytes()).unwrap();
        (String::from_utf8(presence.xml.to_vec()).unwrap(), is_join)
    }

    #[test]
    fn contract_j1_a_recorded_join_keeps_its_status_and_loses_its_password() {
        let replay = format!("<x xmlns='{MUC}'><history maxchars='0' maxstanzas='0'/></x>");
        let long = format!("<status>{}</status>", "x".repeat(MAX_STANZA));
        for (status, kept) in [("<show>away</show>", "<show>away</show>"), (&*long, "")] {
            for join in [
                format!("<x xmlns='{MUC}'><password>secret</password></x>"),
                format!("<m:x xmlns:m='{MUC}'><m:password><![CDATA[secret]]></m:password></m:x>"),
            ] {
                let xml = format!("<presence {ADDRESSES}>{join}{status}</presence>");
                assert!(Presence::has_password(xml.as_bytes()), "{join}");
                let expected = format!("<presence {ADDRESSES}>{kept}{replay}</presence>");
                assert_eq!(read(&xml), (expected, true));
            }
        }
        let empty = format!("<presence {ADDRESSES}><x xmlns='{MUC}'><password/></x></presence>");
        assert!(!Presence::has_password(empty.as_bytes()));
    }

    #[test]
    fn contract_j1_neither_a_status_nor_the_presence_of_a_room_is_a_join() {
        for content in [
            format!("<status>{MUC}</status>"),
            format!("<x xmlns='{MUC}'/><x xmlns='{MUC_USER}'/>"),
        ] {
            assert!(!read(&format!("<presence {ADDRESSES}>{content}</presence>")).1);
        }
    }
}
