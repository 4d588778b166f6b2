//! A command's lease on the local clock. It counts from when the node sent it, so that network
//! delay and suspended time do not extend it.

use std::time::Duration;

use tokio::time::Instant;

use crate::timers::{COMMAND_LEASE, NODE_SILENCE};

/// The two clocks may differ in speed by one part in this many.
const DRIFT: u32 = 1000;

/// The node's permission to run the command. The supervisor enforces it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::connector) enum CommandLease {
    Unlimited,
    /// Another copy may start at this time.
    Until(Instant),
}

impl CommandLease {
    /// The lease that is in force once this one has followed `previous`.
    ///
    /// A node that has just thawed can promise less than the last one has, which stays valid. Only the
    /// extra time for a move is given up.
    pub(super) fn following(self, previous: Option<Self>, now: Instant) -> Self {
        match (self, previous) {
            (Self::Until(end), Some(Self::Until(promised))) => {
                Self::Until(end.max(promised.min(now + COMMAND_LEASE)))
            }
            _ => self,
        }
    }

    /// The lease after a suspend, during which the node's clock ran and this machine's did not.
    pub(in crate::connector) fn after_suspend(self, suspended: Duration) -> Self {
        match self {
            Self::Unlimited => self,
            Self::Until(end) => Self::Until(earlier(end, suspended)),
        }
    }
}

/// Relates the timestamps of one connection to this machine's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NodeClock {
    /// No timestamp has arrived, so the first will count from its arrival.
    Unset { last_input: Instant },
    /// The latest timestamp of the node, and its time on this machine's clock.
    Set { at: Duration, sent: Instant },
    /// The first timestamp may have waited for any time. Only a new connection gives a lease.
    Unknown,
}

impl NodeClock {
    pub(super) fn note_input(&mut self, now: Instant) {
        if let Self::Unset { last_input } = *self {
            *self = match now < last_input + NODE_SILENCE {
                true => Self::Unset { last_input: now },
                false => Self::Unknown,
            };
        }
    }

    pub(super) fn suspended(&mut self, suspended: Duration) {
        match self {
            Self::Set { sent, .. } => *sent = earlier(*sent, suspended),
            Self::Unset { .. } | Self::Unknown => *self = Self::Unknown,
        }
    }

    /// Estimates when an element with the timestamp `at`, received `now`, was sent. The estimate is
    /// late by the smallest delay so far.
    pub(super) fn sent(&mut self, at: Duration, now: Instant) -> Option<Instant> {
        let predicted = match *self {
            Self::Unknown => return None,
            Self::Unset { .. } => None,
            // A copy on the second connection has overtaken it.
            Self::Set { at: latest, sent } if at < latest => {
                let age = latest - at;
                return Some(earlier(sent, age.saturating_add(age / DRIFT)));
            }
            Self::Set { at: previous, sent } => {
                let elapsed = at.saturating_sub(previous);
                sent.checked_add(elapsed.saturating_add(elapsed / DRIFT))
            }
        };
        let sent = predicted.map_or(now, |it| it.min(now));
        *self = Self::Set { at, sent };
        Some(sent)
    }
}

/// On Unix, an instant can precede the boot.
fn earlier(instant: Instant, by: Duration) -> Instant {
    instant.checked_sub(by).unwrap_or(instant)
}
