//! A model of a room service, with the habits of real ones as options.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use switchyard_tests::client::response;
use switchyard_tests::os::mpsc::{Receiver, channel};
use switchyard_tests::os::{Instant, Mutex, thread};
use switchyard_tests::{Component, ComponentSender, Element, SERVED_HOST};

pub(super) const ROOMS: &str = "muc.host.test";
pub(super) const MUC: &str = "http://jabber.org/protocol/muc";
/// The room whose joins can crash the service, and the text of a message that does.
pub(super) const POISON: &str = "poison";

/// By default, every room exists and is empty.
#[derive(Clone, Default)]
pub(crate) struct Model {
    pub(super) iqs: Iqs,
    pub(super) joins: Joins,
    /// The error for disco#info of an empty room.
    pub(super) lost_room: Option<&'static str>,
    /// The error for the self-ping of a user who is not in the room, if not `not-acceptable`.
    pub(super) stranger: Option<&'static str>,
    /// What an empty room adds to its confirmation, in place of a participant's item.
    pub(super) creator: Option<&'static str>,
    /// For this long after it has connected, every request fails with the type `wait`.
    pub(super) login_time: Duration,
    /// The user of each `ROOM/NICK`.
    pub(super) occupants: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Iqs {
    #[default]
    Understood,
    Accepted,
    Refused,
    Ignored,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Joins {
    #[default]
    Confirmed,
    Ignored,
    /// With an error to the user's bare JID.
    Forbidden,
    /// A join of [`POISON`] crashes the service.
    Fatal,
    FatalOnceConfirmed,
}

/// One stream of a [`Model`]. It crashes when it is dropped.
pub(crate) struct Service {
    sender: Arc<Mutex<ComponentSender>>,
    thread: thread::JoinHandle<()>,
    /// Presence and messages.
    pub(super) stanzas: Receiver<String>,
    pub(super) questions: Receiver<String>,
}

impl From<Joins> for Model {
    fn from(joins: Joins) -> Self {
        Self {
            joins,
            ..Self::default()
        }
    }
}

impl Model {
    pub(super) fn with(mut self, user: &str, occupant: &str) -> Self {
        self.occupants.insert(occupant.to_owned(), user.to_owned());
        self
    }

    pub(super) fn serve(mut self, component: Component) -> Service {
        let (sender, mut receiver) = component.split();
        let sender = Arc::new(Mutex::new(sender));
        let ((note_stanza, stanzas), (note_question, questions)) = (channel(), channel());
        let (output, login) = (Arc::clone(&sender), Instant::now() + self.login_time);
        let thread = thread::spawn(move || {
            while let Ok(stanza) = receiver.receive_within(Duration::from_secs(3600)) {
                let Some(stanza) = stanza.filter(|it| it.attribute("type") != "error") else {
                    continue;
                };
                let is_poison = stanza.attribute("to").starts_with(POISON);
                let is_fatal_join = |joins| self.joins == joins && is_poison && is_join(&stanza);
                let crashes_first = is_fatal_join(Joins::Fatal) || stanza.body() == POISON;
                let crashes_next = is_fatal_join(Joins::FatalOnceConfirmed);
                let reply = match &*stanza.name {
                    "error" => break,
                    _ if crashes_first => break,
                    "iq" if stanza.attribute("from") == SERVED_HOST => {
                        response(&stanza, "result", "")
                    }
                    name => {
                        let notes = [&note_stanza, &note_question][usize::from(name == "iq")];
                        let _ended = notes.send(describe(&stanza));
                        self.respond(&stanza, Instant::now() >= login)
                    }
                };
                let _ended = output.lock().send(&reply);
                if crashes_next {
                    thread::sleep(Duration::from_millis(100));
                    break;
                }
            }
            output.lock().abort();
        });
        Service {
            sender,
            thread,
            stanzas,
            questions,
        }
    }

    fn respond(&mut self, stanza: &Element, is_logged_in: bool) -> String {
        let (user, to) = (user_in(stanza, "from"), local(stanza.attribute("to")));
        let is_in_room = |occupant: &str| room_of(occupant) == room_of(&to);
        let is_empty = !self.occupants.keys().any(|it| is_in_room(it));
        let mut occupants = self.occupants.iter();
        let own = occupants.find(|(occupant, it)| **it == user && is_in_room(occupant));
        let own = own.map(|(occupant, _)| occupant.clone());
        match (&*stanza.name, stanza.attribute("type")) {
            ("message", _) => String::new(),
            (_, "unavailable") => own.map_or_else(String::new, |own| {
                self.occupants.remove(&own);
                removal(user, &own, "")
            }),
            _ if !is_logged_in => error(stanza, "wait", "recipient-unavailable"),
            ("iq", _) => {
                let refusal = match self.iqs {
                    Iqs::Ignored => return String::new(),
                    Iqs::Accepted => None,
                    Iqs::Refused => Some("not-acceptable"),
                    _ if stanza.child("ping").is_none() => self.lost_room.filter(|_| is_empty),
                    _ => own
                        .is_none()
                        .then_some(self.stranger.unwrap_or("not-acceptable")),
                };
                match refusal {
                    Some(condition) => error(stanza, "cancel", condition),
                    None => response(stanza, "result", ""),
                }
            }
            _ if self.joins == Joins::Ignored => String::new(),
            _ if self.joins == Joins::Forbidden => {
                error(stanza, "auth", "forbidden").replace("@host.test/r'", "@host.test'")
            }
            _ if self.occupants.get(&to).is_some_and(|it| it != user) => {
                error(stanza, "cancel", "conflict")
            }
            _ => {
                let mut output = String::new();
                if let Some(old) = own.filter(|old| *old != to) {
                    self.occupants.remove(&old);
                    let nick = to.rsplit('/').next().unwrap_or_default();
                    let details = format!("<item nick='{nick}'/><status code='303'/>");
                    output = removal(user, &old, &details);
                }
                let details = self.creator.filter(|_| is_empty);
                output += &confirmation(user, &to, details.unwrap_or("<item affiliation='none'/>"));
                self.occupants.insert(to, user.to_owned());
                output
            }
        }
    }
}

impl Service {
    pub(super) fn send(&self, xml: &str) -> Result<()> {
        self.sender.lock().send(xml)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.thread.is_finished()
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.sender.lock().abort();
    }
}

/// The line for a stanza that the service gets.
fn describe(stanza: &Element) -> String {
    let (user, to) = (user_in(stanza, "from"), local(stanza.attribute("to")));
    let mut line = format!("{}: {user} ", room_of(&to));
    line += match (&*stanza.name, stanza.attribute("type")) {
        ("iq", _) if stanza.child("ping").is_some() => "pings",
        ("iq", _) => "asks",
        ("message", _) => return format!("{line}says {}", stanza.body()),
        (_, "unavailable") => "leaves",
        _ if is_join(stanza) => "joins",
        _ => "changes",
    };
    if let Some((_, nick)) = to.split_once('/')
        && nick != user
        && stanza.name == "presence"
    {
        line += &format!(" as {nick}");
    }
    if let Some(status) = stanza.child("status") {
        line += &format!(" ({})", status.text);
    }
    if let Some(join) = stanza.child("x").filter(|_| is_join(stanza)) {
        let limit = join.child("history");
        if !limit.is_some_and(|it| it.attributes.values().any(|value| value == "0")) {
            line += " with history";
        }
        if join.child("password").is_some() {
            line += " with a password";
        }
    }
    line
}

fn is_join(stanza: &Element) -> bool {
    stanza.children.iter().any(|it| it.namespace == MUC)
}

/// The user whose session is in that attribute. Any other resource belongs to a stranger.
pub(super) fn user_in<'a>(stanza: &'a Element, attribute: &str) -> &'a str {
    let jid = stanza.attribute(attribute);
    let user = jid.strip_suffix("/r").unwrap_or(jid);
    user.strip_suffix("@host.test").unwrap_or("stranger")
}

/// The JID of `ROOM` or `ROOM/NICK`.
pub(super) fn address(local: &str) -> String {
    let room = room_of(local);
    format!("{room}@{ROOMS}{}", &local[room.len()..])
}

/// The reverse of [`address`].
pub(super) fn local(jid: &str) -> String {
    jid.replace(&format!("@{ROOMS}"), "")
}

fn room_of(local: &str) -> &str {
    local.split('/').next().unwrap_or_default()
}

fn error(request: &Element, kind: &str, condition: &str) -> String {
    response(request, "error", &error_element(kind, condition))
}

pub(super) fn error_element(kind: &str, condition: &str) -> String {
    format!(
        "<error type='{kind}'><{condition} xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error>"
    )
}

pub(super) fn confirmation(user: &str, occupant: &str, details: &str) -> String {
    format!(
        "<presence from='{}' to='{user}@host.test/r'>\
         <x xmlns='{MUC}#user'>{details}<status code='110'/></x></presence>",
        address(occupant)
    )
}

pub(super) fn removal(user: &str, occupant: &str, details: &str) -> String {
    confirmation(user, occupant, details).replacen(' ', " type='unavailable' ", 1)
}
