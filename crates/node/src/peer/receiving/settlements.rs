//! Tracks each received batch until it is written or rejected, and the sender knows the outcome.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;

use parking_lot::Mutex;
use switchyard_listener::{DeliveryPart, Progress, ReceiptSink};
use switchyard_registry::Incarnation;

use crate::peer::hello::LinkStreamId;
use crate::peer::{LocalDelivery, proto};

/// The outcomes of the batches in one sequence of one sender. Component writers and the receiver
/// record them, and the current stream reports them.
///
/// A batch is *open* from its arrival until it is written or rejected. No outcome is lost in a
/// reconnect: a new stream starts with all unconfirmed rejects and all open batches, so the rest
/// must have been written (contract D1).
pub(crate) struct Settlements {
    /// The incarnation of this node that the batches are addressed to.
    incarnation: Incarnation,
    local: Arc<dyn LocalDelivery>,
    /// The sender has bounced every unconfirmed batch of this sequence.
    is_invalid: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The stream that reports go to.
    stream: LinkStreamId,
    /// The sender has stopped, or the registry has declared it dead.
    sender_gone: bool,
    /// The sender has ended while this node had its lease, and so has left the open batches to it.
    is_inherited: bool,
    /// Batches that wait to be written, with their progress.
    open: BTreeMap<u64, Progress>,
    /// Batches written since the last report, in order of completion.
    written: Vec<u64>,
    /// Open batches that were partly written since the last report.
    advanced: Vec<u64>,
    /// Batches that a closing connection has taken over, and whose bounces may still follow.
    undecided: BTreeSet<u64>,
    /// One of them was decided since the last report.
    has_decided: bool,
    /// Rejects that the sender has not confirmed. The first `reported` of them have been sent.
    rejects: VecDeque<proto::Reject>,
    reported: usize,
    /// How many rejects the sender has confirmed.
    confirmed: u64,
    /// Wakes the stream when there is something to report.
    waker: Option<Waker>,
}

/// The most urgent kind of outcome that has not been reported.
pub(crate) enum Unreported {
    Nothing,
    Written,
    Rejects,
}

/// The outcomes to send in one report.
#[derive(Debug, Default)]
pub(crate) struct AckReport {
    /// Sent before the ack.
    pub(crate) rejects: Vec<proto::Reject>,
    pub(crate) written: Vec<proto::Range>,
    pub(crate) partly_written: Vec<proto::Partial>,
    pub(crate) undecided: Vec<proto::Range>,
}

impl Settlements {
    /// Starts tracking a sequence at `stream`. The sender has already seen `rejects_seen` of its
    /// rejects.
    pub(crate) fn new(
        incarnation: Incarnation,
        local: Arc<dyn LocalDelivery>,
        stream: LinkStreamId,
        rejects_seen: u64,
    ) -> Arc<Self> {
        Arc::new(Self {
            incarnation,
            local,
            is_invalid: AtomicBool::new(false),
            state: Mutex::new(State {
                stream,
                sender_gone: false,
                is_inherited: false,
                open: BTreeMap::new(),
                written: Vec::new(),
                advanced: Vec::new(),
                undecided: BTreeSet::new(),
                has_decided: false,
                rejects: VecDeque::new(),
                reported: 0,
                confirmed: rejects_seen,
                waker: None,
            }),
        })
    }

    /// Switches to a new stream, which starts with a [`Self::snapshot`].
    pub(crate) fn reopen(&self, stream: LinkStreamId, rejects_seen: u64) {
        let mut state = self.state.lock();
        state.stream = stream;
        (state.sender_gone, state.is_inherited) = (false, false);
        state.confirm_rejects(rejects_seen);
        let previous = state.waker.take();
        drop(state);
        if let Some(previous) = previous {
            previous.wake();
        }
    }

    /// Returns all unconfirmed rejects and open batches, and marks them as reported. The caller
    /// fills in the other fields of the welcome.
    pub(crate) fn snapshot(&self) -> proto::Welcome {
        let mut state = self.state.lock();
        state.written = Vec::new();
        state.advanced = Vec::new();
        state.reported = state.rejects.len();
        proto::Welcome {
            rejects: state.rejects.iter().cloned().collect(),
            unwritten: ranges(state.open.keys().copied()),
            partly_written: partials(state.open.iter()),
            undecided: ranges(state.undecided.iter().copied()),
            ..proto::Welcome::default()
        }
    }

