//! Tells what a stanza between a user and a room means.

use bytes::Bytes;
use memchr::{memchr, memmem};
use switchyard_listener::{Stanza, StanzaKind, Tree};

use super::presence::Presence;
use super::{MUC, MUC_USER, OWN_ID};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::rooms) enum Affiliation {
    /// `none` or `member`.
    Ordinary,
    Admin,
    Owner,
}

/// What a user sends to an address that may be a room's.
pub(in crate::rooms) enum UserStanza {
    Join {
        presence: Presence,
        had_password: bool,
    },
    /// A new status or nickname.
    Update(Bytes),
    Leave,
    /// The server bounces a message because the session no longer exists (RFC 6121 §8.5.3.2.1).
    Bounce,
    /// A groupchat message, or a request for an occupant address.
    ForRoom,
    /// Any other message.
    Private {
        has_resource: bool,
    },
}

/// A presence that a room sends to a user.
pub(in crate::rooms) struct RoomPresence {
    pub(in crate::rooms) kind: RoomPresenceKind,
    /// It has status 110.
    pub(in crate::rooms) is_self: bool,
    /// It has status 201.
    pub(in crate::rooms) is_created: bool,
    pub(in crate::rooms) affiliation: Option<Affiliation>,
}

#[derive(PartialEq, Eq)]
pub(in crate::rooms) enum RoomPresenceKind {
    Present,
    Renamed(String),
    /// Kicked, banned, no longer a member, or the room was destroyed.
    Removed,
    /// The service is shutting down.
    Shutdown,
    /// Unavailable for any other reason, such as a leave.
    Absent,
    Error(Response),
}

/// How an instance responds to a question or a replay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::rooms) enum Response {
    Result,
    /// An error of type `wait`.
    Wait,
    /// `item-not-found`
    NotFound,
    /// `gone`, or jabber-muc's `bad-request`.
    Gone,
    /// `service-unavailable`
    Unavailable,
    OtherError,
}

/// Whether a node has built `stanza`, or the one to which it responds.
#[inline]
pub(in crate::rooms) fn is_own(buffer: &[u8], stanza: &Stanza) -> bool {
    (stanza.id).is_some_and(|id| id.of(buffer).starts_with(OWN_ID.as_bytes()))
}

/// Whether `stanza` asks to enter a room. This is cheap for other stanzas.
#[inline]
pub(crate) fn is_join(buffer: &[u8], stanza: &Stanza) -> bool {
    let has = |text: &str| memmem::find(stanza.span.of(buffer), text.as_bytes()).is_some();
    stanza.kind == StanzaKind::Presence
        && stanza.type_in(buffer).is_empty()
        && has(MUC)
        && !has(MUC_USER)
}

/// False unless `stanza` is a presence that could have status 110.
pub(in crate::rooms) fn may_be_self_presence(buffer: &[u8], stanza: &Stanza) -> bool {
    let content = buffer.get(stanza.start_tag.end as usize..stanza.span.end as usize);
    stanza.kind == StanzaKind::Presence
        && memmem::find(content.unwrap_or_default(), b"110").is_some()
}

/// Whether `stanza` could be one occupant's message to another.
#[inline]
pub(in crate::rooms) fn is_private_message(buffer: &[u8], stanza: &Stanza) -> bool {
    stanza.kind == StanzaKind::Message
        && (stanza.kind_attribute).is_none_or(|kind| kind.of(buffer) != b"groupchat")
        && memchr(b'/', stanza.sender_in(buffer)).is_some()
}

