//! Pings (XEP-0199) that detect a hung instance (contract B6).
//!
//! The reader passes replies to [`Pings`], the writer asks it for the pings to put between stanzas,
//! and `monitor` measures the silence. `policy` has the timing rules, and `names` what outlasts a
//! connection.

mod bounced;
mod ids;
mod monitor;
mod names;
mod policy;
#[cfg(test)]
mod policy_tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::outbox::{Delivery, DeliverySink, Ledger, Outbox, Progress, Unconfirmed};
use crate::ping::{PingSource, Position};
use crate::system;
use crate::xmpp::xml::escape;
use crate::xmpp::{Component, Domain, Stanza};
use bounced::{ConnectorBounces, is_connector_bounce};
pub(crate) use ids::PingKey;
use ids::PingReply;
pub(super) use ids::is_for_ping_sender;
use names::NameRecord;
pub(super) use names::NameRecords;
pub(super) use policy::PingPolicy;
use policy::Surroundings;

/// The pings of one connection.
pub(super) struct Pings {
    key: PingKey,
    /// The number in the id of the first ping. It is random, so that the instance's other
    /// connections use other ids.
    first: u64,
    /// What follows the id.
    tail: String,
    state: Mutex<State>,
    /// The stanzas that the instance has written, other than replies.
    written: AtomicU64,
    unconfirmed: Arc<Unconfirmed>,
    bounced: Mutex<ConnectorBounces>,
    /// Notified when [`State::is_idle`] ends.
    activity: Notify,
    name: Arc<Mutex<NameRecord>>,
}

struct State {
    policy: PingPolicy,
    /// When the program connected. A connector's command does so later than its instance.
    run_since: Instant,
    /// The program itself has replied. The policy also counts its connector's bounces.
    has_replied: bool,
    /// What the writer has taken.
    position: Position,
    /// The output besides those stanzas, such as pings and acknowledgements.
    other_bytes: u64,
    /// The part of [`Pings::written`] that the policy knows of.
    written: u64,
    /// `ping_timeout` is off, nothing calls for pings, or the stream is closing.
    is_off: bool,
    /// For how long replies may have been waiting where the node does not read them.
    blocked_for: Duration,
    last_check: Option<LastCheck>,
    is_hung: bool,
    /// The connector's command has closed its connection, and was not behind with its replies then.
    has_left_in_time: bool,
    /// The stanzas that it had handled then, if it has left a ping open.
    handled_at_exit: Option<u64>,
    /// The rest bounce only because the command has exited. A bounce would end a join that its next
    /// run can take.
    spares_presence: bool,
    /// There is nothing to measure, so [`Pings::until_hung`] takes no samples.
    is_idle: bool,
    writer: Option<Waker>,
}

/// The result of [`Pings::check_once_more`], which a stopping node runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LastCheck {
    Passed,
    Failed { can_resume: bool },
}

impl Pings {
    /// Pings come from the first of `hosts`, or else from an address at the component's own domain.
    /// The stanzas that wait for a reply are charged to the account of `outbox`.
    pub(super) fn new(
        component: &Component,
        hosts: &[Domain],
        key: PingKey,
        timeout: Duration,
        (runs_command, has_sibling): (bool, bool),
        name: Arc<Mutex<NameRecord>>,
        outbox: &Outbox,
    ) -> Arc<Self> {
        let domain = &component.domain;
        let to = match hosts.first().filter(|_| component.is_subdomain) {
            Some(host) => format!("{domain}.{host}"),
            None => domain.to_string(),
        };
        let from = match hosts.first() {
            Some(host) => host.to_string(),
            None => format!("{}{domain}", ids::SENDER_PREFIX),
        };
        let [from, to] = [from, to].map(|address| {
            let mut escaped = BytesMut::new();
            escape(&address, &mut escaped);
            String::from_utf8_lossy(&escaped).into_owned()
        });
        let mut policy = PingPolicy::new(name.lock().timeout(timeout), Instant::now());
        policy.surroundings = Surroundings {
            needs_replacement: outbox.instance_options().needs_replacement,
            runs_command,
            has_sibling,
        };
        let is_off = !policy.surroundings.calls_for_pings();
        let unconfirmed = Unconfirmed::new(Arc::clone(outbox.account()));
        unconfirmed.set_enabled(!is_off);
        Arc::new(Self {
            key,
            first: system::random() >> 16,
            tail: format!("' from='{from}' to='{to}'><ping xmlns='urn:xmpp:ping'/></iq>"),
            state: Mutex::new(State {
                policy,
                run_since: Instant::now(),
                has_replied: false,
                written: 0,
                position: Position::default(),
                other_bytes: 0,
                is_off,
                blocked_for: Duration::ZERO,
                last_check: None,
                is_hung: false,
                has_left_in_time: false,
                handled_at_exit: None,
                spares_presence: false,
                is_idle: false,
                writer: None,
            }),
            written: AtomicU64::new(0),
            activity: Notify::new(),
            unconfirmed: Arc::new(unconfirmed),
            bounced: Mutex::default(),
            name,
        })
    }

