//! A connector's own estimate of its component's [`Workload`], for the next node. The node that has
//! sent a burst may die before the component has handled it. It has no I/O and no clock.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::ids::PingReply;
use super::workload::Workload;

/// Stanzas that arrive within this time count as one burst.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// Above this number of open pings, a new one replaces the newest.
const MAX_PENDING: usize = 1024;

pub(crate) struct BacklogTracker {
    workload: Workload,
    pending: VecDeque<OpenPing>,
    /// The stanzas for the component so far, other than pings.
    sent: u64,
    confirmed: u64,
    /// The time of the last sample, and `sent` at that time.
    sampled: (Instant, u64),
    fed_at: Instant,
    wrote_at: Instant,
    replied_at: Option<Instant>,
}

struct OpenPing {
    number: u64,
    /// The stanzas that precede it.
    position: u64,
    at: Instant,
}

impl BacklogTracker {
    pub(crate) const fn new(now: Instant) -> Self {
        Self {
            workload: Workload::new(now),
            pending: VecDeque::new(),
            sent: 0,
            confirmed: 0,
            sampled: (now, 0),
            fed_at: now,
            wrote_at: now,
            replied_at: None,
        }
    }

    /// A node has sent a stanza, which may be a `ping`.
    pub(crate) fn note_sent(&mut self, ping: Option<PingReply>, now: Instant) {
        if now != self.fed_at && now - self.sampled.0 >= SAMPLE_INTERVAL {
            self.sample(now);
        }
        self.fed_at = now;
        let Some(ping) = ping else {
            self.sent += 1;
            return;
        };
        self.pending.truncate(MAX_PENDING - 1);
        self.pending.push_back(OpenPing {
            number: ping.number,
            position: self.sent,
            at: now,
        });
    }

    /// The component has written a stanza, which may be a `reply`.
    pub(crate) fn note_written(&mut self, reply: Option<PingReply>, now: Instant) {
        self.wrote_at = now;
        let Some(reply) = reply else {
            return self.workload.note_written(1);
        };
        let is_new_read = self.pending.front().map(|ping| ping.at) > self.replied_at.replace(now);
        if let Some(index) = self
            .pending
            .iter()
            .position(|ping| ping.number == reply.number)
        {
            let before = std::mem::replace(&mut self.confirmed, self.pending[index].position);
            self.pending.drain(..=index);
            (self.workload).note_confirmed(self.confirmed - before, is_new_read, now);
            self.sample(now);
        }
    }

    /// The stanzas for which the component needs extra time. `None` if it has never replied.
    pub(crate) fn backlog(&mut self, now: Instant) -> Option<u32> {
        self.replied_at?;
        self.sample(now);
        let before_ping = self
            .pending
            .front()
            .map_or(0, |ping| ping.position - self.confirmed);
        Some(u32::try_from(self.workload.excess(before_ping)).unwrap_or(u32::MAX))
    }

    pub(crate) fn has_open_ping(&self) -> bool {
        !self.pending.is_empty()
    }

    /// For how long the component has been silent over a ping, if it has stanzas to handle.
    pub(crate) fn stall(&self, now: Instant) -> Duration {
        let oldest = self.pending.front().filter(|_| self.sent > self.confirmed);
        oldest.map_or(Duration::ZERO, |ping| now - ping.at.max(self.wrote_at))
    }

    fn sample(&mut self, now: Instant) {
        let (_, before) = std::mem::replace(&mut self.sampled, (now, self.sent));
        let asked_at = self.pending.front().map_or(now, |ping| ping.at);
        let quiet = self
            .fed_at
            .saturating_duration_since(asked_at.max(self.wrote_at));
        (self.workload).note_sent(self.sent - self.confirmed, self.sent - before, quiet);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_b6_a_burst_is_a_backlog_and_steady_traffic_is_none() {
        let ping = |number| {
            Some(PingReply {
                signature: 0,
                number,
            })
        };
        let mut now = Instant::now();
        let mut tracker = BacklogTracker::new(now);
        // The component keeps up with 50 stanzas a second, and then freezes.
        for number in 0..200 {
            now += Duration::from_millis(100);
            (0..5).for_each(|_| tracker.note_sent(None, now));
            tracker.note_sent(ping(number), now);
            if number < 100 {
                tracker.note_written(ping(number), now);
            }
        }
        assert_eq!(tracker.backlog(now), Some(0));
        (0..1000).for_each(|_| tracker.note_sent(None, now));
        assert!(tracker.backlog(now) > Some(800));
    }
}
