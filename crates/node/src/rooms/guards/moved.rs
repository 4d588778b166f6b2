//! The joins that have left a resumable stream. It may have missed their `unavailable`, and then needs
//! another when it resumes (contract J2). No I/O.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::rooms::join::Join;

/// A stream that resumes this soon after a move may have missed its `unavailable`.
const RESUMPTION_WINDOW: Duration = Duration::from_secs(10);
/// How long a stream that was away can return for its share (contract C3).
const LATE_RESUMPTION_WINDOW: Duration = Duration::from_secs(3600);
/// How many are kept for that long. The oldest give way.
const MAX_MOVED: usize = 16 * 1024;

/// Those of one domain, oldest first.
#[derive(Default)]
pub(crate) struct MovedJoins(VecDeque<MovedJoin>);

struct MovedJoin {
    /// As it was on that stream.
    join: Join,
    at: Instant,
    window: Duration,
}

impl MovedJoins {
    /// Keeps `join`, and for longer if its stream `may_be_away`.
    pub(crate) fn add(&mut self, join: Join, may_be_away: bool, now: Instant) {
        let window = if may_be_away {
            LATE_RESUMPTION_WINDOW
        } else {
            RESUMPTION_WINDOW
        };
        if may_be_away && self.0.len() >= MAX_MOVED {
            self.0.pop_front();
        }
        self.0.push_back(MovedJoin {
            join,
            at: now,
            window,
        });
    }

    /// Gives the [long window](LATE_RESUMPTION_WINDOW) to those whose stream `may_be_away`. Its loss is
    /// noticed late, and may have preceded the move.
    pub(crate) fn prolong(&mut self, may_be_away: impl Fn(&Join) -> bool, now: Instant) {
        let mut has_prolonged = false;
        for moved in self.0.iter_mut().filter(|moved| may_be_away(&moved.join)) {
            (moved.window, has_prolonged) = (LATE_RESUMPTION_WINDOW, true);
        }
        self.0.retain(|moved| now < moved.until());
        if has_prolonged {
            self.0.drain(..self.0.len().saturating_sub(MAX_MOVED));
        }
    }

    /// Keeps those that have not expired, and that `keep` accepts.
    pub(crate) fn retain(&mut self, now: Instant, mut keep: impl FnMut(&mut Join) -> bool) {
        self.0
            .retain_mut(|moved| now < moved.until() && keep(&mut moved.join));
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        while self.0.pop_front_if(|moved| moved.until() <= now).is_some() {}
    }

    /// `None` if there are none.
    pub(crate) fn next_expiry(&self) -> Option<Instant> {
        self.0.front().map(MovedJoin::until)
    }
}

impl MovedJoin {
    fn until(&self) -> Instant {
        self.at + self.window
    }
}
