//! In-band pings, for components (contract B6) and for the servers of uplinks (contract U7).
//!
//! A peer handles its stream in order, so a reply shows that it is alive and has handled all
//! stanzas before that ping. Owns the queue of outstanding pings; each user adds a policy with its
//! intervals and timeouts, and is a [`PingSource`] for its writer. Calls `wire`. Start at
//! [`PingScheduler`].

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

pub(crate) use crate::wire::PingSource;

/// The time between pings for a peer that ignores them.
pub(crate) const RARE_INTERVAL: Duration = Duration::from_secs(30);

/// The pings of one connection, and what the replies prove. It has no I/O and no clock.
///
/// A peer that has replied to none of `TRIES` pings ignores them. Above `MAX_PENDING` outstanding
/// pings, a new one replaces the newest.
#[derive(Debug, Default)]
pub(crate) struct PingScheduler<const TRIES: usize, const MAX_PENDING: usize> {
    pub(crate) last: Option<Ping>,
    /// The pings that no reply covers yet, oldest first.
    pub(crate) pending: VecDeque<Ping>,
    /// What the replies cover.
    pub(crate) confirmed: Position,
    pub(crate) replied_at: Option<Instant>,
    /// How long a reply has been missing. The policy adds to it, and each reply resets it.
    pub(crate) silence: Duration,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Ping {
    pub(crate) number: u64,
    pub(crate) position: Position,
    pub(crate) at: Instant,
}

/// An offset in a connection's output, or the distance between two.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) stanzas: u64,
    pub(crate) bytes: u64,
}

impl Position {
    pub(crate) const fn since(self, earlier: Self) -> Self {
        Self {
            stanzas: self.stanzas.saturating_sub(earlier.stanzas),
            bytes: self.bytes.saturating_sub(earlier.bytes),
        }
    }
}

impl<const TRIES: usize, const MAX_PENDING: usize> PingScheduler<TRIES, MAX_PENDING> {
    /// The number of pings so far, which is also the number of the next.
    pub(crate) fn sent(&self) -> u64 {
        self.last.map_or(0, |it| it.number + 1)
    }

    pub(crate) fn is_ignored(&self) -> bool {
        self.replied_at.is_none() && self.pending.len() >= TRIES
    }

    /// When the next ping is due. The first is due at once. `policy` chooses the time after the
    /// last one, or `None` for no ping, but a peer that ignores pings gets them only rarely.
    pub(crate) fn due_at(
        &self,
        now: Instant,
        policy: impl FnOnce(Ping) -> Option<Instant>,
    ) -> Option<Instant> {
        match self.last {
            None => Some(now),
            Some(last) if self.is_ignored() => policy(last).and(Some(last.at + RARE_INTERVAL)),
            Some(last) => policy(last),
        }
    }

    /// Records a ping that follows `position`, and returns its number.
    pub(crate) fn send(&mut self, position: Position, at: Instant) -> u64 {
        let number = self.sent();
        self.last = Some(Ping {
            number,
            position,
            at,
        });
        self.pending.truncate(MAX_PENDING - 1);
        self.pending.extend(self.last);
        number
    }

    /// Records a reply to the ping `number`, which also covers all earlier pings. Passes those
    /// to `skipped`, and returns how much is newly confirmed.
    pub(crate) fn receive(
        &mut self,
        number: Option<u64>,
        now: Instant,
        mut skipped: impl FnMut(Ping),
    ) -> Option<Position> {
        (self.replied_at, self.silence) = (Some(now), Duration::ZERO);
        let (number, before) = (number.filter(|it| *it < self.sent())?, self.confirmed);
        let mut progress = None;
        while let Some(ping) = self.pending.pop_front_if(|it| it.number <= number) {
            (self.confirmed, progress) = (ping.position, Some(ping.position.since(before)));
            if ping.number < number {
                skipped(ping);
            }
        }
        if self.pending.is_empty() {
            self.pending.shrink_to(8);
        }
        progress
    }

    /// The oldest outstanding ping. `None` if the peer has never replied, so silence proves
    /// nothing.
    pub(crate) fn awaited(&self) -> Option<&Ping> {
        self.pending.front().filter(|_| self.replied_at.is_some())
    }

    /// What the peer must handle before it can reply to the awaited ping.
    pub(crate) fn backlog(&self) -> Option<Position> {
        Some(self.awaited()?.position.since(self.confirmed))
    }

    pub(crate) fn is_overdue(&self, grace: Duration, now: Instant) -> bool {
        self.awaited().is_some_and(|it| now - it.at >= grace)
    }
}
