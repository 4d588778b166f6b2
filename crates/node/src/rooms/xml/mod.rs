//! Reads and builds the stanzas that users and rooms exchange (XEP-0045).

mod occupant;
mod presence;
mod reading;

pub(super) use self::occupant::{Occupant, nick_of};
pub(super) use self::presence::Presence;
pub(crate) use self::reading::is_join;
pub(super) use self::reading::{
    Affiliation, Response, RoomPresence, RoomPresenceKind, UserStanza, is_own, is_private_message,
    may_be_self_presence,
};

const MUC: &str = "http://jabber.org/protocol/muc";
const MUC_USER: &str = "http://jabber.org/protocol/muc#user";
/// Starts the id of each question, session check and notice that a node sends.
pub(super) const OWN_ID: &str = "switchyard-rejoin";
/// Of a longer presence, only the addresses are kept.
pub(super) const MAX_STANZA: usize = 8 * 1024;
