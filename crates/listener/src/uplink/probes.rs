//! End-to-end probes: messages from the uplink's domain to itself (contract U7).
//!
//! A server handles a stream in order, so a returned probe shows that it is alive and has handled all earlier stanzas.

use std::hash::{BuildHasher, RandomState};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Waker};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, Sleep, interval, sleep_until};

use super::schedule::{INTERVAL, Position, ProbeReport, Schedule};
use super::server_type::ServerType;
use crate::meter::Meter;
use crate::outbox::{Delivery, Ledger, OutboxAccount, Sink, Unconfirmed};
use crate::wire::Prober;
use crate::xmpp::Stanza;

const ID_PREFIX: &str = "switchyard-probe-";
/// A probe goes in front of more bytes than this, so that a slow server returns it before it starts on them.
const BURST: usize = 4096;

/// Identifies a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProbeId {
    /// See [`Probes::connection`].
    pub connection: u64,
    number: u64,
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
        })
    }
}

/// The probes of one connection.
pub struct Probes {
    connection: u64,
    domain: String,
    server: ServerType,
    state: Mutex<State>,
    unconfirmed: Arc<Unconfirmed>,
    reports: watch::Sender<ProbeReport>,
}

#[derive(Default)]
struct State {
    schedule: Schedule,
    /// The writer, while it waits for a probe to return.
    paused: Option<Waker>,
}

impl Probes {
    /// `domain` is spelled as the server does. The stanzas that wait for a probe are charged to `account`.
    #[must_use]
    pub fn new(domain: &str, server: ServerType, account: Arc<OutboxAccount>) -> Arc<Self> {
        Arc::new(Self {
            connection: RandomState::new().hash_one(domain),
            domain: domain.to_owned(),
            server,
            state: Mutex::default(),
            unconfirmed: Arc::new(Unconfirmed::new(account)),
            reports: watch::Sender::default(),
        })
    }

    /// A random number in the id of each probe.
    #[must_use]
    pub const fn connection(&self) -> u64 {
        self.connection
    }

    /// Whether the server has returned a probe. Until then, only TCP judges it.
    #[must_use]
    pub fn has_answered(&self) -> bool {
        self.state.lock().schedule.has_answered()
    }

    /// Changes with each returned probe.
    #[must_use]
    pub fn reports(&self) -> watch::Receiver<ProbeReport> {
        self.reports.subscribe()
    }

    /// Probes every second from now on, even while the connection is idle.
    pub fn verify(&self) {
        self.state.lock().schedule.is_verifying = true;
    }

    /// While most probes may be lost on other connections, the server gets much longer to return one.
    pub fn set_lenient(&self, is_lenient: bool) {
        self.state.lock().schedule.is_lenient = is_lenient;
    }

    /// Takes a returned probe. False if another connection sent it.
    pub fn receive(&self, id: ProbeId) -> bool {
        if id.connection != self.connection {
            return false;
        }
        let (mut state, now) = (self.state.lock(), Instant::now());
        if let Some(stanzas) = state.schedule.receive(id.number, now) {
            self.unconfirmed.confirm(stanzas);
        }
        self.reports.send_replace(state.schedule.report(now));
        state.paused.take().into_iter().for_each(Waker::wake);
        true
    }

    /// The server has handled everything, and nothing more will be written.
    pub fn acknowledge_all(&self) {
        self.unconfirmed.confirm(u64::MAX);
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.state.lock().schedule.is_overdue(Instant::now())
    }

    /// Whether `stanza` is a probe of any connection, or the server's error for one of this connection.
    pub(super) fn recognises(&self, buffer: &[u8], stanza: &Stanza) -> bool {
        ProbeId::of(buffer, stanza).is_some_and(|id| {
            id.connection == self.connection
                || stanza.sender_in(buffer) == stanza.recipient_in(buffer)
        })
    }

    /// Returns when the server is dead. `meter` counts the stanzas that it sends.
    pub(super) async fn silence(&self, meter: &Meter) {
        let (mut ticks, mut seen) = (interval(INTERVAL), 0);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let before = std::mem::replace(&mut seen, meter.stanzas_in());
            if self.state.lock().schedule.tick(seen != before) {
                return;
            }
        }
    }

    /// The stanzas that the server's TCP has acknowledged and the server may not have handled.
    pub(super) fn take_unconfirmed(&self) -> Vec<Delivery> {
        let unconfirmed = self.unconfirmed.take();
        if self.has_answered() {
            unconfirmed
        } else {
            Vec::new()
        }
    }

    pub(super) fn prober(self: &Arc<Self>) -> Box<dyn Prober> {
        Box::new(Writing {
            probes: Arc::clone(self),
            timer: Box::pin(sleep_until(Instant::now())),
        })
    }

    /// Queues a probe in `ledger`, of which nothing is written yet.
    fn send(&self, schedule: &mut Schedule, ledger: &mut Ledger, now: Instant) {
        let padding = match self.server.defers_parsing() {
            true => schedule.take_padding(now),
            false => 0,
        };
        let is_first = ledger.unwritten_bytes() > BURST || !schedule.has_sent();
        let mut position = Position {
            stanzas: ledger.written_stanzas(),
            bytes: ledger.written_bytes() + padding as u64,
        };
        if !is_first {
            position.stanzas = ledger.queued_stanzas();
            position.bytes += ledger.unwritten_bytes() as u64;
        }
        let (
            number,
            Self {
                connection, domain, ..
            },
        ) = (schedule.send(position, now), self);
        let id = format_args!("{ID_PREFIX}{connection:x}-{number}");
        let probe = " ".repeat(padding)
            + &format!("<message type='headline' id='{id}' from='{domain}' to='{domain}'/>");
        match is_first {
            true => ledger.interject(probe.into()),
            false => ledger.push(Delivery::reply(probe.into(), 0)),
        }
        self.unconfirmed.set_enabled(!schedule.is_ignored());
    }
}

/// The writer's side.
struct Writing {
    probes: Arc<Probes>,
    timer: Pin<Box<Sleep>>,
}

impl Prober for Writing {
    fn unconfirmed(&self) -> Arc<Unconfirmed> {
        Arc::clone(&self.probes.unconfirmed)
    }

    /// A server that keeps up is not slowed down: the oldest stanzas lose their protection instead.
    fn is_paused(&self, waker: &Waker) -> bool {
        if !self.probes.unconfirmed.is_full() {
            return false;
        }
        let mut state = self.probes.state.lock();
        let is_paused = !state.schedule.is_lenient && state.schedule.is_overdue(Instant::now());
        state.paused = is_paused.then(|| waker.clone());
        is_paused
    }

    fn poll_probe(&mut self, cx: &mut Context<'_>, ledger: &mut Ledger) {
        let (schedule, now) = (&mut self.probes.state.lock().schedule, Instant::now());
        match schedule
            .due_at(ledger.queued_stanzas())
            .filter(|at| now < *at)
        {
            // The writer calls again after it has written the queue.
            Some(_) if !ledger.is_written() => {}
            Some(at) => {
                if self.timer.deadline() != at {
                    self.timer.as_mut().reset(at);
                }
                if self.timer.as_mut().poll(cx).is_ready() {
                    cx.waker().wake_by_ref();
                }
            }
            None => self.probes.send(schedule, ledger, now),
        }
    }
}
