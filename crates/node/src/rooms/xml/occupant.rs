//! The addresses of a user in a room, and the stanzas that a node builds from them.

use std::sync::Arc;

use bytes::Bytes;
use quick_xml::escape::escape;
use switchyard_listener::{Domain, jid};

use super::{MUC_USER, OWN_ID};

/// One client in one room, as `ROOM/USER` with prepared JIDs. The clients in a room sort together, and
/// so do those of one user.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Occupant(Arc<str>);

impl Occupant {
    pub(crate) fn new(room: &str, user: &str) -> Self {
        Self([room, "/", user].concat().into())
    }

    /// From two addresses as they are written in a stanza.
    pub(crate) fn prepare(room: &[u8], user: &[u8]) -> Option<Self> {
        let room = jid::bare_prepared(room).ok()?;
        let (bare, parts) = (jid::bare_prepared(user).ok()?, jid::split(user));
        let Some(resource) = parts.resource() else {
            return Some(Self::new(&room, &bare));
        };
        let resource = jid::prepared_resource(resource).ok()?;
        Some(Self([&room, "/", &bare, "/", &resource].concat().into()))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn room(&self) -> &str {
        self.0.split('/').next().unwrap_or_default()
    }

    pub(crate) fn user(&self) -> &str {
        self.0.split_once('/').unwrap_or_default().1
    }

    pub(crate) fn bare_user(&self) -> &str {
        self.user().split('/').next().unwrap_or_default()
    }

    /// The domain of the room.
    pub(crate) fn domain(&self) -> Option<Domain> {
        jid::prepared_domain(self.room().as_bytes()).ok()
    }

    /// The attributes of a stanza from the user to `nick` in the room.
    pub(crate) fn addresses(&self, nick: &str) -> String {
        let [room, user, nick] = [self.room(), self.user(), nick].map(escape);
        format!("from='{user}' to='{room}/{nick}'")
    }

    /// The presence with which the user leaves.
    pub(crate) fn leave(&self, nick: &str) -> Bytes {
        format!("<presence type='unavailable' {}/>", self.addresses(nick)).into()
    }

    /// The presence that tells the user that a technical fault has taken them out of the room.
    pub(crate) fn notice(&self, nick: &str) -> Bytes {
        let [room, user, nick] = [self.room(), self.user(), nick].map(escape);
        Bytes::from(format!(
            "<presence type='unavailable' id='{OWN_ID}' from='{room}/{nick}' to='{user}'>\
             <x xmlns='{MUC_USER}'><item affiliation='none' role='none'/><status code='110'/>\
             <status code='333'/></x></presence>"
        ))
    }

    /// An empty message, which the user's server bounces if the session no longer exists.
    pub(crate) fn session_check(&self) -> Bytes {
        let [room, user] = [self.room(), self.user()].map(escape);
        format!("<message type='groupchat' id='{OWN_ID}' from='{room}' to='{user}'/>").into()
    }

    /// The user's request for the features of the room (XEP-0045 §6.4).
    pub(crate) fn disco_info(&self, id: &str) -> Bytes {
        let [room, user] = [self.room(), self.user()].map(escape);
        let query = "<query xmlns='http://jabber.org/protocol/disco#info'/>";
        format!("<iq type='get' id='{id}' from='{user}' to='{room}'>{query}</iq>").into()
    }

    /// The user's self-ping (XEP-0410).
    pub(crate) fn ping(&self, id: &str, nick: &str) -> Bytes {
        let addresses = self.addresses(nick);
        format!("<iq type='get' id='{id}' {addresses}><ping xmlns='urn:xmpp:ping'/></iq>").into()
    }
}
