//! Receive state for each sender: ordering, duplicate detection and the fencing of old streams.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use switchyard_listener::system::HashMap;
use switchyard_listener::{Delivery, Receipt, ReceiptSink, Timestamp};
use switchyard_registry::{Incarnation, NodeId};

use super::local_delivery::DeliveryOutcome;
use super::settlements::{AckReport, ReceiveError, Settlements};
use crate::peer::hello::{AcceptedHello, LinkStreamId, SequenceId};
use crate::peer::{Destination, LocalDelivery, frame, proto};

/// How many dead senders are remembered, in case they were only partitioned and resume.
const MAX_GONE: usize = 256;
/// A batch that is smaller than its frame by this factor is copied out of it, so that a slow
/// component's outbox cannot pin much more memory than it counts.
const MAX_PINNED_FACTOR: usize = 16;

/// The receive state of all senders.
#[derive(Default)]
pub(crate) struct LinkReceivers {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    by_sender: HashMap<NodeId, Arc<Mutex<LinkReceiver>>>,
    /// Senders that were declared dead, oldest first.
    gone: VecDeque<NodeId>,
}

impl LinkReceivers {
    /// Fences the sender's earlier streams, and builds the welcome for the new one.
    ///
    /// # Errors
    ///
    /// If a later stream has already been opened.
    pub(crate) fn open(
        &self,
        hello: &proto::Hello,
        accepted: &AcceptedHello,
        local: &Arc<dyn LocalDelivery>,
    ) -> Result<(Arc<Mutex<LinkReceiver>>, proto::Welcome), ReceiveError> {
        let AcceptedHello {
            sender,
            sequence,
            stream,
            receiver: incarnation,
            version,
        } = *accepted;
        let settlements = || {
            let local = Arc::clone(local);
            Settlements::new(incarnation, local, stream, hello.rejects_seen)
        };
        let mut inner = self.inner.lock();
        inner.gone.retain(|gone| *gone != sender);
        let receiver = match inner.by_sender.get(&sender) {
            Some(known) => {
                known.lock().open(hello, sequence, stream, settlements)?;
                Arc::clone(known)
            }
            None => {
                let new = LinkReceiver::new(hello, sequence, stream, settlements());
                let new = Arc::new(Mutex::new(new));
                inner.by_sender.insert(sender, Arc::clone(&new));
                new
            }
        };
        drop(inner);
        let state = receiver.lock();
        let welcome = proto::Welcome {
            version,
            incarnation: incarnation.0,
            known_after: state.known_after(),
            last_seq: state.last_seq(),
            ..state.settlements().snapshot()
        };
        drop(state);
        Ok((receiver, welcome))
    }

    /// The state of one sender.
    #[cfg(test)]
    pub(crate) fn of(&self, sender: NodeId) -> Option<Arc<Mutex<LinkReceiver>>> {
        self.inner.lock().by_sender.get(&sender).cloned()
    }

    /// Records that this incarnation of `sender` has closed its links to stop, and reads no more
    /// rejects. The registry says so too, but not to a node that the leader cannot reach.
    pub(crate) fn node_closing(&self, sender: NodeId, incarnation: Incarnation) {
        if let Some(receiver) = self.inner.lock().by_sender.get(&sender) {
            let receiver = receiver.lock();
            if receiver.incarnation() <= incarnation {
                receiver.settlements().sender_gone();
            }
        }
    }

    /// Records that the registry reports this incarnation of `sender` as ended.
    pub(crate) fn node_gone(&self, sender: NodeId, incarnation: Incarnation) {
        let mut inner = self.inner.lock();
        let inner = &mut *inner;
        let Some(receiver) = inner.by_sender.get(&sender) else {
            return;
        };
        let receiver = receiver.lock();
        if receiver.incarnation() > incarnation || inner.gone.contains(&sender) {
            return;
        }
        receiver.settlements().sender_gone();
        drop(receiver);
        inner.gone.push_back(sender);
        if inner.gone.len() > MAX_GONE
            && let Some(oldest) = inner.gone.pop_front()
        {
            inner.forget(oldest);
        }
    }

    /// Forgets `sender`, as if it had been evicted from the list of dead senders.
    #[cfg(test)]
    pub(crate) fn forget(&self, sender: NodeId) {
        self.inner.lock().forget(sender);
    }
}

impl Inner {
    /// If the sender comes back, it bounces its unconfirmed batches, so none of them may be written
    /// any more.
    fn forget(&mut self, sender: NodeId) {
        if let Some(forgotten) = self.by_sender.remove(&sender) {
            forgotten.lock().settlements().invalidate();
        }
    }
}

/// Receives the batches of one sender exactly once and in order, across any number of streams
/// (contract D1, D2). [`Settlements`] tracks their outcomes.
pub(crate) struct LinkReceiver {
    sequence: SequenceId,
    stream: LinkStreamId,
    /// The outcome of batches up to this one is unknown. Kept because a welcome can be lost.
    known_after: u64,
    last_seq: u64,
    settlements: Arc<Settlements>,
}

/// The result of receiving a frame.
#[derive(Debug, Default)]
pub(crate) struct FrameOutcome {
    /// Destinations whose outboxes are above their soft limits; may repeat.
    pub(crate) congested: Vec<Destination>,
}

impl LinkReceiver {
    /// Creates the state for an unknown sender. `settlements` must be unused.
    pub(crate) fn new(
        hello: &proto::Hello,
        sequence: SequenceId,
        stream: LinkStreamId,
        settlements: Arc<Settlements>,
    ) -> Self {
        Self {
            sequence,
            stream,
            known_after: hello.sent_through,
            last_seq: hello.sent_through,
            settlements,
        }
    }