    /// The instance has written a stanza. Only the reader calls this.
    #[inline]
    pub(super) fn note_stanza(&self) {
        let written = self.written.load(Ordering::Relaxed);
        self.written.store(written + 1, Ordering::Relaxed);
    }

    /// A resumable client has written the error `stanza`.
    pub(super) fn note_error(&self, buffer: &[u8], stanza: &Stanza) {
        if is_connector_bounce(stanza.span.of(buffer)) {
            self.bounced.lock().add(buffer, stanza);
        } else {
            self.note_stanza();
        }
    }

    /// `xml` is the whole reply.
    pub(super) fn receive(&self, reply: PingReply, xml: &[u8]) {
        // A connector bounces the pings that its command has not read.
        let is_bounce = is_connector_bounce(xml);
        let confirms = self.change(|state| {
            if !is_bounce {
                self.note_own_reply(state);
            }
            // A hung command has not read the earlier stanzas in its socket either.
            !is_bounce || !state.has_replied || state.has_left_in_time
        });
        if confirms {
            self.note_reply(reply.number.checked_sub(self.first));
        }
    }

    /// The instance has replied on an earlier connection.
    pub(super) fn note_responsive(&self) {
        self.note_own_reply(&mut self.lock());
        self.note_reply(None);
    }

    /// An earlier run of the connector's command has replied.
    pub(super) fn note_history(&self) {
        self.name.lock().has_replied = true;
        self.change(|state| state.policy.has_history = true);
    }

    fn note_own_reply(&self, state: &mut State) {
        state.has_replied = true;
        (self.name.lock()).note_reply(state.run_since, state.policy.timeout, Instant::now());
    }

    fn note_reply(&self, number: Option<u64>) {
        self.change(|state| {
            state.policy.receive(number, Instant::now());
            if !state.is_off {
                // The connector bounces pings before it says how its command has ended.
                let confirmed = state.policy.scheduler.confirmed.stanzas;
                self.unconfirmed
                    .confirm(confirmed.min(state.handled_at_exit.unwrap_or(u64::MAX)));
            }
        });
    }

    /// Ends the pings. An instance that `has_left` will not handle its backlog. Any other may,
    /// unless it has stalled, or has failed its last check and cannot resume.
    ///
    /// If the node `ends_start` of a command, its connector cannot bounce what it has acknowledged.
    /// A command is no script, so if it `has_exited`, any open ping makes it count as behind.
    pub(super) fn close(&self, has_left: bool, ends_start: bool, has_exited: bool) {
        self.change(|state| {
            let policy = &state.policy;
            let loses_backlog = state.last_check == Some(LastCheck::Failed { can_resume: false });
            let has_passed = state.last_check == Some(LastCheck::Passed);
            let is_behind = (has_left || loses_backlog) && policy.is_behind(Instant::now());
            let is_stalled = state.is_hung || !has_passed && policy.is_stalled();
            let is_unread = ends_start && policy.is_untested();
            let must_bounce = !state.is_off && (is_behind || is_stalled || is_unread);
            let handled = state
                .handled_at_exit
                .or_else(|| policy.handled_before_open_ping());
            let handled = handled.filter(|_| has_exited && !must_bounce && !state.is_off);
            state.spares_presence = handled.is_some();
            self.unconfirmed.confirm(match handled {
                Some(handled) => handled,
                None if has_left => policy.handled_at_exit(),
                None => policy.scheduler.confirmed.stanzas,
            });
            state.is_off = true;
            self.unconfirmed
                .set_enabled(must_bounce || handled.is_some());
        });
    }

    /// The connector's command has connected, or else has no connection.
    pub(super) fn note_command(&self, is_connected: bool) {
        self.change(|state| match is_connected {
            true => {
                (state.run_since, state.has_left_in_time) = (Instant::now(), false);
                state.handled_at_exit = None;
            }
            false => {
                state.has_left_in_time = !state.policy.is_behind(Instant::now());
                state.handled_at_exit = state.policy.handled_before_open_ping();
            }
        });
    }

    /// Whether [`Self::take_unhandled`] has stanzas to bounce.
    pub(super) fn has_unhandled(&self) -> bool {
        self.unconfirmed.size() > 0
    }

    /// After [`Self::close`]: the acknowledged stanzas that the instance seems not to have handled.
    pub(super) fn take_unhandled(&self) -> Vec<Delivery> {
        let spares_presence = self.state.lock().spares_presence;
        (self.bounced.lock()).remove_from(self.unconfirmed.take(), spares_presence)
    }

