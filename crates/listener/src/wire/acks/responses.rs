//! Decides when the node acknowledges a client's stanzas. It does no I/O.

use std::collections::VecDeque;
use std::sync::Weak;
use std::sync::atomic::{Ordering, fence};
use std::time::Duration;

use tokio::time::Instant;

use crate::outbox::Sender;

/// Checkpoints have no event, so they are polled: at this interval at first, and less often as they age.
const POLL: Duration = Duration::from_millis(10);
/// The list is not searched for settled checkpoints below this length.
const SWEEP_FROM: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Responses {
    /// The stanza count of each open request, and a marker that lives until the stanzas since the previous one are
    /// delivered or bounced.
    checkpoints: VecDeque<(u32, Weak<Sender>)>,
    /// The length after the latest sweep.
    swept: usize,
    /// When the oldest checkpoint became the oldest.
    since: Option<Instant>,
    /// A count that waits for bounces, and the number of written stanzas at which they are out.
    waiting: Option<(u32, u64)>,
    acknowledged: u32,
}

impl Responses {
    /// The count that may be repeated at any time.
    pub(super) const fn acknowledged(&self) -> u32 {
        self.acknowledged
    }

    /// The count of the latest request.
    pub(super) fn requested(&self) -> u32 {
        let open = self.checkpoints.back().map(|it| it.0);
        open.or_else(|| self.waiting.map(|it| it.0))
            .unwrap_or(self.acknowledged)
    }

    /// Adds a request. The list stays within twice the number of unsettled markers, whose stanzas the outbox budgets
    /// bound.
    pub(super) fn request(&mut self, count: u32, marker: Weak<Sender>, now: Instant) {
        self.since.get_or_insert(now);
        self.checkpoints.push_back((count, marker));
        if self.checkpoints.len() < SWEEP_FROM.max(2 * self.swept) {
            return;
        }
        for (count, marker) in std::mem::take(&mut self.checkpoints) {
            match self.checkpoints.back_mut() {
                Some((previous, _)) if marker.strong_count() == 0 => *previous = count,
                _ => self.checkpoints.push_back((count, marker)),
            }
        }
        self.swept = self.checkpoints.len();
    }

    /// Forgets the open requests.
    pub(super) fn clear(&mut self) {
        *self = Self {
            acknowledged: self.acknowledged,
            ..Self::default()
        };
    }

    /// True if a response is due after `written` stanzas. `until_last_reply` counts the stanzas in the outbox up to its
    /// last bounce, which a response must not overtake.
    pub(super) fn advance(
        &mut self,
        written: u64,
        until_last_reply: impl Fn() -> u64,
        now: Instant,
    ) -> bool {
        let mut is_due = false;
        loop {
            if let Some((count, position)) = self.waiting {
                if written < position && until_last_reply() > 0 {
                    return is_due;
                }
                (self.acknowledged, self.waiting, is_due) = (count, None, true);
            }
            let mut settled = None;
            while let Some((count, _)) =
                self.checkpoints.pop_front_if(|it| it.1.strong_count() == 0)
            {
                settled = Some(count);
            }
            let Some(count) = settled else {
                return is_due;
            };
            // A bounce is queued before its marker is dropped.
            fence(Ordering::Acquire);
            self.waiting = Some((count, written + until_last_reply()));
            self.since = (!self.checkpoints.is_empty()).then_some(now);
        }
    }

    /// When to call [`Self::advance`] again if nothing else happens.
    pub(super) fn next_poll(&self, now: Instant) -> Option<Instant> {
        let since = self.since.filter(|_| self.waiting.is_none())?;
        Some(now + POLL.max((now - since) / 4))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_flood_of_requests_is_merged_and_none_overtakes_an_open_one() {
        let (mut responses, now) = (Responses::default(), Instant::now());
        let [first, second] = [(); 2].map(|()| Sender::server(Arc::default(), false));
        for count in 1..=10_000 {
            let marker = match count {
                1 => Arc::downgrade(&first),
                5000 => Arc::downgrade(&second),
                _ => Weak::new(),
            };
            responses.request(count, marker, now);
            assert!(responses.checkpoints.len() <= SWEEP_FROM);
        }
        assert!(!responses.advance(0, || 0, now));
        drop(first);
        assert!(responses.advance(0, || 0, now));
        assert_eq!(responses.acknowledged(), 4999);
        drop(second);
        assert!(!responses.advance(0, || 3, now), "a bounce is queued");
        assert!(!responses.advance(2, || 7, now));
        assert_eq!(responses.acknowledged(), 4999);
        assert!(
            responses.advance(3, || 6, now),
            "later bounces do not count"
        );
        assert_eq!(responses.acknowledged(), 10_000);
        assert_eq!(responses.next_poll(now), None);
    }
}