    /// Switches to a new stream, which fences all earlier ones. Calls `settlements` if the stream
    /// starts a new sequence.
    ///
    /// # Errors
    ///
    /// If a later stream has already been opened.
    pub(crate) fn open(
        &mut self,
        hello: &proto::Hello,
        sequence: SequenceId,
        stream: LinkStreamId,
        settlements: impl FnOnce() -> Arc<Settlements>,
    ) -> Result<(), ReceiveError> {
        if stream <= self.stream {
            return Err(ReceiveError::Superseded);
        }
        if sequence == self.sequence {
            self.stream = stream;
            self.settlements.reopen(stream, hello.rejects_seen);
            return Ok(());
        }
        if sequence.process == self.sequence.process {
            // The sender has bounced the unconfirmed batches of the old sequence.
            self.settlements.invalidate();
        } else {
            self.settlements.sender_gone();
        }
        *self = Self::new(hello, sequence, stream, settlements());
        Ok(())
    }

    /// The outcome of batches up to this one is unknown.
    pub(crate) fn known_after(&self) -> u64 {
        self.known_after
    }

    /// The sequence number of the last batch processed.
    pub(crate) fn last_seq(&self) -> u64 {
        self.last_seq
    }

    /// The latest incarnation in which the sender opened a stream.
    pub(crate) fn incarnation(&self) -> Incarnation {
        self.stream.incarnation
    }

    /// The outcomes of the current sequence's batches.
    pub(crate) fn settlements(&self) -> &Arc<Settlements> {
        &self.settlements
    }

    /// Takes the outcomes not yet reported to `stream`, with the last sequence number processed.
    ///
    /// # Errors
    ///
    /// If a later stream has taken over.
    pub(crate) fn report(&self, stream: LinkStreamId) -> Result<(AckReport, u64), ReceiveError> {
        let report = self.settlements.report(stream)?;
        Ok((report, self.last_seq))
    }

    /// Delivers the batches of `frame` that are not duplicates.
    ///
    /// # Errors
    ///
    /// If a later stream has taken over, or the frame violates the protocol. The batches before the
    /// offending one have been processed.
    pub(crate) fn receive(
        &mut self,
        stream: LinkStreamId,
        frame: proto::Batch,
        mut deliver: impl FnMut(&Destination, Delivery) -> DeliveryOutcome,
    ) -> Result<FrameOutcome, ReceiveError> {
        if stream != self.stream {
            return Err(ReceiveError::Superseded);
        }
        let expected = self.last_seq + 1;
        if frame.first_seq > expected {
            let got = frame.first_seq;
            return Err(ReceiveError::Gap { expected, got });
        }
        self.settlements.confirm_rejects(frame.rejects_seen);
        let destinations = decode_destinations(&frame)?;
        let small = frame_bytes(&frame) / MAX_PINNED_FACTOR;
        let (mut result, now) = (FrameOutcome::default(), Timestamp::now());
        let end = frame.first_seq.saturating_add(frame.parcels.len() as u64);
        // Before delivery, because a writer may finish a batch at once.
        self.settlements
            .record_arrival(expected..=end.saturating_sub(1));
        for (seq, batch) in (frame.first_seq..).zip(frame.parcels) {
            if seq <= self.last_seq {
                continue;
            }
            let to = usize::try_from(batch.destination)
                .ok()
                .and_then(|index| destinations.get(index));
            let Some(to) = to else {
                self.settlements.discard_after(self.last_seq);
                return Err(ReceiveError::UnknownDestination);
            };
            let sink = Arc::clone(&self.settlements) as Arc<dyn ReceiptSink>;
            let receipt = Receipt::new(sink, seq);
            let outcome = deliver(to, delivery(batch, small, receipt, now));
            self.last_seq = seq;
            self.note(seq, to, outcome, &mut result);
        }
        Ok(result)
    }

    fn note(
        &self,
        seq: u64,
        to: &Destination,
        outcome: DeliveryOutcome,
        result: &mut FrameOutcome,
    ) {
        let reason = match outcome {
            DeliveryOutcome::Accepted => return,
            DeliveryOutcome::Congested => {
                if result.congested.last() != Some(to) {
                    result.congested.push(to.clone());
                }
                return;
            }
            DeliveryOutcome::Denied => proto::reject::Reason::Denied,
            DeliveryOutcome::Filtered => return self.settlements.reject_filtered(seq),
            DeliveryOutcome::NotHere => proto::reject::Reason::NotHere,
            DeliveryOutcome::Overloaded => proto::reject::Reason::Overloaded,
        };
        self.settlements.reject(seq, reason);
    }
}

fn decode_destinations(frame: &proto::Batch) -> Result<Vec<Destination>, ReceiveError> {
    frame
        .destinations
        .iter()
        .map(frame::decode_destination)
        .collect::<Option<_>>()
        .ok_or(ReceiveError::MalformedDestination)
}

fn frame_bytes(frame: &proto::Batch) -> usize {
    frame.parcels.iter().map(|batch| batch.stanzas.len()).sum()
}

fn delivery(batch: proto::Parcel, small: usize, receipt: Receipt, since: Timestamp) -> Delivery {
    let bytes = if batch.stanzas.len() < small {
        Bytes::copy_from_slice(&batch.stanzas)
    } else {
        batch.stanzas
    };
    Delivery {
        bytes,
        count: batch.count,
        origin: None,
        receipt: Some(receipt),
        since,
        is_direct_reply: false,
    }
}
