//! The addresses of a user in a room, and the stanzas that a node builds from them.

use std::borrow::Borrow;
use std::sync::Arc;

use bytes::Bytes;
use quick_xml::escape::escape;
use switchyard_listener::{Domain, Stanza, jid};

use super::{MUC_USER, OWN_ID};

/// One client in one room, as `ROOM/USER` with prepared JIDs. The clients in a room sort together, and
/// so do those of one user.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(in crate::rooms) struct Occupant(Arc<str>);

impl Borrow<str> for Occupant {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl Occupant {
    pub(in crate::rooms) fn new(room: &str, user: &str) -> Self {
        Self([room, "/", user].concat().into())
    }

    /// The occupant who sends `stanza` to a room.
    pub(in crate::rooms) fn sending(buffer: &[u8], stanza: &Stanza) -> Option<Self> {
        Self::prepare(stanza.recipient_in(buffer), stanza.sender_in(buffer))
    }

    /// The occupant to whom a room sends `stanza`.
    pub(in crate::rooms) fn receiving(buffer: &[u8], stanza: &Stanza) -> Option<Self> {
        Self::prepare(stanza.sender_in(buffer), stanza.recipient_in(buffer))
    }

    fn prepare(room: &[u8], user: &[u8]) -> Option<Self> {
        let (room, bare) = (jid::bare_prepared(room), jid::bare_prepared(user));
        let (room, bare, parts) = (room.ok()?, bare.ok()?, jid::split(user));
        let Some(resource) = parts.resource() else {
            return Some(Self::new(&room, &bare));
        };
        let resource = jid::prepared_resource(resource).ok()?;
        Some(Self([&room, "/", &bare, "/", &resource].concat().into()))
    }

    pub(in crate::rooms) fn as_str(&self) -> &str {
        &self.0
    }

    pub(in crate::rooms) fn room(&self) -> &str {
        self.0.split('/').next().unwrap_or_default()
    }

    pub(in crate::rooms) fn user(&self) -> &str {
        self.0.split_once('/').unwrap_or_default().1
    }

    pub(in crate::rooms) fn bare_user(&self) -> &str {
        self.user().split('/').next().unwrap_or_default()
    }

    /// The domain of the room.
    pub(in crate::rooms) fn domain(&self) -> Option<Domain> {
        jid::prepared_domain(self.room().as_bytes()).ok()
    }

    /// The presence with which the user leaves.
    pub(in crate::rooms) fn leave(&self, nick: &str) -> Bytes {
        let [room, user, nick] = [self.room(), self.user(), nick].map(escape);
        format!("<presence type='unavailable' from='{user}' to='{room}/{nick}'/>").into()
    }

    /// The presence that tells the user that a technical fault has taken them out of the room.
    pub(in crate::rooms) fn notice(&self, nick: &str) -> Bytes {
        let [room, user, nick] = [self.room(), self.user(), nick].map(escape);
        format!(
            "<presence type='unavailable' id='{OWN_ID}' from='{room}/{nick}' to='{user}'>\
             <x xmlns='{MUC_USER}'><item affiliation='none' role='none'/><status code='110'/>\
             <status code='333'/></x></presence>"
        )
        .into()
    }

    /// An empty message, which the user's server bounces if the session no longer exists.
    pub(in crate::rooms) fn session_check(&self) -> Bytes {
        let [room, user] = [self.room(), self.user()].map(escape);
        format!("<message type='groupchat' id='{OWN_ID}' from='{room}' to='{user}'/>").into()
    }

    /// The user's request for the features of the room (XEP-0045 §6.4).
    pub(in crate::rooms) fn disco_info(&self, id: &str) -> Bytes {
        let [room, user] = [self.room(), self.user()].map(escape);
        format!(
            "<iq type='get' id='{id}' from='{user}' to='{room}'>\
             <query xmlns='http://jabber.org/protocol/disco#info'/></iq>"
        )
        .into()
    }

    /// The user's self-ping (XEP-0410).
    pub(in crate::rooms) fn ping(&self, id: &str, nick: &str) -> Bytes {
        let [room, user, nick] = [self.room(), self.user(), nick].map(escape);
        format!(
            "<iq type='get' id='{id}' from='{user}' to='{room}/{nick}'>\
             <ping xmlns='urn:xmpp:ping'/></iq>"
        )
        .into()
    }

    /// A client of the same user that has not joined.
    pub(in crate::rooms) fn with_unused_resource(&self) -> Self {
        Self::new(self.room(), &format!("{}/{OWN_ID}", self.bare_user()))
    }
}

/// The prepared nickname in an occupant address as it is written.
pub(in crate::rooms) fn nick_of(address: &[u8]) -> Option<String> {
    let parts = jid::split(address);
    Some(jid::prepared_resource(parts.resource()?).ok()?.into_owned())
}
