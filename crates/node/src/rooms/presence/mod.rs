//! Reads and builds the presence that users and rooms exchange (XEP-0045).

mod protection;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use memchr::memmem;
use quick_xml::escape::escape;
use quick_xml::events::Event;
use quick_xml::name::ResolveResult;
use quick_xml::reader::NsReader;
use switchyard_listener::internal::COMMAND_NOT_RUNNING;
use switchyard_listener::{Domain, Stanza, StanzaKind, Tree, jid};

use self::protection::{DISCO_INFO, MUC_OWNER};
pub(crate) use self::protection::{PasswordUse, Protection, ProtectionReport};
use crate::stanzas::{is_response, stanzas_in};

const MUC: &str = "http://jabber.org/protocol/muc";
const MUC_USER: &str = "http://jabber.org/protocol/muc#user";
/// Of a longer presence, only the addresses and the password are kept.
pub(super) const MAX_STANZA: usize = 8 * 1024;
/// The id of the requests and messages that the node sends in the name of a user or a room.
const OWN_ID: &str = "switchyard-rejoin";
/// The same, for a request for the features of a room.
const FEATURES_ID: &str = "switchyard-rejoin-features";
/// The id of a removal is this, followed by how often it has bounced. Any node can then send it
/// again.
const REMOVAL_ID: &str = "switchyard-removal-";

/// One client in one room. The addresses are prepared.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Occupant {
    pub(crate) domain: Domain,
    /// A bare JID.
    pub(crate) room: Box<str>,
    /// Usually a full JID.
    pub(crate) user: Box<str>,
}

/// A presence for an occupant address. It can hold a password, so it has no `Debug`.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Presence {
    xml: Bytes,
    /// The prepared nickname.
    pub(super) nick: Option<Arc<str>>,
}

/// What a user sends to a room.
pub(crate) enum UserRequest {
    Join(Presence),
    /// A new status or nickname, without the join element.
    Update(Presence),
    Leave,
    /// The bounce of an [`Occupant::session_check`].
    Gone,
    /// A submitted configuration form.
    Configure(ProtectionReport),
    /// A message for one person, whose address may not be a room's.
    Private,
    /// Any other message or iq request.
    Other,
}

/// What an instance sends, other than presence, that concerns the record.
pub(crate) enum RoomReport {
    /// The response to [`Presence::ping`].
    Ping(Option<RoomError>),
    /// The response to [`Presence::query_features`]. `None` for an error.
    Features(Option<ProtectionReport>),
    /// A room announces new settings.
    Reconfigured(ProtectionReport),
}

