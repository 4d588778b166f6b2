//! Acknowledgements by stanza count (XEP-0198). The reader records what the peer says, and only the
//! writer applies it to the ledger.

use std::sync::{Arc, Weak};
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::schedule::{AckPolicy, AckRequests, AckResponses, EpochEnd};
use crate::outbox::{Ledger, Outbox, Sender};
use crate::timers::{HEARTBEAT_INTERVAL, OWN_STALL};

/// The namespace of XEP-0198.
pub(crate) const SM: &str = "urn:xmpp:sm:3";
/// A reader that has not caught up with its input for this long is behind, so acknowledgements
/// reach it late.
const BEHIND_THRESHOLD: Duration = Duration::from_millis(100);

pub(crate) fn request_element() -> Bytes {
    Bytes::from_static(b"<r xmlns='urn:xmpp:sm:3'/>")
}

pub(crate) fn ack_element(h: u32) -> String {
    format!("<a xmlns='{SM}' h='{h}'/>")
}

/// The handle that the reader and the writer of a stream share.
#[derive(Clone)]
pub(crate) struct StanzaAcks(Arc<Mutex<State>>);

struct State {
    policy: AckPolicy,
    requests: AckRequests,
    /// Stanzas that the writer has written or is writing.
    queued: u64,
    /// The peer has refused to count stanzas.
    is_refused: bool,
    is_overdue: bool,
    is_stuck: bool,
    /// The writer takes no stanzas.
    is_withholding: bool,
    /// Since when the reader has had input to work on.
    busy_since: Option<Instant>,
    /// When the writer last checked the timeout.
    checked_at: Instant,
    client: Option<MutualAcks>,
    writer: Option<Waker>,
}

/// The state of a stream on which the node acknowledges stanzas too.
struct MutualAcks {
    responses: AckResponses,
    last_heartbeat: Instant,
    is_heartbeat_due: bool,
    /// What follows each heartbeat, given `has_notified`.
    status: Box<dyn FnMut(bool) -> String + Send + Sync>,
    /// Output that does not wait for the window.
    notice: &'static str,
    has_notified: bool,
    has_stalled: bool,
}

/// What the writer must do next.
#[derive(Default)]
pub(super) struct AckActions {
    /// Elements to write at once.
    pub(super) output: Vec<u8>,
    pub(super) is_window_full: bool,
    pub(super) is_overdue: bool,
    /// When the writer must ask again, unless it is woken earlier.
    pub(super) deadline: Option<Instant>,
}

// === the reader's side ===

impl StanzaAcks {
    /// For a stream on which only the peer acknowledges.
    pub(crate) fn new(policy: AckPolicy) -> Self {
        Self(Arc::new(Mutex::new(State {
            policy,
            requests: AckRequests::default(),
            queued: 0,
            is_refused: false,
            is_overdue: false,
            is_stuck: false,
            is_withholding: false,
            busy_since: None,
            checked_at: Instant::now(),
            client: None,
            writer: None,
        })))
    }

    /// For a stream on which the node also acknowledges, and sends heartbeats that are followed by
    /// `status`.
    pub(crate) fn mutual(
        policy: AckPolicy,
        status: impl FnMut(bool) -> String + Send + Sync + 'static,
    ) -> Self {
        let acks = Self::new(policy);
        acks.0.lock().client = Some(MutualAcks {
            responses: AckResponses::default(),
            last_heartbeat: Instant::now(),
            is_heartbeat_due: false,
            status: Box::new(status),
            notice: "",
            has_notified: false,
            has_stalled: false,
        });
        acks
    }

    /// The peer has handled the first `h` stanzas, modulo 2³². A count below an earlier one is
    /// ignored.
    pub(crate) fn acknowledge(&self, h: u32) {
        self.update(|state| state.requests.acknowledge(h, u64::MAX));
    }

    /// Like [`Self::acknowledge`], but returns false if `h` is below an earlier count or above what
    /// was sent.
    pub(crate) fn acknowledge_checked(&self, h: u32) -> bool {
        self.update(|state| state.requests.acknowledge(h, state.queued))
    }

