//! One pending queue, with an ordered lane for each sender.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use switchyard_listener::system::HashMap;
use switchyard_listener::{Outbox, Timestamp};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::chunks::Chunks;
use crate::peer::ConnectionRef;
use crate::router::batch::RouteBatch;
use crate::router::route::RouteSink;

/// The batches for one queue key. Senders are served round-robin, so that one with a large backlog
/// does not block the others.
pub(super) struct Queue {
    pub(super) since: Instant,
    lanes: HashMap<SenderKey, SenderLane>,
    /// The senders with queued batches, the next one first.
    turns: VecDeque<SenderKey>,
    pub(super) bytes: usize,
    pub(super) stanzas: u64,
    /// Connections that returned stanzas because they have ended. The table may still list them.
    pub(super) ended: Vec<ConnectionRef>,
    /// When the last of them did.
    pub(super) ended_at: Option<Instant>,
    /// The full sink that the worker last waited for.
    pub(super) blocked_on: Option<RouteSink>,
    /// The worker has had to put a batch back, so [`Self::blocked_on`] tells whether the receiver
    /// is full.
    pub(super) is_examined: bool,
    /// Wakes the worker.
    pub(super) wake: Arc<Notify>,
}

/// Identifies a sending connection by the address of its outbox, which its queued batches keep
/// alive. `None` for the router's own replies.
pub(super) type SenderKey = Option<usize>;

pub(super) fn sender_of(batch: &RouteBatch) -> SenderKey {
    key_of_outbox(&batch.sender()?.outbox)
}

pub(super) fn key_of_outbox(outbox: &Arc<Outbox>) -> SenderKey {
    Some(Arc::as_ptr(outbox) as usize)
}

impl Queue {
    pub(super) fn new() -> Self {
        Self {
            since: Instant::now(),
            lanes: HashMap::default(),
            turns: VecDeque::new(),
            bytes: 0,
            stanzas: 0,
            ended: Vec::new(),
            ended_at: None,
            blocked_on: None,
            is_examined: false,
            wake: Arc::default(),
        }
    }

    /// Adds a batch to its sender's lane with `put`.
    pub(super) fn add(&mut self, batch: RouteBatch, put: fn(&mut SenderLane, RouteBatch)) {
        let sender = sender_of(&batch);
        self.bytes += batch.len();
        self.stanzas += u64::from(batch.delivery.count);
        let lane = self.lanes.entry(sender).or_default();
        if lane.is_empty() {
            self.turns.push_back(sender);
        }
        lane.bytes += batch.len();
        put(lane, batch);
    }

    /// Pops a batch of the sender whose turn it is.
    pub(super) fn next(&mut self) -> Option<RouteBatch> {
        let turn = self.turns.pop_front()?;
        let sender = self.earlier_connection(turn).unwrap_or(turn);
        if sender != turn {
            self.turns.retain(|it| *it != sender);
            self.turns.push_back(turn);
        }
        let lane = self.lanes.get_mut(&sender)?;
        let next = lane.pop();
        lane.bytes -= next.as_ref().map_or(0, RouteBatch::len);
        match lane.is_empty() {
            true => drop(self.lanes.remove(&sender)),
            false => self.turns.push_back(sender),
        }
        if let Some(next) = &next {
            self.bytes -= next.len();
            self.stanzas -= u64::from(next.delivery.count);
        }
        next
    }

    /// If `sender` is an uplink's connection: the one to that server with the oldest batch. The
    /// server's users can outlast a connection, and their stanzas must stay in order (contract P2).
    fn earlier_connection(&self, sender: SenderKey) -> Option<SenderKey> {
        let (name, since) = self.lane(sender)?.uplink()?;
        let others = self.turns.iter().filter_map(|key| {
            let (other, since) = self.lane(*key)?.uplink()?;
            (other == name).then_some((*key, since))
        });
        let oldest = others.fold((sender, since), |oldest, other| {
            match oldest.1.earlier(other.1) == oldest.1 {
                true => oldest,
                false => other,
            }
        });
        Some(oldest.0)
    }

    /// Removes all batches of one sender.
    pub(super) fn take_lane(&mut self, sender: SenderKey) -> Vec<RouteBatch> {
        let Some(mut lane) = self.lanes.remove(&sender) else {
            return Vec::new();
        };
        self.turns.retain(|it| *it != sender);
        self.bytes -= lane.bytes;
        let batches: Vec<_> = std::iter::from_fn(|| lane.pop()).collect();
        self.stanzas -= batches
            .iter()
            .map(|it| u64::from(it.delivery.count))
            .sum::<u64>();
        self.wake.notify_one();
        batches
    }

    pub(super) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    /// When the oldest stanza arrived at this node.
    pub(super) fn oldest(&self) -> Option<Timestamp> {
        self.lanes
            .values()
            .filter_map(SenderLane::oldest)
            .reduce(Timestamp::earlier)
    }

    /// When the oldest of the router's own replies was created.
    pub(super) fn oldest_reply(&self) -> Option<Timestamp> {
        self.lanes.get(&None)?.oldest()
    }

    /// The bytes and the name of the connection that has the most queued.
    pub(super) fn largest_sender(&self) -> Option<(usize, String)> {
        // The order of the map depends on addresses, so it must not break a tie.
        let lanes = self.turns.iter().filter_map(|sender| self.lane(*sender));
        let lane = lanes.max_by_key(|lane| lane.bytes)?;
        Some((lane.bytes, lane.sender()?.to_owned()))
    }