    /// Marks `batches` as open.
    pub(crate) fn record_arrival(&self, batches: RangeInclusive<u64>) {
        let new = batches.map(|seq| (seq, Progress::default()));
        self.state.lock().open.extend(new);
    }

    /// Undoes [`Self::record_arrival`] for the batches after `last`.
    pub(crate) fn discard_after(&self, last: u64) {
        self.state.lock().open.split_off(&(last + 1));
    }

    /// Rejects the unwritten part of an open batch.
    pub(crate) fn reject(&self, seq: u64, reason: proto::reject::Reason) {
        let mut state = self.state.lock();
        if let Some(progress) = state.open.remove(&seq) {
            state.reject(seq, reason, progress);
        }
    }

    /// Rejects a batch because a `strict` listener filters all its stanzas.
    pub(crate) fn reject_filtered(&self, seq: u64) {
        self.deny(seq, &[], true);
        self.state.lock().open.remove(&seq);
    }

    /// Rejects `stanzas` of a batch, or the whole batch if the list is empty.
    fn deny(&self, seq: u64, stanzas: &[DeliveryPart], filtered: bool) {
        self.settle(|state| {
            if state.open.contains_key(&seq) {
                state.rejects.push_back(proto::Reject {
                    seq,
                    reason: proto::reject::Reason::Denied.into(),
                    portions: stanzas.iter().map(encode_portion).collect(),
                    filtered,
                    ..proto::Reject::default()
                });
            }
        });
    }

    /// Drops the first `seen` rejects of the sequence, which the sender has confirmed.
    pub(crate) fn confirm_rejects(&self, seen: u64) {
        self.state.lock().confirm_rejects(seen);
    }

    /// Checks what there is to report to `stream`, and registers `waker` for the next change.
    ///
    /// # Errors
    ///
    /// If a later stream has taken over.
    pub(crate) fn unreported(
        &self,
        stream: LinkStreamId,
        waker: &Waker,
    ) -> Result<Unreported, ReceiveError> {
        let mut state = self.state.lock();
        if state.stream != stream {
            return Err(ReceiveError::Superseded);
        }
        if !state.waker.as_ref().is_some_and(|it| it.will_wake(waker)) {
            state.waker = Some(waker.clone());
        }
        Ok(if state.reported < state.rejects.len() {
            Unreported::Rejects
        } else if state.written.is_empty() && state.advanced.is_empty() && !state.has_decided {
            Unreported::Nothing
        } else {
            Unreported::Written
        })
    }

    /// Takes the outcomes not yet reported to `stream`.
    ///
    /// # Errors
    ///
    /// If a later stream has taken over.
    pub(crate) fn report(&self, stream: LinkStreamId) -> Result<AckReport, ReceiveError> {
        let mut state = self.state.lock();
        let state = &mut *state;
        if state.stream != stream {
            return Err(ReceiveError::Superseded);
        }
        let mut written = std::mem::take(&mut state.written);
        written.sort_unstable();
        let mut advanced = std::mem::take(&mut state.advanced);
        advanced.sort_unstable();
        advanced.dedup();
        let advanced = advanced
            .iter()
            .filter_map(|seq| state.open.get_key_value(seq));
        let report = AckReport {
            rejects: state.rejects.range(state.reported..).cloned().collect(),
            written: ranges(written.into_iter()),
            partly_written: partials(advanced),
            undecided: ranges(state.undecided.iter().copied()),
        };
        state.has_decided = false;
        state.reported = state.rejects.len();
        Ok(report)
    }

    /// Forbids further writes, because the sender has bounced the batches of this sequence.
    pub(crate) fn invalidate(&self) {
        self.is_invalid.store(true, Ordering::Release);
    }

    /// Records that the sender has stopped or was declared dead. From now on this node bounces lost
    /// batches itself.
    pub(crate) fn sender_gone(&self) {
        let is_alive = self.local.is_alive(self.incarnation);
        let mut state = self.state.lock();
        state.sender_gone = true;
        state.is_inherited |= is_alive;
    }

