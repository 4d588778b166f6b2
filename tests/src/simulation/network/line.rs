//! A bandwidth limit in one direction of a machine, and the router's queue in front of it.
//!
//! The queue is first in, first out, and drops nothing. Instead, the connections that send in bulk
//! share it equally and keep it full, as TCP's congestion control does on average.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::packet::MSS;
use super::wire::SocketId;

/// The Ethernet, IP and TCP headers of a packet.
const HEADERS: usize = 66;

/// Which traffic of a machine passes a slow line. Each direction has its own queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Way {
    /// What it receives.
    In,
    /// What it sends.
    Out,
    /// Both.
    Both,
}

/// A bandwidth limit that all connections of a machine to other machines share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SlowLine {
    /// The limited directions.
    pub way: Way,
    /// The rate, including packet headers.
    pub kbit_per_second: u32,
    /// How long each packet waits in the router while a transfer fills the line.
    pub queue: Duration,
}

impl SlowLine {
    /// A line with a queue of 400 ms.
    #[must_use]
    pub const fn new(way: Way, kbit_per_second: u32) -> Self {
        Self {
            way,
            kbit_per_second,
            queue: Duration::from_millis(400),
        }
    }

    /// The same line with another queue.
    #[must_use]
    pub const fn with_queue(self, queue: Duration) -> Self {
        Self { queue, ..self }
    }

    fn bytes_per_second(self) -> f64 {
        f64::from(self.kbit_per_second.max(1)) * 125.0
    }
}

#[derive(Debug, Default)]
pub(super) struct Line {
    pub(super) limit: Option<SlowLine>,
    /// When the last queued packet leaves.
    busy_until: Duration,
    /// When each full segment leaves, and its sender.
    bulk: VecDeque<(Duration, SocketId)>,
}

impl Line {
    /// After the limit has ended, packets still do not overtake the queue.
    pub(super) fn is_in_use(&self, now: Duration) -> bool {
        self.limit.is_some() || self.busy_until >= now
    }

    /// Queues a packet, and returns when it has passed.
    pub(super) fn pass(&mut self, sender: SocketId, payload: usize, now: Duration) -> Duration {
        self.busy_until = self.busy_until.max(now);
        if let Some(limit) = self.limit {
            let seconds = (payload + HEADERS) as f64 / limit.bytes_per_second();
            self.busy_until += Duration::from_secs_f64(seconds);
            self.bulk.retain(|(leaves, _)| *leaves > now);
            if payload >= MSS {
                self.bulk.push_back((self.busy_until, sender));
            }
        }
        self.busy_until
    }

    /// The longest wait that a sender expects.
    pub(super) fn delay(&self, now: Duration) -> Duration {
        let queue = self.limit.map_or(Duration::ZERO, |limit| limit.queue);
        queue.max(self.busy_until.saturating_sub(now))
    }

    /// How much `sender` may have in flight, on a path with this round trip when idle.
    pub(super) fn window(&self, sender: SocketId, round_trip: Duration) -> Option<u64> {
        let limit = self.limit?;
        let senders = BTreeSet::from_iter(self.bulk.iter().map(|(_, it)| *it).chain([sender]));
        let bytes = (limit.queue + round_trip).as_secs_f64() * limit.bytes_per_second();
        let segments = bytes as usize / senders.len() / (MSS + HEADERS);
        Some((segments.max(2) * MSS) as u64)
    }
}