    /// The peer does not count stanzas. Its TCP acknowledges them instead, including those already
    /// written.
    pub(crate) fn refuse(&self) {
        self.update(|state| state.is_refused = true);
    }

    /// Acknowledges the stanzas up to `end` once `marker` and all earlier ones have no strong
    /// references.
    pub(crate) fn respond(&self, end: EpochEnd, marker: Weak<Sender>) {
        self.update_client(|it| it.responses.request(end, marker, Instant::now()));
    }

    /// The client's stanza count at its latest request, and the count that the node has
    /// acknowledged.
    pub(crate) fn input_counts(&self) -> (u32, u32) {
        let state = self.0.lock();
        let responses = state.client.as_ref().map(|it| &it.responses);
        responses.map_or((0, 0), |it| (it.requested(), it.acknowledged()))
    }

    /// Drops the open requests without a response.
    pub(crate) fn cancel_responses(&self) {
        self.update_client(|client| client.responses.clear());
    }

    /// Writes a heartbeat and `element` ahead of the outbox.
    pub(crate) fn notify(&self, element: &'static str) {
        self.update_client(|client| {
            (client.notice, client.has_notified) = (element, true);
            client.is_heartbeat_due = true;
        });
    }

    /// Writes a heartbeat now, because the status has changed.
    pub(crate) fn send_heartbeat(&self) {
        self.update_client(|client| client.is_heartbeat_due = true);
    }

    /// Keeps stanzas in the outbox, from which they can still go to another instance.
    pub(crate) fn withhold_stanzas(&self, is_withholding: bool) {
        self.update(|state| state.is_withholding = is_withholding);
    }

    /// Whether [`Self::notify`] has been called.
    pub(crate) fn has_notified(&self) -> bool {
        self.0
            .lock()
            .client
            .as_ref()
            .is_some_and(|it| it.has_notified)
    }

    /// The reader has input. True once after this process has stalled.
    pub(crate) fn note_input(&self) -> bool {
        let (state, now) = (&mut *self.0.lock(), Instant::now());
        state.busy_since.get_or_insert(now);
        state.client.as_mut().is_some_and(|client| {
            std::mem::take(&mut client.has_stalled) || now - client.last_heartbeat > OWN_STALL
        })
    }

    /// The reader has caught up with its input.
    pub(crate) fn note_idle(&self) {
        self.0.lock().busy_since = None;
    }

    /// Whether input may be waiting behind backpressure.
    pub(crate) fn is_reader_behind(&self) -> bool {
        self.0.lock().is_reader_behind(Instant::now())
    }

    /// Whether the writer failed because of [`AckPolicy::timeout`].
    pub(crate) fn is_overdue(&self) -> bool {
        self.0.lock().is_overdue
    }

    /// Whether the writer failed because of any timeout. Known before it closes the outbox.
    pub(crate) fn is_stuck(&self) -> bool {
        self.0.lock().is_stuck
    }

    fn update<T>(&self, update: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.0.lock();
        let result = update(&mut state);
        let writer = state.writer.take();
        drop(state);
        if let Some(writer) = writer {
            writer.wake();
        }
        result
    }

    fn update_client(&self, update: impl FnOnce(&mut MutualAcks)) {
        self.update(|state| state.client.as_mut().map(update));
    }
}

// === the writer's side ===

impl StanzaAcks {
    pub(super) fn has_heartbeats(&self) -> bool {
        self.0.lock().client.is_some()
    }

    pub(super) fn note_stuck(&self) {
        self.0.lock().is_stuck = true;
    }

    /// Must precede the write of the queued stanzas.
    pub(super) fn note_queued(&self, ledger: &Ledger) {
        self.0.lock().queued = ledger.queued_count();
    }

    pub(super) fn request(&self, ledger: &Ledger) -> Bytes {
        (self.0.lock().policy.request)(ledger.written_stanzas() as u32)
    }

    /// Advances `ledger`, and wakes `writer` at the next change. False if the peer does not count
    /// stanzas.
    pub(super) fn apply(&self, ledger: &mut Ledger, writer: &Waker) -> bool {
        let mut state = self.0.lock();
        state.writer = Some(writer.clone());
        let (acknowledged, is_refused) = (state.requests.acknowledged(), state.is_refused);
        drop(state);
        ledger.acknowledge_stanzas(acknowledged);
        ledger.report_progress();
        !is_refused
    }

