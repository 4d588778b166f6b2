use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use switchyard_listener::{Sender, Timestamp};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::peer::ConnectionRef;
use crate::router::batch::RouteBatch;
use crate::router::route::Sink;

/// What waits for one domain. Its senders take turns, so that one who has much waiting holds up no other.
pub(super) struct Queue {
    pub(super) since: Instant,
    lanes: HashMap<SenderKey, SenderLane>,
    /// Those that have something, the next one first.
    turns: VecDeque<SenderKey>,
    pub(super) bytes: usize,
    pub(super) stanzas: u64,
    /// Those that have refused stanzas for good, though the component table may still have them.
    pub(super) ended: Vec<ConnectionRef>,
    /// When the last of them did.
    pub(super) ended_at: Option<Instant>,
    /// The full sink that the worker last waited for.
    pub(super) blocked_on: Option<Sink>,
    /// The worker has had to put a batch back, so [`Self::blocked_on`] tells whether the receiver is full.
    pub(super) is_examined: bool,
    /// Wakes the worker.
    pub(super) wake: Arc<Notify>,
}

/// Which connection has sent something: the address of its outbox, which it keeps for as long as anything of it
/// waits. None: replies, which are of no connection.
pub(super) type SenderKey = Option<usize>;

pub(super) fn sender_of(batch: &RouteBatch) -> SenderKey {
    key_of(batch.sender()?)
}

pub(super) fn key_of(sender: &Sender) -> SenderKey {
    Some(Arc::as_ptr(&sender.outbox) as usize)
}

impl Queue {
    /// An empty one, which begins now.
    pub(super) fn new() -> Self {
        Self {
            since: Instant::now(),
            lanes: HashMap::new(),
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

    /// Puts a batch into the lane of its sender by `put`.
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

    /// Takes out what is next.
    pub(super) fn next(&mut self) -> Option<RouteBatch> {
        let sender = self.turns.pop_front()?;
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

    /// Takes out everything of one sender.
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

    /// When the oldest stanza in it came to this node.
    pub(super) fn oldest(&self) -> Option<Timestamp> {
        self.lanes
            .values()
            .filter_map(SenderLane::oldest)
            .reduce(Timestamp::earlier)
    }

    /// The most bytes that one connection has in it, and its name.
    pub(super) fn largest_sender(&self) -> Option<(usize, String)> {
        let lane = self.lanes.values().max_by_key(|lane| lane.bytes)?;
        Some((lane.bytes, lane.sender()?.to_owned()))
    }

    /// How many take turns.
    pub(super) fn senders(&self) -> usize {
        self.turns.len()
    }

    pub(super) fn lane(&self, sender: SenderKey) -> Option<&SenderLane> {
        self.lanes.get(&sender)
    }
}

/// Small runs are put together up to so many bytes, and go on as one.
const MAX_MERGED_BYTES: usize = 16 * 1024;

/// What one connection has waiting for one domain, in the order in which it was sent.
#[derive(Debug, Default)]
pub(super) struct SenderLane {
    batches: VecDeque<RouteBatch>,
    /// The last run, as long as more can be appended. Its bytes are in `open`.
    last: Option<RouteBatch>,
    open: Vec<u8>,
    /// Of all its runs, as its queue counts them.
    bytes: usize,
}

/// By which of its connection's runs a batch begins; replies, which are of no connection, have none.
fn number(batch: &RouteBatch) -> u64 {
    batch
        .delivery
        .origin
        .as_ref()
        .map_or(0, |origin| origin.number)
}

/// Copies the stanzas, because a slice keeps its whole read buffer alive and the budget counts only the slice.
fn detach(mut batch: RouteBatch) -> RouteBatch {
    batch.delivery.bytes = Bytes::copy_from_slice(&batch.delivery.bytes);
    batch
}

impl SenderLane {
    /// Appends what was sent after all the others.
    pub(super) fn push(&mut self, mut batch: RouteBatch) {
        let length = batch.len();
        let fits = self.open.len() + length <= MAX_MERGED_BYTES;
        if let Some(last) = self
            .last
            .as_mut()
            .filter(|last| fits && last.envelope.from == batch.envelope.from)
        {
            last.envelope.ticket = last.envelope.ticket.max(batch.envelope.ticket);
            last.envelope.needs_inspection |= batch.envelope.needs_inspection;
            // Grows to the allocator's next size class. Doubling would leave a third unused.
            if self.open.capacity() - self.open.len() < length {
                let capacity = mimalloc::good_size(self.open.len() + length);
                self.open.reserve_exact(capacity - self.open.len());
            }
            self.open.extend_from_slice(&batch.delivery.bytes);
            last.delivery.count += batch.delivery.count;
            return;
        }
        self.close();
        if length > MAX_MERGED_BYTES / 2 {
            self.batches.push_back(detach(batch));
            return;
        }
        self.open.extend_from_slice(&batch.delivery.bytes);
        batch.delivery.bytes = Bytes::new();
        self.last = Some(batch);
    }

    /// Puts in what has come back, before everything that was sent after it.
    pub(super) fn insert(&mut self, batch: RouteBatch) {
        self.insert_sorted(detach(batch));
    }

    fn insert_sorted(&mut self, batch: RouteBatch) {
        let number = number(&batch);
        if self.last.as_ref().is_some_and(|last| number(last) < number) {
            self.close();
        }
        let at = match number {
            // In the order in which they come.
            0 => self.batches.len(),
            _ => self.batches.partition_point(|other| number(other) < number),
        };
        self.batches.insert(at, batch);
    }

    /// Puts back what [`Self::pop`] gave last.
    pub(super) fn put_back(&mut self, batch: RouteBatch) {
        match number(&batch) {
            0 => self.batches.push_front(batch),
            _ => self.insert_sorted(batch),
        }
    }

    /// Takes out what was sent first.
    fn pop(&mut self) -> Option<RouteBatch> {
        if self.batches.is_empty() {
            self.close();
        }
        self.batches.pop_front()
    }

    /// When that came to this node which was sent first.
    pub(super) fn oldest(&self) -> Option<Timestamp> {
        Some(self.batches.front().or(self.last.as_ref())?.delivery.since)
    }

    /// What operators call its connection.
    fn sender(&self) -> Option<&str> {
        self.batches
            .front()
            .or(self.last.as_ref())?
            .sender()?
            .meter
            .name()
    }

    fn is_empty(&self) -> bool {
        self.batches.is_empty() && self.last.is_none()
    }

    fn close(&mut self) {
        if let Some(mut last) = self.last.take() {
            last.delivery.bytes = std::mem::take(&mut self.open).into_boxed_slice().into();
            self.batches.push_back(last);
        }
    }
}