/// A presence that a room sends to a user.
#[derive(Clone)]
pub(crate) struct RoomNotice {
    /// The nickname that it is about.
    pub(super) nick: Option<Arc<str>>,
    /// It has status 110.
    pub(super) is_self: bool,
    /// It has status 201.
    pub(super) is_created: bool,
    pub(super) is_owner: bool,
    pub(super) is_moderator: bool,
    /// Whether the affiliation is at least `member`, if it names one.
    pub(super) is_member: Option<bool>,
    /// What an error shows about the room.
    pub(super) protection: ProtectionReport,
    /// A connector bounces a presence that its command never got.
    pub(super) is_unread: bool,
    /// Present for a removal that a node has built.
    pub(super) bounces: Option<u32>,
    pub(super) kind: RoomNoticeKind,
    pub(super) stanza: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RoomNoticeKind {
    Present,
    Renamed(String),
    /// Kicked, banned, no longer a member, or the room was destroyed.
    Removed,
    /// The service is shutting down.
    Shutdown,
    /// Removed for a technical reason. A room also says this to a user who writes without being in
    /// it.
    Fault,
    /// Unavailable for any other reason.
    Absent,
    Error(RoomError),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RoomError {
    Temporary,
    /// The old copy can hold the nickname for minutes.
    Conflict,
    NotFound,
    /// The response to a self-ping from outside the room (XEP-0410).
    NotJoined,
    Other,
}

impl Occupant {
    fn new(user: &[u8], room: &[u8]) -> Option<Arc<Self>> {
        if !jid::has_local(room) {
            return None;
        }
        let bare = jid::bare_prepared(user).ok()?;
        Some(Arc::new(Self {
            domain: jid::prepared_domain(room).ok()?,
            room: jid::bare_prepared(room).ok()?.into(),
            user: match resource_of(user) {
                Some(resource) => format!("{bare}/{resource}").into(),
                None => bare.into(),
            },
        }))
    }

    pub(crate) fn bare_user(&self) -> &str {
        self.user.split('/').next().unwrap_or_default()
    }

    /// The address of the network that has the room `CHANNEL%NETWORK@DOMAIN`, or else of the gateway.
    pub(super) fn network(&self) -> &str {
        let parts = self.room.rsplit_once('%');
        parts.map_or(self.domain.as_str(), |(_, network)| network)
    }

    /// The occupant to whom a room sends `stanza`.
    pub(super) fn receiving(buffer: &[u8], stanza: &Stanza) -> Option<Arc<Self>> {
        Self::new(stanza.recipient_in(buffer), stanza.sender_in(buffer))
    }

    /// The presence that tells this occupant that `nick` has left.
    pub(super) fn departure(&self, nick: &str) -> Bytes {
        let [room, user, nick] = [&*self.room, &*self.user, nick].map(escape);
        format!(
            "<presence type='unavailable' from='{room}/{nick}' to='{user}'><x xmlns='{MUC_USER}'>\
             <item affiliation='none' role='none'/></x></presence>"
        )
        .into()
    }

    /// The presence with which the user would leave the room as `nick`.
    pub(super) fn leave(&self, nick: &str) -> Bytes {
        let [room, user, nick] = [&*self.room, &*self.user, nick].map(escape);
        format!("<presence type='unavailable' from='{user}' to='{room}/{nick}'/>").into()
    }

    /// An empty message, which the user's server bounces if the session no longer exists.
    pub(super) fn session_check(&self) -> Bytes {
        let [room, user] = [&*self.room, &*self.user].map(escape);
        format!("<message type='groupchat' id='{OWN_ID}' from='{room}' to='{user}'/>").into()
    }
}

/// Whether `stanza` responds to a request that a node has sent in a user's name, or echoes it.
pub(super) fn is_own_response(buffer: &[u8], stanza: &Stanza) -> bool {
    stanza.kind == StanzaKind::Iq
        && (has_id(buffer, stanza, OWN_ID) || has_id(buffer, stanza, FEATURES_ID))
}

/// Whether `stanza` bounces a session check without saying that its user has gone. A room would
/// remove the user for it all the same.
pub(super) fn is_inconclusive_check(buffer: &[u8], stanza: &Stanza) -> bool {
    const GONE: [&str; 4] = [
        "service-unavailable",
        "recipient-unavailable",
        "item-not-found",
        "gone",
    ];
    stanza.kind == StanzaKind::Message
        && has_id(buffer, stanza, OWN_ID)
        && stanza.type_in(buffer) == "error"
        && Tree::read(stanza.span.of(buffer))
            .is_some_and(|tree| !GONE.iter().any(|name| has_condition(&tree, name)))
}

/// Whether `stanza` is a removal that a node has built.
pub(super) fn is_own_removal(buffer: &[u8], stanza: &Stanza) -> bool {
    let id = stanza.id.map(|it| it.of(buffer));
    id.is_some_and(|it| it.starts_with(REMOVAL_ID.as_bytes()))
}

/// Whether `stanza` asks to enter a room. This is cheap for other stanzas.
#[inline]
pub(crate) fn is_join(buffer: &[u8], stanza: &Stanza) -> bool {
    let has = |text: &str| memmem::find(stanza.span.of(buffer), text.as_bytes()).is_some();
    // A room's own presence has `muc#user`, and can repeat the user's element beside it.
    stanza.kind == StanzaKind::Presence
        && stanza.type_in(buffer).is_empty()
        && has(MUC)
        && !has(MUC_USER)
}

fn has_id(buffer: &[u8], stanza: &Stanza, id: &str) -> bool {
    stanza.id.is_some_and(|it| it.of(buffer) == id.as_bytes())
}

impl RoomReport {
    /// False if [`Self::parse`] returns `None`. This is cheap for other stanzas.
    #[inline]
    pub(super) fn may_be(buffer: &[u8], stanza: &Stanza) -> bool {
        let has = |text: &[u8]| memmem::find(stanza.span.of(buffer), text).is_some();
        match stanza.kind {
            StanzaKind::Message => {
                memchr::memchr(b'/', stanza.sender_in(buffer)).is_none()
                    && stanza.type_in(buffer) == "groupchat"
                    && (has(MUC_USER.as_bytes()) || has(b">Mode "))
            }
            _ => is_own_response(buffer, stanza),
        }
    }

    pub(crate) fn parse(buffer: &[u8], stanza: &Stanza) -> Option<(Arc<Occupant>, Self)> {
        let tree = Self::may_be(buffer, stanza).then(|| Tree::read(stanza.span.of(buffer)))??;
        let report = match stanza.kind {
            StanzaKind::Message => Self::Reconfigured(ProtectionReport::in_announcement(&tree)?),
            _ if has_id(buffer, stanza, FEATURES_ID) => {
                Self::Features(ProtectionReport::in_features(&tree))
            }
            _ => Self::Ping((stanza.type_in(buffer) == "error").then(|| RoomError::of(&tree))),
        };
        Some((Occupant::receiving(buffer, stanza)?, report))
    }
}

impl RoomError {
    fn of(stanza: &Tree) -> Self {
        const TEMPORARY: [&str; 5] = [
            "internal-server-error",
            "recipient-unavailable",
            "remote-server-not-found",
            "remote-server-timeout",
            "resource-constraint",
        ];
        let has = |name: &str| has_condition(stanza, name);
        let says_wait = |it: &Tree| it.name() == "error" && it.attribute("type") == Some("wait");
        if has("conflict") {
            Self::Conflict
        } else if TEMPORARY.into_iter().any(has) || stanza.children.iter().any(says_wait) {
            Self::Temporary
        } else if has("item-not-found") {
            Self::NotFound
        } else if has("not-acceptable") {
            Self::NotJoined
        } else {
            Self::Other
        }
    }
}

impl UserRequest {
    /// `None` if `stanza` cannot concern an occupant.
    pub(crate) fn parse(buffer: &[u8], stanza: &Stanza) -> Option<(Arc<Occupant>, Self)> {
        let to = stanza.recipient_in(buffer);
        let request = match (stanza.kind, &*stanza.type_in(buffer)) {
            _ if !jid::has_local(to) || is_response(buffer, stanza) => return None,
            (StanzaKind::Presence, "") => {
                Self::available(stanza.span.of(buffer), resource_of(to)?)?
            }
            (StanzaKind::Presence, "unavailable" | "error") => Self::Leave,
            (StanzaKind::Message, "error") if is_session_gone(stanza.span.of(buffer)) => {
                match has_id(buffer, stanza, OWN_ID) {
                    true => Self::Gone,
                    false => Self::Leave,
                }
            }
            (StanzaKind::Presence, _) | (_, "error") => return None,
            (StanzaKind::Message, kind) if kind != "groupchat" => Self::Private,
            (StanzaKind::Iq, _) if Self::may_change_join(buffer, stanza) => {
                let form = Tree::read(stanza.span.of(buffer));
                let form = form.as_ref().and_then(ProtectionReport::in_form);
                form.map_or(Self::Other, Self::Configure)
            }
            _ => Self::Other,
        };
        Some((Occupant::new(stanza.sender_in(buffer), to)?, request))
    }

    /// False if [`Self::parse`] returns nothing but [`Self::Private`] or [`Self::Other`].
    #[inline]
    pub(super) fn may_change_join(buffer: &[u8], stanza: &Stanza) -> bool {
        match stanza.kind {
            StanzaKind::Presence => true,
            StanzaKind::Message => match stanza.kind_attribute.map(|it| it.of(buffer)) {
                None | Some(b"groupchat" | b"chat") => false,
                Some(_) => stanza.type_in(buffer) == "error",
            },
            StanzaKind::Iq => {
                stanza.type_in(buffer) == "set"
                    && memmem::find(stanza.span.of(buffer), MUC_OWNER.as_bytes()).is_some()
            }
            StanzaKind::Other => false,
        }
    }

    /// The occupant that `stanza` takes out of a room, if any. This is cheap for other stanzas.
    pub(crate) fn leaving_occupant(buffer: &[u8], stanza: &Stanza) -> Option<Arc<Occupant>> {
        (stanza.kind == StanzaKind::Presence && stanza.type_in(buffer) == "unavailable")
            .then(|| Occupant::new(stanza.sender_in(buffer), stanza.recipient_in(buffer)))?
    }

    fn available(xml: &[u8], nick: Arc<str>) -> Option<Self> {
        let tree = Tree::read(xml)?;
        let kept = match xml.len() {
            ..=MAX_STANZA => {
                without_children(xml, |name, namespace| (name, namespace) == ("x", MUC))?
            }
            _ => format!("<presence {}/>", addresses(&tree, ["from", "to"])).into_bytes(),
        };
        let presence = Presence {
            xml: kept.into(),
            nick: Some(nick),
        };
        Some(match tree.child("x", MUC) {
            Some(_) => Self::Join(presence.with_join_element(password(&tree))?),
            None => Self::Update(presence),
        })
    }
}

impl RoomNotice {
    /// `None` if `stanza` cannot be a room's presence.
    pub(crate) fn parse(buffer: &[u8], stanza: &Stanza) -> Option<(Arc<Occupant>, Self)> {
        if stanza.kind != StanzaKind::Presence {
            return None;
        }
        let (from, xml) = (stanza.sender_in(buffer), stanza.span.of(buffer));
        let occupant = Occupant::receiving(buffer, stanza)?;
        let tree = Tree::read(xml)?;
        let details = tree.children.iter().filter(|it| it.is("x", MUC_USER));
        let details = || details.clone().flat_map(|it| &it.children);
        let has = |code: &str| {
            details().any(|it| it.name() == "status" && it.attribute("code") == Some(code))
        };
        let kind = match &*stanza.type_in(buffer) {
            "" => RoomNoticeKind::Present,
            "unavailable" if has("303") => {
                RoomNoticeKind::Renamed(details().find_map(|it| it.attribute("nick"))?.to_owned())
            }
            "unavailable" if has("332") && !has("301") && !has("307") => RoomNoticeKind::Shutdown,
            "unavailable" if has("333") => RoomNoticeKind::Fault,
            "unavailable"
                if ["301", "307", "321", "322"].into_iter().any(has)
                    || details().any(|it| it.name() == "destroy") =>
            {
                RoomNoticeKind::Removed
            }
            "unavailable" => RoomNoticeKind::Absent,
            "error" => RoomNoticeKind::Error(RoomError::of(&tree)),
            _ => return None,
        };
        let affiliation = details().find_map(|item| item.attribute("affiliation"));
        let is_error = matches!(kind, RoomNoticeKind::Error(_));
        let notice = Self {
            nick: resource_of(from),
            is_self: has("110"),
            is_created: has("201"),
            is_owner: details().any(|it| it.attribute("affiliation") == Some("owner")),
            is_moderator: details().any(|item| item.attribute("role") == Some("moderator")),
            is_member: affiliation.map(|name| matches!(name, "member" | "admin" | "owner")),
            protection: ProtectionReport {
                password: has_condition(&tree, "not-authorized").then_some(true),
                members_only: has_condition(&tree, "registration-required").then_some(true),
            },
            is_unread: is_error
                && error_children(&tree).any(|child| child.text == COMMAND_NOT_RUNNING),
            bounces: tree
                .attribute("id")
                .and_then(|it| it.strip_prefix(REMOVAL_ID)?.parse().ok()),
            kind,
            stanza: Bytes::copy_from_slice(xml),
        };
        Some((occupant, notice))
    }

    /// Whether it is about its recipient, whose recorded presence is `own`. Old room services do
    /// not send status 110.
    pub(super) fn is_about_user(&self, own: Option<&Presence>) -> bool {
        self.is_self || self.nick.is_some() && own.is_some_and(|it| it.nick == self.nick)
    }

    /// Whether it says that its recipient is out of the room.
    pub(super) fn is_exit(&self) -> bool {
        use RoomNoticeKind::{Absent, Fault, Removed, Shutdown};
        self.is_self && matches!(self.kind, Absent | Fault | Removed | Shutdown)
    }

    /// See [`Presence::removal`].
    pub(super) fn removal(&self, bounces: u32) -> Bytes {
        let tree = Tree::read(&self.stanza).unwrap_or_default();
        let status = tree.children.iter().find(|child| child.name() == "status");
        let reason = status.filter(|_| self.bounces.is_some());
        let reason = reason.map_or("", |status| &status.text);
        removal(&addresses(&tree, ["from", "to"]), reason, bounces)
    }
}

impl Presence {
    /// A join from another node's record.
    pub(crate) fn stored(xml: Bytes) -> Self {
        let stanzas = stanzas_in(&xml);
        let nick = stanzas
            .first()
            .and_then(|it| resource_of(it.recipient_in(&xml)));
        Self { xml, nick }
    }

    pub(crate) const fn bytes(&self) -> &Bytes {
        &self.xml
    }

    /// The same presence for another nickname.
    pub(super) fn renamed(&self, nick: &str) -> Option<Self> {
        let (xml, nick) = (&self.xml[..], jid::prepared_resource(nick).ok()?);
        let to = stanzas_in(xml).first()?.to?;
        let room = jid::bare_prepared(to.of(xml)).ok()?;
        let address = format!("{room}/{nick}");
        let (before, after) = (&xml[..to.start as usize], &xml[to.end as usize..]);
        let renamed = [before, escape(&*address).as_bytes(), after].concat();
        Some(Self::stored(renamed.into()))
    }

    /// Turns this update into a join, with the password of `join`.
    pub(super) fn rejoining(&self, join: &Self) -> Option<Self> {
        self.with_join_element(password(&Tree::read(&join.xml)?))
    }

    /// The presence with which the user leaves.
    pub(super) fn leave(&self) -> Bytes {
        let addresses = addresses(&Tree::read(&self.xml).unwrap_or_default(), ["from", "to"]);
        format!("<presence type='unavailable' {addresses}/>").into()
    }

    /// The presence that tells the user that a technical fault has ended the occupancy.
    pub(super) fn removal(&self) -> Bytes {
        self.removal_because("")
    }

    pub(super) fn removal_because(&self, reason: &str) -> Bytes {
        let tree = Tree::read(&self.xml).unwrap_or_default();
        removal(&addresses(&tree, ["to", "from"]), reason, 0)
    }

    /// The user's self-ping (XEP-0410).
    pub(super) fn ping(&self) -> Bytes {
        let addresses = addresses(&Tree::read(&self.xml).unwrap_or_default(), ["from", "to"]);
        format!("<iq type='get' id='{OWN_ID}' {addresses}><ping xmlns='urn:xmpp:ping'/></iq>")
            .into()
    }

    /// The request that destroys a room which is still locked, and changes no other (XEP-0045
    /// §10.1.3).
    pub(super) fn cancel_creation(&self) -> Bytes {
        let query =
            format!("<query xmlns='{MUC_OWNER}'><x xmlns='jabber:x:data' type='cancel'/></query>");
        self.room_request("set", OWN_ID, &query)
    }

    /// The user's request for the features of the room (XEP-0045 §6.4).
    pub(super) fn query_features(&self) -> Bytes {
        self.room_request(
            "get",
            FEATURES_ID,
            &format!("<query xmlns='{DISCO_INFO}'/>"),
        )
    }

    fn room_request(&self, kind: &str, id: &str, payload: &str) -> Bytes {
        let tree = Tree::read(&self.xml).unwrap_or_default();
        let [from, to] = ["from", "to"].map(|it| escape(tree.attribute(it).unwrap_or_default()));
        let room = to.split('/').next().unwrap_or_default();
        format!("<iq type='{kind}' id='{id}' from='{from}' to='{room}'>{payload}</iq>").into()
    }

    pub(super) fn has_password(&self) -> bool {
        memmem::find(&self.xml, b"<password>").is_some()
            && Tree::read(&self.xml)
                .is_some_and(|it| password(&it).is_some_and(|it| !it.is_empty()))
    }

    /// Without `<history/>`, a room would send its default history again.
    fn with_join_element(&self, password: Option<&str>) -> Option<Self> {
        let password = password.map(|it| format!("<password>{}</password>", escape(it)));
        let element = format!(
            "<x xmlns='{MUC}'><history maxchars='0' maxstanzas='0'/>{}</x>",
            password.unwrap_or_default()
        );
        let xml = &self.xml[..];
        let stanza = *stanzas_in(xml).first()?;
        let join = match xml.strip_suffix(b"/>") {
            Some(tag) => {
                let name = stanza.name.of(xml);
                [tag, b">", element.as_bytes(), b"</", name, b">"].concat()
            }
            None => {
                let (content, end_tag) = xml.split_at(memmem::rfind(xml, b"</")?);
                [content, element.as_bytes(), end_tag].concat()
            }
        };
        (join.len() <= 2 * MAX_STANZA).then(|| Self {
            xml: join.into(),
            nick: self.nick.clone(),
        })
    }
}

/// Some clients show the status as the reason, and others the item's.
fn removal(addresses: &str, reason: &str, bounces: u32) -> Bytes {
    let (item_end, status) = match &*escape(reason) {
        "" => ("/>".to_owned(), String::new()),
        text => (
            format!("><reason>{text}</reason></item>"),
            format!("<status>{text}</status>"),
        ),
    };
    format!(
        "<presence type='unavailable' id='{REMOVAL_ID}{bounces}' {addresses}><x xmlns='{MUC_USER}'>\
         <item affiliation='none' role='none'{item_end}<status code='110'/><status code='333'/></x>\
         {status}</presence>"
    )
    .into()
}

fn resource_of(address: &[u8]) -> Option<Arc<str>> {
    let parts = jid::split(address);
    Some(jid::prepared_resource(parts.resource()?).ok()?.into())
}

fn password(presence: &Tree) -> Option<&str> {
    Some(&presence.child("x", MUC)?.child("password", MUC)?.text)
}

/// The attributes `from` and `to`, with the values of the two named attributes of `stanza`.
fn addresses(stanza: &Tree, names: [&str; 2]) -> String {
    let [from, to] = names.map(|it| escape(stanza.attribute(it).unwrap_or_default()));
    format!("from='{from}' to='{to}'")
}

fn has_condition(stanza: &Tree, name: &str) -> bool {
    error_children(stanza).any(|child| child.name() == name)
}

fn error_children(stanza: &Tree) -> impl Iterator<Item = &Tree> {
    let error = stanza.children.iter().find(|child| child.name() == "error");
    error.into_iter().flat_map(|error| &error.children)
}

/// Whether a server has bounced a room's message because the session no longer exists, as after a
/// crash (RFC 6121 §8.5.3.2.1). Rooms then remove the occupant, and some do so without a presence.
fn is_session_gone(message: &[u8]) -> bool {
    Tree::read(message).is_some_and(|it| has_condition(&it, "service-unavailable"))
}

/// `is_dropped` takes the name of a child, and its namespace.
pub(super) fn without_children(
    stanza: &[u8],
    is_dropped: impl Fn(&str, &str) -> bool,
) -> Option<Vec<u8>> {
    let mut reader = NsReader::from_str(std::str::from_utf8(stanza).ok()?);
    let (mut kept, mut depth, mut is_skipping) = (Vec::with_capacity(stanza.len()), 0_u32, false);
    loop {
        let start = usize::try_from(reader.buffer_position()).ok()?;
        let (namespace, event) = reader.read_resolved_event().ok()?;
        if let (1, Event::Start(tag) | Event::Empty(tag)) = (depth, &event) {
            let namespace = match namespace {
                ResolveResult::Bound(namespace) => namespace.0,
                _ => "",
            };
            is_skipping = is_dropped(tag.local_name().as_ref(), namespace);
        }
        match event {
            Event::Start(_) => depth += 1,
            Event::End(_) => depth = depth.checked_sub(1)?,
            Event::Eof => return Some(kept),
            _ => {}
        }
        if !is_skipping {
            let end = usize::try_from(reader.buffer_position()).ok()?;
            kept.extend_from_slice(stanza.get(start..end)?);
        }
        is_skipping &= depth > 1;
    }
}
