//! End-to-end probes: messages from the uplink's domain to itself (contract U7).
//!
//! A server handles a stream in order, so a returned probe shows that it is alive and has handled
//! all earlier stanzas.

use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::probe_address::ProbeAddresses;
use super::probe_policy::{ProbePolicy, ProbeReport};
use super::server_type::ServerType;
use crate::outbox::{Delivery, DeliverySink, Ledger, Outbox, OutboxAccount, Unconfirmed};
use crate::ping::{PingSource, Position};
use crate::system;
use crate::timers::{IDLE_PROBE_INTERVAL, PROBE_GRACE};
use crate::xmpp::{Stanza, jid};

const ID_PREFIX: &str = "switchyard-probe-";
/// The number of [`Probes::closing_probe`].
const CLOSING: u64 = u64::MAX;
/// A probe goes in front of more bytes than this, so that a slow server returns it before it starts
/// on them.
const BURST: usize = 4096;

/// Identifies a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbeId {
    /// See [`Probes::connection`].
    pub connection: u64,
    number: u64,
    /// Its address has a localpart.
    is_varied: bool,
}

impl ProbeId {
    /// The id of `stanza`, if it is that of a probe.
    #[must_use]
    pub fn of(buffer: &[u8], stanza: &Stanza) -> Option<Self> {
        let id = stanza.id?.of(buffer).strip_prefix(ID_PREFIX.as_bytes())?;
        let (connection, number) = str::from_utf8(id).ok()?.split_once('-')?;
        Some(Self {
            connection: u64::from_str_radix(connection, 16).ok()?,
            number: number.parse().ok()?,
            is_varied: !jid::is_domain(stanza.recipient_in(buffer)),
        })
    }
}

/// The probes of one connection.
pub struct Probes {
    connection: u64,
    server: ServerType,
    state: Mutex<State>,
    unconfirmed: Arc<Unconfirmed>,
    reports: watch::Sender<ProbeReport>,
    is_ignored: watch::Sender<bool>,
    /// Notified when a [`Self::closing_probe`] returns.
    pub(super) caught_up: Notify,
}

struct State {
    policy: ProbePolicy,
    addresses: ProbeAddresses,
    /// The writer, while it waits for a probe to return.
    paused: Option<Waker>,
}

impl Probes {
    /// `domain` is spelled as the server does. The stanzas that wait for a probe are charged to
    /// `account`.
    #[must_use]
    pub fn new(domain: &str, server: ServerType, account: Arc<OutboxAccount>) -> Arc<Self> {
        Arc::new(Self {
            connection: system::random(),
            server,
            state: Mutex::new(State {
                policy: ProbePolicy::default(),
                addresses: ProbeAddresses::new(domain, server),
                paused: None,
            }),
            unconfirmed: Arc::new(Unconfirmed::new(account)),
            reports: watch::Sender::default(),
            is_ignored: watch::Sender::default(),
            caught_up: Notify::new(),
        })
    }

    /// A random number in the id of each probe.
    #[must_use]
    pub const fn connection(&self) -> u64 {
        self.connection
    }

    /// Whether the server has returned a probe. Until then, only TCP can detect its failure.
    #[must_use]
    pub fn has_replied(&self) -> bool {
        self.state.lock().policy.scheduler.replied_at.is_some()
    }

    /// Whether the server has returned a probe as recently as it does on a working connection.
    #[must_use]
    pub fn is_responsive(&self) -> bool {
        let replied_at = self.state.lock().policy.scheduler.replied_at;
        replied_at.is_some_and(|at| at.elapsed() < IDLE_PROBE_INTERVAL + PROBE_GRACE)
    }

    /// Whether a server that returns probes has yet to return one.
    #[must_use]
    pub fn owes_reply(&self) -> bool {
        self.has_replied() && self.state.lock().policy.scheduler.backlog().is_some()
    }

    /// Changes with each returned probe.
    #[must_use]
    pub fn reports(&self) -> watch::Receiver<ProbeReport> {
        self.reports.subscribe()
    }

    /// Whether the server returns no probes, although the connection is open.
    #[must_use]
    pub fn is_ignored(&self) -> watch::Receiver<bool> {
        self.is_ignored.subscribe()
    }

    /// When the oldest of the recent missing probes was sent.
    #[must_use]
    pub fn missing_since(&self) -> Option<Instant> {
        self.state.lock().policy.missing_since()
    }

    /// Probes every second from now on, even while the connection is idle.
    pub fn verify(&self) {
        self.state.lock().policy.is_verifying = true;
    }