impl Response {
    /// A ping that comes back as a request counts as a result. A room forwards those of its occupants
    /// to their clients.
    pub(in crate::rooms) fn of(buffer: &[u8], stanza: &Stanza) -> Self {
        if stanza.type_in(buffer) != "error" {
            return Self::Result;
        }
        let tree = Tree::read(stanza.span.of(buffer)).unwrap_or_default();
        let Some(error) = tree.children.iter().find(|it| it.name() == "error") else {
            return Self::OtherError;
        };
        let known = error.children.iter().find_map(|it| match it.name() {
            "item-not-found" => Some(Self::NotFound),
            "gone" | "bad-request" => Some(Self::Gone),
            "service-unavailable" => Some(Self::Unavailable),
            _ => None,
        });
        match error.attribute("type") {
            Some("wait") => Self::Wait,
            _ => known.unwrap_or(Self::OtherError),
        }
    }
}

impl UserStanza {
    /// `None` if `stanza` neither changes a join nor waits for one.
    pub(in crate::rooms) fn read(buffer: &Bytes, stanza: &Stanza) -> Option<Self> {
        let xml = stanza.span.of(buffer);
        let has_resource = memchr(b'/', stanza.recipient_in(buffer)).is_some();
        Some(match (stanza.kind, &*stanza.type_in(buffer)) {
            (StanzaKind::Presence, "") if has_resource => {
                let may_be_join = memmem::find(xml, MUC.as_bytes()).is_some();
                match may_be_join.then(|| Presence::read(xml)).flatten() {
                    Some((presence, true)) => Self::Join {
                        presence,
                        had_password: Presence::has_password(xml),
                    },
                    _ => Self::Update(buffer.slice_ref(xml)),
                }
            }
            (StanzaKind::Presence, "unavailable") => Self::Leave,
            (StanzaKind::Message, "error") => {
                (Response::of(buffer, stanza) == Response::Unavailable).then_some(Self::Bounce)?
            }
            (StanzaKind::Message, "groupchat") => Self::ForRoom,
            (StanzaKind::Message, _) => Self::Private { has_resource },
            (StanzaKind::Iq, "get" | "set") if has_resource => Self::ForRoom,
            _ => return None,
        })
    }

    /// False if `stanza` matters only while a join is being moved.
    #[inline]
    pub(in crate::rooms) fn may_change_join(buffer: &[u8], stanza: &Stanza) -> bool {
        match (stanza.kind, stanza.kind_attribute.map(|it| it.of(buffer))) {
            (StanzaKind::Message, None | Some(b"groupchat" | b"chat")) => false,
            (StanzaKind::Message, _) => stanza.type_in(buffer) == "error",
            (kind, _) => kind == StanzaKind::Presence,
        }
    }
}

impl RoomPresence {
    pub(in crate::rooms) fn read(buffer: &[u8], stanza: &Stanza) -> Option<Self> {
        let tree = Tree::read(stanza.span.of(buffer))?;
        let details = tree.children.iter().filter(|it| it.is("x", MUC_USER));
        let details = || details.clone().flat_map(|it| &it.children);
        let has = |code: &str| {
            details().any(|it| it.name() == "status" && it.attribute("code") == Some(code))
        };
        let kind = match &*stanza.type_in(buffer) {
            "" => RoomPresenceKind::Present,
            "unavailable" if has("303") => {
                RoomPresenceKind::Renamed(details().find_map(|it| it.attribute("nick"))?.into())
            }
            // Spectrum 2 adds 307.
            "unavailable" if has("332") && !has("301") => RoomPresenceKind::Shutdown,
            "unavailable"
                if ["301", "307", "321", "322"].into_iter().any(has) && !has("333")
                    || details().any(|it| it.name() == "destroy") =>
            {
                RoomPresenceKind::Removed
            }
            "unavailable" => RoomPresenceKind::Absent,
            "error" => RoomPresenceKind::Error(Response::of(buffer, stanza)),
            _ => return None,
        };
        let affiliation = details().find_map(|item| item.attribute("affiliation"));
        Some(Self {
            kind,
            is_self: has("110"),
            is_created: has("201"),
            affiliation: affiliation.map(|name| match name {
                "owner" => Affiliation::Owner,
                "admin" => Affiliation::Admin,
                _ => Affiliation::Ordinary,
            }),
        })
    }
}