    /// Whether the sender has ended before this node's lease, or has stopped before this node.
    fn has_outlived_sender(&self) -> bool {
        let is_last_to_stop = self.local.is_last_to_stop();
        let state = self.state.lock();
        state.is_inherited || state.sender_gone && is_last_to_stop
    }

    /// Changes the state, then wakes the stream.
    fn settle<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        result
    }
}

impl ReceiptSink for Settlements {
    fn may_write(&self) -> bool {
        // Once this node's lease has expired, its peers may have declared it dead and bounced its
        // unconfirmed batches. The lease is the only timely evidence that a suspended process has.
        !self.is_invalid.load(Ordering::Acquire)
            && (self.local.is_alive(self.incarnation) || self.has_outlived_sender())
    }

    fn written(&self, seq: u64) {
        self.settle(|state| {
            if state.open.remove(&seq).is_some() {
                state.written.push(seq);
            }
        });
    }

    fn partly_written(&self, seq: u64, progress: Progress) {
        self.settle(|state| {
            if let Some(known) = state.open.get_mut(&seq) {
                *known = progress;
                state.advanced.push(seq);
            }
        });
    }

    fn denied(&self, seq: u64, stanzas: &[DeliveryPart]) {
        self.deny(seq, stanzas, false);
    }

    fn filtered(&self, seq: u64, stanzas: &[DeliveryPart]) {
        self.deny(seq, stanzas, true);
    }

    fn lost(&self, seq: u64) -> bool {
        let valid = self.may_write();
        self.settle(|state| {
            let Some(progress) = state.open.remove(&seq) else {
                return true;
            };
            if state.sender_gone && valid {
                // This node bounces it. If the sender comes back, it must not bounce it again.
                state.written.push(seq);
                return false;
            }
            state.reject(seq, proto::reject::Reason::Lost, progress);
            true
        })
    }

    fn unacknowledged(&self, seq: u64) {
        self.reject(seq, proto::reject::Reason::Unacknowledged);
    }

    fn undecided(&self, seq: u64) -> bool {
        self.state.lock().undecided.insert(seq)
    }

    fn decided(&self, seq: u64) {
        self.settle(|state| state.has_decided |= state.undecided.remove(&seq));
    }
}

impl State {
    fn reject(&mut self, seq: u64, reason: proto::reject::Reason, progress: Progress) {
        self.rejects.push_back(proto::Reject {
            seq,
            reason: reason.into(),
            written_stanzas: progress.stanzas,
            written_bytes: progress.bytes as u64,
            ..proto::Reject::default()
        });
    }

    fn confirm_rejects(&mut self, seen: u64) {
        while self.confirmed < seen && self.rejects.pop_front().is_some() {
            self.confirmed += 1;
            self.reported = self.reported.saturating_sub(1);
        }
    }
}

fn encode_portion(portion: &DeliveryPart) -> proto::Portion {
    proto::Portion {
        offset: portion.offset as u64,
        stanzas: portion.size.stanzas,
        bytes: portion.size.bytes as u64,
    }
}

/// Merges ascending numbers into ranges.
fn ranges(numbers: impl Iterator<Item = u64>) -> Vec<proto::Range> {
    let mut ranges: Vec<proto::Range> = Vec::new();
    for number in numbers {
        match ranges.last_mut() {
            Some(range) if range.last + 1 == number => range.last = number,
            _ => ranges.push(proto::Range {
                first: number,
                last: number,
            }),
        }
    }
    ranges
}

/// Encodes the progress of the partly written batches.
fn partials<'a>(batches: impl Iterator<Item = (&'a u64, &'a Progress)>) -> Vec<proto::Partial> {
    batches
        .filter(|(_, progress)| progress.stanzas > 0)
        .map(|(seq, progress)| proto::Partial {
            seq: *seq,
            stanzas: progress.stanzas,
            bytes: progress.bytes as u64,
        })
        .collect()
}

/// Why a frame was not processed completely.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ReceiveError {
    #[error("received stanza batch {got}, expected {expected}")]
    Gap { expected: u64, got: u64 },
    #[error("a destination is not a valid domain")]
    MalformedDestination,
    #[error("a later stream of the same sender is being served")]
    Superseded,
    #[error("a stanza batch names a destination that is not in its frame")]
    UnknownDestination,
}