    /// Locks the state, and tells the policy what the instance has written.
    fn lock(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        let written = self.written.load(Ordering::Relaxed);
        let before = std::mem::replace(&mut state.written, written);
        state.policy.note_written(written - before);
        state
    }

    /// Changes the state, and then wakes the writer.
    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.lock();
        self.end_idle(&mut state);
        let (result, writer) = (change(&mut state), state.writer.take());
        drop(state);
        writer.into_iter().for_each(Waker::wake);
        result
    }

    fn end_idle(&self, state: &mut State) {
        if std::mem::take(&mut state.is_idle) {
            self.activity.notify_one();
        }
    }

    /// The ping in front of the next stanza, if one is due.
    fn next(&self, state: &mut State, now: Instant) -> Option<Delivery> {
        let is_due = state.policy.is_due_before(state.position, now);
        is_due.then(|| self.send(state, now))
    }

    fn send(&self, state: &mut State, now: Instant) -> Delivery {
        self.end_idle(state);
        let (policy, position) = (&mut state.policy, state.position);
        let number = policy.send(position, now);
        self.unconfirmed.set_enabled(!policy.scheduler.is_ignored());
        let (id, tail) = (self.key.id(self.first + number), &self.tail);
        let ping = format!("<iq type='get' id='{id}{tail}");
        Delivery::reply(ping.into(), 0)
    }
}

impl PingSource for Pings {
    fn unconfirmed(&self) -> Arc<Unconfirmed> {
        Arc::clone(&self.unconfirmed)
    }

    /// Waiting for replies that the node does not read could deadlock, so the writer overdraws the
    /// budget first.
    fn is_paused(&self, outbox: &Outbox, waker: &Waker) -> bool {
        let state = &mut *self.lock();
        state.writer = Some(waker.clone());
        if state.is_off {
            return false;
        }
        let (policy, needs_writer) = (&mut state.policy, outbox.meter().is_blocked_by_replies());
        let may_continue = policy.has_replied()
            && (!state.blocked_for.is_zero() || needs_writer)
            && outbox.budget().may_overdraw();
        let can_wait = !needs_writer && policy.expects_reply(Instant::now());
        self.unconfirmed.set_lossy(!may_continue && !can_wait);
        let open = state.position.since(policy.scheduler.confirmed);
        let is_paused =
            !may_continue && can_wait && !self.unconfirmed.has_room(open.stanzas, open.bytes);
        // Only a reply ends the pause.
        policy.is_urgent |= is_paused && policy.gap(state.position).stanzas > 0;
        if is_paused {
            self.end_idle(state);
        }
        is_paused
    }

    fn queue(&self, delivery: Delivery, lengths: &[u32], ledger: &mut Ledger) {
        let state = &mut *self.state.lock();
        state.policy.note_fed();
        // The ledger drops the deliveries that their sending node has revoked.
        if ledger.is_written() {
            state.position.stanzas = ledger.written_stanzas();
        }
        let queued_bytes = ledger.written_bytes() + ledger.unwritten_bytes() as u64;
        state.other_bytes = queued_bytes.saturating_sub(state.position.bytes);
        let mut end = state.position;
        end.stanzas += u64::from(delivery.count);
        end.bytes += delivery.bytes.len() as u64;
        if state.is_off {
            state.position = end;
            return ledger.push(delivery);
        }
        self.end_idle(state);
        let now = Instant::now();
        if let Some(ping) = self.next(state, now) {
            ledger.push(ping);
        }
        // A ping that is due between two stanzas is also due after the last.
        if delivery.count == 1 || !state.policy.is_due_before(end, now) {
            state.position = end;
            return ledger.push(delivery);
        }
        let lengths = match lengths {
            [] => &delivery.stanza_lengths(),
            known => known,
        };
        // The size of each part except the last, and the ping that follows it.
        let (mut sizes, mut pings) = (Vec::new(), Vec::new());
        let mut part = Progress::default();
        for length in &lengths[..lengths.len().saturating_sub(1)] {
            part.stanzas += 1;
            part.bytes += *length as usize;
            state.position.stanzas += 1;
            state.position.bytes += u64::from(*length);
            if let Some(ping) = self.next(state, now) {
                pings.push(ping);
                sizes.push(std::mem::take(&mut part));
            }
        }
        state.position = end;
        let mut pings = pings.into_iter();
        for part in delivery.split(&sizes) {
            ledger.push(part);
            pings.next().into_iter().for_each(|it| ledger.push(it));
        }
    }

    fn ping(&self, ledger: &mut Ledger, now: Instant) -> Option<Instant> {
        let state = &mut *self.state.lock();
        if state.is_off {
            return None;
        }
        let due = state.policy.due_at(state.position, now);
        if due.is_none_or(|at| now < at) {
            return due;
        }
        ledger.push(self.send(state, now));
        None
    }
}