    /// Takes a returned probe. False if another connection sent it.
    pub fn receive(&self, id: ProbeId) -> bool {
        if id.connection != self.connection {
            return false;
        }
        if id.number == CLOSING {
            self.caught_up.notify_waiters();
            return true;
        }
        let (mut state, now) = (self.state.lock(), Instant::now());
        if let Some(stanzas) = state.policy.receive(id.number, now) {
            self.unconfirmed.confirm(stanzas);
        }
        if id.is_varied {
            state.addresses.varied_returned();
        }
        self.set_ignored(false);
        self.reports.send_replace(state.policy.report(now));
        state.paused.take().into_iter().for_each(Waker::wake);
        true
    }

    /// The server has handled everything, and nothing more will be written.
    pub fn acknowledge_all(&self) {
        self.unconfirmed.confirm(u64::MAX);
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.state.lock().policy.is_overdue(Instant::now())
    }

    /// Whether `stanza` is a probe of any connection, or the server's error for one of this
    /// connection.
    pub(super) fn recognises(&self, buffer: &[u8], stanza: &Stanza) -> bool {
        ProbeId::of(buffer, stanza).is_some_and(|id| {
            id.connection == self.connection
                || stanza.sender_in(buffer) == stanza.recipient_in(buffer)
        })
    }

    /// See [`ProbePolicy::tick`]. Also returns how long the server has been silent.
    pub(super) fn tick(&self, has_sent: bool, elapsed: Duration) -> (Duration, bool) {
        let policy = &mut self.state.lock().policy;
        let is_overdue = policy.tick(has_sent, elapsed);
        (policy.scheduler.silence, is_overdue)
    }

    /// The stanzas that the server's TCP has acknowledged and the server may not have handled.
    pub(super) fn take_unconfirmed(&self) -> Vec<Delivery> {
        let unconfirmed = self.unconfirmed.take();
        if self.has_replied() {
            unconfirmed
        } else {
            Vec::new()
        }
    }

    fn set_ignored(&self, is_ignored: bool) {
        let update = |it: &mut bool| std::mem::replace(it, is_ignored) != is_ignored;
        self.is_ignored.send_if_modified(update);
    }

    /// A probe for a stream whose writer has finished.
    pub(super) fn closing_probe(&self) -> String {
        self.stanzas(&self.state.lock().addresses, CLOSING)
    }

    fn stanzas(&self, addresses: &ProbeAddresses, number: u64) -> String {
        let id = format!("{ID_PREFIX}{:x}-{number}", self.connection);
        let mut probe = String::new();
        for jid in addresses.of(number) {
            probe += &format!("<message type='headline' id='{id}' from='{jid}' to='{jid}'/>");
        }
        probe
    }

    /// Queues a probe in `ledger`, of which nothing is written yet.
    fn send(&self, state: &mut State, ledger: &mut Ledger, now: Instant) {
        let policy = &mut state.policy;
        let padding = match self.server.defers_parsing() {
            true => policy.take_padding(now),
            false => 0,
        };
        let is_first = ledger.unwritten_bytes() > BURST || policy.scheduler.sent() == 0;
        let mut position = Position {
            stanzas: ledger.written_stanzas(),
            bytes: ledger.written_bytes() + padding as u64,
        };
        if !is_first {
            position.stanzas = ledger.queued_stanzas();
            position.bytes += ledger.unwritten_bytes() as u64;
        }
        let number = policy.scheduler.send(position, now);
        let probe = " ".repeat(padding) + &self.stanzas(&state.addresses, number);
        match is_first {
            true => ledger.interject(probe.into()),
            false => ledger.push(Delivery::reply(probe.into(), 0)),
        }
        self.unconfirmed.set_enabled(!policy.scheduler.is_ignored());
        if policy.is_ignored(now) {
            self.set_ignored(true);
        }
    }
}

impl PingSource for Probes {
    fn unconfirmed(&self) -> Arc<Unconfirmed> {
        Arc::clone(&self.unconfirmed)
    }

    /// A server that keeps up is not slowed down, because probes are too rare for a small window.
    fn is_paused(&self, outbox: &Outbox, waker: &Waker) -> bool {
        if !self.unconfirmed.is_full() || outbox.is_reader_behind_replies() {
            return false;
        }
        let mut state = self.state.lock();
        let is_paused = state.policy.is_overdue(Instant::now());
        state.paused = is_paused.then(|| waker.clone());
        is_paused
    }

    fn ping(&self, ledger: &mut Ledger, now: Instant) -> Option<Instant> {
        let mut state = self.state.lock();
        let at = state.policy.due_at(ledger.queued_stanzas(), now)?;
        if now < at {
            return Some(at);
        }
        self.send(&mut state, ledger, now);
        None
    }
}