    /// The number of senders with queued batches.
    pub(super) fn senders(&self) -> usize {
        self.turns.len()
    }

    pub(super) fn lane(&self, sender: SenderKey) -> Option<&SenderLane> {
        self.lanes.get(&sender)
    }
}

/// Consecutive small batches are merged into one of up to this size.
const MAX_MERGED_BYTES: usize = 16 * 1024;

/// One connection's batches in a queue, in the order in which they were sent.
#[derive(Debug, Default)]
pub(super) struct SenderLane {
    batches: VecDeque<RouteBatch>,
    /// The last batch, while more can be merged into it. Its bytes continue in `merged`.
    last: Option<RouteBatch>,
    merged: Chunks,
    /// The size of all batches. [`Queue`] maintains it.
    pub(super) bytes: usize,
}

/// The position of a batch among those of its connection. 0 for replies, which have no connection.
fn number_of(batch: &RouteBatch) -> u64 {
    batch
        .delivery
        .origin
        .as_ref()
        .map_or(0, |origin| origin.number)
}

/// Whether an uplink's session would take the merging of two of its batches for an outcome. A
/// server's sender has a closed outbox.
fn is_tracked_apart(first: &RouteBatch, second: &RouteBatch) -> bool {
    let senders = first.sender().zip(second.sender());
    senders.is_some_and(|(first, second)| {
        !std::ptr::eq(first, second) && first.outbox.close_reason().is_some()
    })
}

/// Copies the stanzas, because a slice keeps its whole read buffer alive and the budget counts only
/// the slice.
fn detach(mut batch: RouteBatch) -> RouteBatch {
    batch.delivery.bytes = Bytes::copy_from_slice(&batch.delivery.bytes);
    batch
}

impl SenderLane {
    /// Appends a new batch.
    pub(super) fn push(&mut self, batch: RouteBatch) {
        let length = batch.len();
        if let Some(last) = &mut self.last
            && last.len() + self.merged.len() + length <= MAX_MERGED_BYTES
            && last.envelope.from == batch.envelope.from
            && last.envelope.stream == batch.envelope.stream
            && !is_tracked_apart(last, &batch)
        {
            last.envelope.ticket = last.envelope.ticket.max(batch.envelope.ticket);
            last.envelope.needs_inspection |= batch.envelope.needs_inspection;
            self.merged.append(&batch.delivery.bytes);
            last.delivery.count += batch.delivery.count;
            return;
        }
        self.close();
        if length > MAX_MERGED_BYTES / 2 {
            self.with_room().push_back(detach(batch));
            return;
        }
        self.last = Some(detach(batch));
    }

    /// Inserts a returned batch ahead of those that were sent after it.
    pub(super) fn insert(&mut self, batch: RouteBatch) {
        self.insert_sorted(detach(batch));
    }

    fn insert_sorted(&mut self, batch: RouteBatch) {
        let number = number_of(&batch);
        if self
            .last
            .as_ref()
            .is_some_and(|last| number_of(last) < number)
        {
            self.close();
        }
        let at = match number {
            // Replies keep their order of arrival.
            0 => self.batches.len(),
            _ => self
                .batches
                .partition_point(|other| number_of(other) < number),
        };
        self.with_room().insert(at, batch);
    }

    /// Puts back the batch that [`Self::pop`] returned last.
    pub(super) fn put_back(&mut self, batch: RouteBatch) {
        match number_of(&batch) {
            0 => self.with_room().push_front(batch),
            _ => self.insert_sorted(batch),
        }
    }

    /// Removes the oldest batch.
    fn pop(&mut self) -> Option<RouteBatch> {
        if self.batches.is_empty() {
            self.close();
        }
        self.batches.pop_front()
    }

    /// When the first batch arrived at this node.
    pub(super) fn oldest(&self) -> Option<Timestamp> {
        Some(self.batches.front().or(self.last.as_ref())?.delivery.since)
    }

    /// The connection's name, as shown to operators.
    fn sender(&self) -> Option<&str> {
        self.batches
            .front()
            .or(self.last.as_ref())?
            .sender()?
            .meter
            .name()
    }

    /// The server and [`Self::oldest`], if the connection is an uplink's.
    fn uplink(&self) -> Option<(&str, Timestamp)> {
        let first = self.batches.front().or(self.last.as_ref())?;
        let sender = first.sender()?;
        // Only a server's sender has a meter apart from that of its outbox.
        if sender.is_outside || Arc::ptr_eq(&sender.meter, sender.outbox.meter()) {
            return None;
        }
        Some((sender.meter.name()?, first.delivery.since))
    }

    fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.last.is_none()
    }

    /// The batches, before one is added. Many lanes hold only one, and the default is room for four.
    fn with_room(&mut self) -> &mut VecDeque<RouteBatch> {
        if self.batches.is_empty() {
            self.batches.reserve_exact(1);
        }
        &mut self.batches
    }

    fn close(&mut self) {
        if let Some(mut last) = self.last.take() {
            last.delivery.bytes = self.merged.take_after(last.delivery.bytes);
            self.with_room().push_back(last);
        }
    }
}
