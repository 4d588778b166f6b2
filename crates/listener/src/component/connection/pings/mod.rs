//! Pings (XEP-0199) that find a hung instance (contract B6).
//!
//! A component handles its stream in order, so a reply shows that it has handled all earlier stanzas. The reader passes
//! replies to [`Pings`], `writing` puts pings between the stanzas, and `watchdog` measures the silence. `id` tells replies
//! from other responses.

mod id;
mod schedule;
mod watchdog;
mod writing;

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::Duration;

use bytes::BytesMut;
use memchr::memmem;
use parking_lot::Mutex;
use tokio::time::Instant;

pub(crate) use self::id::{PingKey, PingReply};
use self::schedule::{Position, Schedule};
use crate::outbox::{Delivery, OutboxAccount, Unconfirmed};
use crate::xmpp::xml::escape;
use crate::xmpp::{Component, Domain, Stanza, StanzaKind, Tree};

/// Whether a resumed client says that its component has replied to a ping.
pub(super) fn is_responsive(buffer: &[u8], element: &Stanza) -> bool {
    let xml = element.span.of(buffer);
    element.kind == StanzaKind::Other
        && memmem::find(xml, b"responsive").is_some()
        && Tree::read(xml).is_some_and(|it| it.is("responsive", "urn:switchyard:resumption:0"))
}

/// The pings of one connection.
pub(super) struct Pings {
    key: PingKey,
    /// The number in the id of the first ping. It is random, so that the instance's other connections use other ids.
    first: u64,
    /// What follows the id.
    tail: String,
    state: Mutex<State>,
    unconfirmed: Arc<Unconfirmed>,
    /// The reader waits for input.
    is_reader_idle: AtomicBool,
}

struct State {
    schedule: Schedule,
    /// What the writer has taken.
    position: Position,
    /// `ping_timeout` is off, or the stream is closing.
    is_off: bool,
    /// Replies may be waiting where the node does not read them.
    is_blocked: bool,
    /// The node is stopping, and the instance has not failed its last check.
    is_excused: bool,
    writer: Option<Waker>,
}

impl Pings {
    /// Pings come from the first of `hosts`, or else from the component's own domain. The stanzas that wait for a reply
    /// are charged to `account`.
    pub(super) fn new(
        component: &Component,
        hosts: &[Domain],
        key: PingKey,
        timeout: Duration,
        account: Arc<OutboxAccount>,
    ) -> Arc<Self> {
        let domain = &component.domain;
        let to = match hosts.first().filter(|_| component.is_subdomain) {
            Some(host) => format!("{domain}.{host}"),
            None => domain.to_string(),
        };
        let (from, to) = (hosts.first().unwrap_or(domain).as_str(), to.as_str());
        let [from, to] = [from, to].map(|address| {
            let mut escaped = BytesMut::new();
            escape(address, &mut escaped);
            String::from_utf8_lossy(&escaped).into_owned()
        });
        Arc::new(Self {
            key,
            first: RandomState::new().hash_one(&to) >> 16,
            tail: format!("' from='{from}' to='{to}'><ping xmlns='urn:xmpp:ping'/></iq>"),
            state: Mutex::new(State {
                schedule: Schedule::new(timeout, Instant::now()),
                position: Position::default(),
                is_off: false,
                is_blocked: false,
                is_excused: false,
                writer: None,
            }),
            unconfirmed: Arc::new(Unconfirmed::new(account)),
            is_reader_idle: AtomicBool::new(false),
        })
    }

    pub(super) fn receive(&self, reply: PingReply) {
        self.note_reply(reply.number.checked_sub(self.first));
    }

    /// The instance has replied on an earlier connection.
    pub(super) fn note_responsive(&self) {
        self.note_reply(None);
    }

    fn note_reply(&self, number: Option<u64>) {
        self.change(|state| {
            state.schedule.receive(number, Instant::now());
            if !state.is_off {
                self.unconfirmed.confirm(state.schedule.confirmed().stanzas);
            }
        });
    }

    pub(super) fn set_reader_idle(&self, is_idle: bool) {
        self.is_reader_idle.store(is_idle, Ordering::Relaxed);
    }

    /// Ends the pings. An instance that `has_left` will not handle its backlog. Any other may, unless it has stalled.
    pub(super) fn close(&self, has_left: bool) {
        self.change(|state| {
            let schedule = &state.schedule;
            let is_behind = has_left && schedule.is_behind(Instant::now());
            let is_stalled = schedule.is_hung() || !state.is_excused && schedule.is_stalled();
            let must_bounce = !state.is_off && (is_behind || is_stalled);
            state.is_off = true;
            self.unconfirmed.set_enabled(must_bounce);
        });
    }

    /// After [`Self::close`]: the acknowledged stanzas that the instance seems not to have handled.
    pub(super) fn take_unhandled(&self) -> Vec<Delivery> {
        self.unconfirmed.take()
    }

    /// Wakes the writer afterwards.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let (result, writer) = (change(&mut state), state.writer.take());
        drop(state);
        writer.into_iter().for_each(Waker::wake);
        result
    }

    /// The next ping, if one is due.
    fn next(&self, state: &mut State, now: Instant) -> Option<Delivery> {
        let (schedule, position) = (&mut state.schedule, state.position);
        schedule.due_at(position, now).filter(|at| *at <= now)?;
        let number = schedule.send(position, now);
        self.unconfirmed.set_enabled(!schedule.is_ignored());
        let (id, tail) = (self.key.id(self.first + number), &self.tail);
        let ping = format!("<iq type='get' id='{id}{tail}");
        Some(Delivery::reply(ping.into(), 0))
    }
}
