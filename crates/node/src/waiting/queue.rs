use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use switchyard_listener::{Delivery, Timestamp};
use tokio::time::Instant;

use super::awaited::Instance;
use super::lane::Lane;

/// What waits for one domain. Its senders take turns, so that one who has much waiting holds up no other.
#[derive(Debug)]
pub(super) struct Queue {
    pub(super) since: Instant,
    lanes: HashMap<SenderKey, Lane>,
    /// Those that have something, the next one first.
    turns: VecDeque<SenderKey>,
    pub(super) bytes: usize,
    pub(super) stanzas: u64,
    /// Those that have refused stanzas for good, though the component table may still have them.
    pub(super) refusals: Vec<Instance>,
    /// See [`super::WaitingRoom::progress`].
    pub(super) progress: u64,
}

/// Which connection has sent something: its address, which it keeps for as long as anything of it
/// waits. None: replies, which are of no connection.
pub(super) type SenderKey = Option<usize>;

pub(super) fn sender_of(delivery: &Delivery) -> SenderKey {
    let origin = delivery.origin.as_ref()?;
    Some(Arc::as_ptr(&origin.sender) as usize)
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
            refusals: Vec::new(),
            progress: 0,
        }
    }

    /// Puts a delivery into the lane of its sender by `put`.
    pub(super) fn add(&mut self, delivery: Delivery, put: fn(&mut Lane, Delivery)) {
        let sender = sender_of(&delivery);
        self.bytes += delivery.bytes.len();
        self.stanzas += u64::from(delivery.count);
        let lane = self.lanes.entry(sender).or_default();
        if lane.is_empty() {
            self.turns.push_back(sender);
        }
        lane.bytes += delivery.bytes.len();
        put(lane, delivery);
    }

    /// Takes out what is next.
    pub(super) fn next(&mut self) -> Option<Delivery> {
        let sender = self.turns.pop_front()?;
        let lane = self.lanes.get_mut(&sender)?;
        let next = lane.pop();
        lane.bytes -= next.as_ref().map_or(0, |next| next.bytes.len());
        match lane.is_empty() {
            true => drop(self.lanes.remove(&sender)),
            false => self.turns.push_back(sender),
        }
        if let Some(next) = &next {
            self.bytes -= next.bytes.len();
            self.stanzas -= u64::from(next.count);
        }
        next
    }

    pub(super) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    /// When the oldest stanza in it came to this node.
    pub(super) fn oldest(&self) -> Option<Timestamp> {
        self.lanes
            .values()
            .filter_map(Lane::oldest)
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

    /// Nothing is left but replies.
    pub(super) fn has_replies_alone(&self) -> bool {
        self.turns.iter().all(Option::is_none)
    }
}
