//! A user's presence in the form in which it is recorded and replayed.

use std::sync::Arc;

use bytes::Bytes;
use memchr::memmem;
use quick_xml::escape::escape;
use switchyard_listener::{Tree, jid};

use super::occupant::{Occupant, nick_of};
use super::{MAX_STANZA, MUC, MUC_USER};
use crate::stanzas::{stanzas_in, without_children};

/// A join with the user's status, which requests no history and has no password.
#[derive(Clone, PartialEq, Eq)]
pub(in crate::rooms) struct Presence {
    xml: Bytes,
    nick: Arc<str>,
}

impl Presence {
    /// Turns a presence for an occupant address into a join. Also tells whether it was one.
    pub(in crate::rooms) fn read(xml: &[u8]) -> Option<(Self, bool)> {
        let stanza = *stanzas_in(xml).first()?;
        let nick = nick_of(stanza.recipient_in(xml))?.into();
        // A room's own presence has `muc#user`, and can repeat the user's element beside it.
        let (mut has_join, mut is_from_room) = (false, false);
        let mut kept = without_children(xml, |name, namespace| {
            has_join |= (name, namespace) == ("x", MUC);
            is_from_room |= (name, namespace) == ("x", MUC_USER);
            [MUC, MUC_USER].contains(&namespace)
        })?;
        let mut name = stanza.name.of(xml);
        if kept.len() > MAX_STANZA {
            let tree = Tree::read(stanza.span.of(xml))?;
            let [from, to] = ["from", "to"].map(|it| escape(tree.attribute(it).unwrap_or("")));
            kept = format!("<presence from='{from}' to='{to}'/>").into_bytes();
            name = b"presence";
        }
        // Without `<history/>`, a room would send its default history again.
        let element = format!("<x xmlns='{MUC}'><history maxchars='0' maxstanzas='0'/></x>");
        let xml = match kept.strip_suffix(b"/>") {
            Some(tag) => [tag, b">", element.as_bytes(), b"</", name, b">"].concat(),
            None => {
                let (content, end_tag) = kept.split_at(memmem::rfind(&kept, b"</")?);
                [content, element.as_bytes(), end_tag].concat()
            }
        };
        let xml = xml.into();
        Some((Self { xml, nick }, has_join && !is_from_room))
    }

    /// A join without a status.
    pub(in crate::rooms) fn plain(occupant: &Occupant, nick: &str) -> Option<Self> {
        let [room, user, nick] = [occupant.room(), occupant.user(), nick].map(escape);
        let xml = format!("<presence from='{user}' to='{room}/{nick}'/>");
        Some(Self::read(xml.as_bytes())?.0)
    }

    /// Whether the join `xml` has a password.
    pub(in crate::rooms) fn has_password(xml: &[u8]) -> bool {
        let is_password = |it: &Tree| it.name() == "password" && !it.text.is_empty();
        memmem::find(xml, b"password").is_some()
            && Tree::read(xml).is_some_and(|presence| {
                let joins = presence.children.iter().filter(|it| it.is("x", MUC));
                joins.flat_map(|join| &join.children).any(is_password)
            })
    }

    pub(in crate::rooms) const fn bytes(&self) -> &Bytes {
        &self.xml
    }

    pub(in crate::rooms) fn nick(&self) -> &str {
        &self.nick
    }

    /// Changes the nickname, unless `nick` is invalid.
    pub(in crate::rooms) fn rename(&mut self, nick: &str) {
        let xml = &self.xml[..];
        if *nick != *self.nick
            && let Ok(nick) = jid::prepared_resource(nick)
            && let Some(to) = stanzas_in(xml).first().and_then(|stanza| stanza.to)
            && let Ok(room) = jid::bare_prepared(to.of(xml))
        {
            let address = escape(format!("{room}/{nick}"));
            let (before, after) = (&xml[..to.start as usize], &xml[to.end as usize..]);
            self.xml = [before, address.as_bytes(), after].concat().into();
            self.nick = nick.into();
        }
    }
}
