//! Tells what a stanza between a user and a room means.

use memchr::memmem;
use switchyard_listener::StanzaKind::{Iq, Message};
use switchyard_listener::{Stanza, StanzaKind, Tree};

use super::{MUC, MUC_USER, OWN_ID, Presence};
use crate::rooms::proto::join::Affiliation;

/// A stanza, and the buffer that it is in.
#[derive(Clone, Copy)]
pub(crate) struct Element<'a>(pub(crate) &'a [u8], pub(crate) &'a Stanza);

/// What a user sends to an address that may be a room's.
pub(crate) enum UserStanza {
    Join(Presence),
    /// A new status or nickname.
    Update,
    Leave,
    /// The server bounces a message because the session no longer exists (RFC 6121 §8.5.3.2.1).
    Bounce,
    /// A groupchat message, or a request for an occupant address.
    ForRoom,
    /// Any other message.
    Private,
}

/// A presence that a room sends to a user.
pub(crate) struct RoomPresence {
    pub(crate) notice: Notice,
    /// It has status 110.
    pub(crate) is_self: bool,
    /// It has status 201.
    pub(crate) is_created: bool,
    pub(crate) affiliation: Affiliation,
}

#[derive(PartialEq, Eq)]
pub(crate) enum Notice {
    Present,
    Renamed(String),
    /// Kicked, banned, no longer a member, or the room was destroyed.
    Removed,
    /// The service is shutting down.
    Shutdown,
    /// Unavailable for any other reason, such as a leave.
    Absent,
}

/// How an instance responds to a question or a replay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Response {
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

impl<'a> Element<'a> {
    pub(crate) fn xml(self) -> &'a [u8] {
        self.1.span.of(self.0)
    }

    pub(crate) fn from(self) -> &'a [u8] {
        self.1.sender_in(self.0)
    }

    pub(crate) fn to(self) -> &'a [u8] {
        self.1.recipient_in(self.0)
    }

    pub(crate) fn id(self) -> &'a [u8] {
        self.1.id.map_or(&[], |id| id.of(self.0))
    }

    pub(crate) fn has_type(self, name: &str) -> bool {
        self.1.type_in(self.0) == name
    }

    pub(crate) fn is_presence(self) -> bool {
        self.1.kind == StanzaKind::Presence
    }

    fn contains(self, text: &str) -> bool {
        memmem::find(self.xml(), text.as_bytes()).is_some()
    }

    /// Whether a node has built it, or the stanza to which it responds.
    pub(crate) fn is_own(self) -> bool {
        self.id().starts_with(OWN_ID.as_bytes())
    }

    /// Whether it asks to enter a room. This is cheap for other stanzas.
    pub(crate) fn is_join(self) -> bool {
        self.is_presence() && self.has_type("") && self.contains(MUC) && !self.contains(MUC_USER)
    }

    /// False unless it is a presence that could have status 110.
    pub(crate) fn may_be_self_presence(self) -> bool {
        self.is_presence() && (self.contains("110'") || self.contains("110\""))
    }

    /// False for a room's presence that can at most lower its recipient's affiliation, like most of an
    /// occupant list.
    pub(crate) fn may_concern_recipient(self) -> bool {
        !self.has_type("") || ["110", "admin", "owner"].iter().any(|it| self.contains(it))
    }

    /// Whether it could be one occupant's message to another.
    pub(crate) fn is_private_message(self) -> bool {
        let kind = self.1.kind_attribute.map(|kind| kind.of(self.0));
        self.1.kind == Message && kind != Some(b"groupchat") && self.from().contains(&b'/')
    }

    /// False for a user's stanza that matters only while a join is being moved.
    pub(crate) fn may_change_join(self) -> bool {
        let kind = self.1.kind_attribute.map(|kind| kind.of(self.0));
        self.is_presence() || self.1.kind == Message && kind == Some(b"error")
    }

    /// A ping that comes back as a request counts as a result. A room forwards those of its occupants
    /// to their clients.
    pub(crate) fn response(self) -> Response {
        let Some(Some(tree)) = self.has_type("error").then(|| Tree::read(self.xml())) else {
            return Response::Result;
        };
        let errors = || tree.children.iter().filter(|it| it.name() == "error");
        if errors().any(|error| error.attribute("type") == Some("wait")) {
            return Response::Wait;
        }
        let mut conditions = errors().flat_map(|error| &error.children);
        let known = conditions.find_map(|condition| match condition.name() {
            "item-not-found" => Some(Response::NotFound),
            "gone" | "bad-request" => Some(Response::Gone),
            "service-unavailable" => Some(Response::Unavailable),
            _ => None,
        });
        known.unwrap_or(Response::OtherError)
    }

    /// `None` if a user's stanza neither changes a join nor waits for one.
    pub(crate) fn user_stanza(self) -> Option<UserStanza> {
        let has_nick = self.to().contains(&b'/');
        Some(match (self.1.kind, &*self.1.type_in(self.0)) {
            (StanzaKind::Presence, "") if has_nick => {
                let read = self.contains(MUC).then(|| Presence::read(self.xml()));
                let join = read.flatten().filter(|(_, is_join)| *is_join);
                join.map_or(UserStanza::Update, |(join, _)| UserStanza::Join(join))
            }
            (StanzaKind::Presence, "unavailable") => UserStanza::Leave,
            (Message, "error") if self.response() != Response::Unavailable => return None,
            (Message, "error") => UserStanza::Bounce,
            (Message, "groupchat") => UserStanza::ForRoom,
            (Message, _) => UserStanza::Private,
            (Iq, "get" | "set") if has_nick => UserStanza::ForRoom,
            _ => return None,
        })
    }

    /// `None` for an error or a subscription.
    pub(crate) fn room_presence(self) -> Option<RoomPresence> {
        let tree = Tree::read(self.xml())?;
        let details = tree.children.iter().filter(|it| it.is("x", MUC_USER));
        let details = || details.clone().flat_map(|it| &it.children);
        let attribute = |name| details().find_map(|it| it.attribute(name));
        let has = |code: &str| details().any(|it| it.attribute("code") == Some(code));
        let is_removed = ["301", "307", "321", "322"].into_iter().any(has) && !has("333");
        let notice = match tree.attribute("type") {
            None => Notice::Present,
            Some(kind) if kind != "unavailable" => return None,
            _ if has("303") => Notice::Renamed(attribute("nick")?.into()),
            // Spectrum 2 adds 307.
            _ if has("332") && !has("301") => Notice::Shutdown,
            _ if is_removed || details().any(|it| it.name() == "destroy") => Notice::Removed,
            _ => Notice::Absent,
        };
        Some(RoomPresence {
            notice,
            is_self: has("110"),
            is_created: has("201"),
            affiliation: match attribute("affiliation") {
                Some("owner") => Affiliation::Owner,
                Some("admin") => Affiliation::Admin,
                Some(_) => Affiliation::Ordinary,
                None => Affiliation::Unspecified,
            },
        })
    }
}
