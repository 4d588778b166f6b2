//! Reads and builds the stanzas that users and rooms exchange (XEP-0045).

mod element;
mod occupant;
mod presence;

pub(crate) use self::element::{Element, Notice, Response, RoomPresence, UserStanza};
pub(crate) use self::occupant::Occupant;
pub(crate) use self::presence::Presence;

const MUC: &str = "http://jabber.org/protocol/muc";
const MUC_USER: &str = "http://jabber.org/protocol/muc#user";
/// Starts the id of each question, session check and notice that a node sends.
pub(crate) const OWN_ID: &str = "switchyard-rejoin";
/// Of a longer presence, only the addresses are kept.
pub(crate) const MAX_STANZA: usize = 8 * 1024;