    /// Decides the writer's next actions. There is output only while `ledger` has nothing else to
    /// write.
    pub(super) fn next_actions(
        &self,
        ledger: &Ledger,
        outbox: &Outbox,
        now: Instant,
    ) -> AckActions {
        let state = &mut *self.0.lock();
        let mut actions = AckActions::default();
        if now - std::mem::replace(&mut state.checked_at, now) > OWN_STALL {
            state.requests.restart_timeout(now);
        }
        (state.requests).note_delivered(outbox.meter().line.delivered(), now);
        // A reader that waits for its turn cannot report that itself.
        if outbox.is_reader_busy() {
            state.busy_since.get_or_insert(now);
        }
        if let Some(client) = &mut state.client {
            client.tick(now);
            actions.wake_at(Some(client.last_heartbeat + HEARTBEAT_INTERVAL));
            if ledger.is_written() {
                client.write(ledger, outbox, now, &mut actions);
            }
        }
        if ledger.is_written() {
            let written = (ledger.awaited_count(), ledger.written_bytes());
            if let Some(due) = state.requests.due(&state.policy, written, now)
                && due <= now
            {
                actions
                    .output
                    .extend((state.policy.request)(written.0 as u32));
                state.requests.sent(written, now);
            }
            actions.wake_at(state.requests.due(&state.policy, written, now));
        }
        let (retained, budget) = (ledger.retained_size(), outbox.budget());
        let mut window = budget.ack_window(state.policy.window);
        if state.is_reader_behind(now) {
            window = budget.ack_window_when_behind(
                state.policy.window,
                outbox.is_reader_behind_replies(),
                retained,
                || ledger.largest_retained(),
            );
            // The timeout keeps running for a client that blocks the reader by ignoring its
            // bounces.
            if !outbox.meter().is_blocked_by_replies() {
                state.requests.restart_timeout(now);
            }
        } else if retained >= state.policy.window && state.client.is_some() {
            actions.wake_at(Some(state.busy_since.unwrap_or(now) + BEHIND_THRESHOLD));
        }
        actions.is_window_full = retained >= window || state.is_withholding;
        let deadline = state.requests.deadline(&state.policy);
        state.is_overdue |= deadline.is_some_and(|deadline| deadline <= now);
        actions.is_overdue = state.is_overdue;
        actions.wake_at(deadline.map(|it| it.min(now + HEARTBEAT_INTERVAL)));
        actions
    }
}

impl State {
    fn is_reader_behind(&self, now: Instant) -> bool {
        self.busy_since
            .is_some_and(|since| now - since >= BEHIND_THRESHOLD)
    }
}

impl MutualAcks {
    /// Runs the heartbeat clock, also while the socket is full.
    fn tick(&mut self, now: Instant) {
        let gap = now - self.last_heartbeat;
        if gap >= HEARTBEAT_INTERVAL {
            (self.last_heartbeat, self.is_heartbeat_due) = (now, true);
        }
        self.has_stalled |= gap > OWN_STALL;
    }

    fn write(&mut self, ledger: &Ledger, outbox: &Outbox, now: Instant, actions: &mut AckActions) {
        let written = ledger.written_stanzas();
        let replies = || outbox.stanzas_until_last_reply();
        let commit = |end| outbox.acknowledge_input(end);
        if self.responses.advance(written, replies, commit, now) || self.is_heartbeat_due {
            let ack = ack_element(self.responses.acknowledged());
            actions.output.extend(ack.as_bytes());
        }
        if std::mem::take(&mut self.is_heartbeat_due) {
            actions
                .output
                .extend((self.status)(self.has_notified).as_bytes());
        }
        actions
            .output
            .extend(std::mem::take(&mut self.notice).as_bytes());
        actions.wake_at(self.responses.next_poll(now));
    }
}

impl AckActions {
    fn wake_at(&mut self, time: Option<Instant>) {
        self.deadline = self.deadline.into_iter().chain(time).min();
    }
}
