//! Decides when to request a stanza acknowledgement, when the peer's is overdue, and when to send
//! one. It does no I/O.

use std::collections::VecDeque;
use std::sync::Weak;
use std::sync::atomic::{Ordering, fence};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::outbox::Sender;

/// A request does not wait for [`AckPolicy::interval`] after this many bytes, so that the window
/// does not limit the rate.
const EARLY_BYTES: u64 = 256 * 1024;

/// How a protocol acknowledges stanzas.
pub(crate) struct AckPolicy {
    /// The request that follows the first `n` stanzas, modulo 2³². It does not count as a stanza.
    pub(crate) request: Box<dyn Fn(u32) -> Bytes + Send + Sync>,
    /// The writer pauses at this many unacknowledged bytes.
    pub(crate) window: usize,
    /// The minimum time between requests.
    pub(crate) interval: Duration,
    /// Repeats a request that brought no progress after this time.
    pub(crate) retry: Option<Duration>,
    /// The writer fails if requests bring no progress for this long.
    pub(crate) timeout: Option<Duration>,
}

#[derive(Debug, Default)]
pub(super) struct AckRequests {
    /// Stanzas that the peer has acknowledged.
    acknowledged: u64,
    last: Option<SentRequest>,
    /// When the first request since the latest progress was sent.
    waiting_since: Option<Instant>,
    /// The output that precedes that request, and the output that has reached the peer.
    awaited_bytes: u64,
    delivered_bytes: u64,
}

#[derive(Debug)]
struct SentRequest {
    at: Instant,
    /// The positions when it was sent.
    bytes: u64,
    written: u64,
    acknowledged: u64,
    has_response: bool,
}

impl AckRequests {
    pub(super) const fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Takes the peer's count `h`, modulo 2³². False if it is below an earlier count or above
    /// `limit`.
    pub(super) fn acknowledge(&mut self, h: u32, limit: u64) -> bool {
        if let Some(last) = &mut self.last {
            last.has_response = true;
        }
        let more = h.wrapping_sub(self.acknowledged as u32);
        let is_valid = more <= u32::MAX / 2 && self.acknowledged + u64::from(more) <= limit;
        if is_valid && more > 0 {
            self.acknowledged += u64::from(more);
            self.waiting_since = None;
        }
        is_valid
    }

    /// When the next request is due, after `written` stanzas and `bytes` bytes.
    pub(super) fn due(
        &self,
        policy: &AckPolicy,
        (written, bytes): (u64, u64),
        now: Instant,
    ) -> Option<Instant> {
        if written <= self.acknowledged {
            return None;
        }
        let Some(last) = &self.last else {
            return Some(now);
        };
        let has_progress = written > last.written || self.acknowledged > last.acknowledged;
        if !last.has_response || !has_progress {
            policy.retry.map(|retry| last.at + retry)
        } else if bytes - last.bytes >= EARLY_BYTES {
            Some(now)
        } else {
            Some(last.at + policy.interval)
        }
    }

    pub(super) fn sent(&mut self, (written, bytes): (u64, u64), now: Instant) {
        if self.waiting_since.is_none() {
            (self.waiting_since, self.awaited_bytes) = (Some(now), bytes);
        }
        self.last = Some(SentRequest {
            at: now,
            bytes,
            written,
            acknowledged: self.acknowledged,
            has_response: false,
        });
    }

    /// When the peer times out, unless it makes progress.
    pub(super) fn deadline(&self, policy: &AckPolicy) -> Option<Instant> {
        self.waiting_since?.checked_add(policy.timeout?)
    }

    /// The peer has the first `bytes` of the output. It cannot respond while the request is on its
    /// way.
    pub(super) fn note_delivered(&mut self, bytes: u64, now: Instant) {
        let before = std::mem::replace(&mut self.delivered_bytes, bytes);
        if before < bytes && bytes < self.awaited_bytes {
            self.restart_timeout(now);
        }
    }

    /// Restarts the timeout, because this node may have missed a response.
    pub(super) fn restart_timeout(&mut self, now: Instant) {
        self.waiting_since = self.waiting_since.map(|_| now);
    }
}

/// Checkpoints have no event, so they are polled: at this interval at first, and less often as they
/// age.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The list is not searched for settled checkpoints below this length.
const SWEEP_MIN_LEN: usize = 32;

/// The client's stanza count at a request, and the origin number that later stanzas start at.
pub(super) type EpochEnd = (u32, u64);

#[derive(Debug, Default)]
pub(super) struct AckResponses {
    /// The position of each open request, and a marker that lives until the stanzas since the
    /// previous one are delivered or bounced.
    checkpoints: VecDeque<(EpochEnd, Weak<Sender>)>,
    /// The length after the latest sweep.
    swept: usize,
    /// When the oldest checkpoint became the oldest.
    since: Option<Instant>,
    /// A count that waits for bounces, and the number of written stanzas at which they are out.
    waiting: Option<(EpochEnd, u64)>,
    acknowledged: u32,
}

impl AckResponses {
    /// The count that may be repeated at any time.
    pub(super) const fn acknowledged(&self) -> u32 {
        self.acknowledged
    }

    /// The count of the latest request.
    pub(super) fn requested(&self) -> u32 {
        let open = self.checkpoints.back().map(|it| it.0);
        open.or_else(|| self.waiting.map(|it| it.0))
            .map_or(self.acknowledged, |(count, _)| count)
    }

    /// Adds a request. The list stays within twice the number of unsettled markers, whose stanzas
    /// the outbox budgets bound.
    pub(super) fn request(&mut self, count: EpochEnd, marker: Weak<Sender>, now: Instant) {
        self.since.get_or_insert(now);
        self.checkpoints.push_back((count, marker));
        if self.checkpoints.len() < SWEEP_MIN_LEN.max(2 * self.swept) {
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

    /// True if a response is due after `written` stanzas. `until_last_reply` counts the stanzas in
    /// the outbox up to its last bounce, which a response must not overtake. `commit` gets the
    /// origin number of each response, and can forbid it.
    pub(super) fn advance(
        &mut self,
        written: u64,
        until_last_reply: impl Fn() -> u64,
        commit: impl Fn(u64) -> bool,
        now: Instant,
    ) -> bool {
        let mut is_due = false;
        loop {
            if let Some(((count, number), position)) = self.waiting {
                if written < position && until_last_reply() > 0 || !commit(number) {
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
        Some(now + POLL_INTERVAL.max((now - since) / 4))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const INTERVAL: Duration = Duration::from_millis(20);

    fn policy(retry: Option<Duration>) -> AckPolicy {
        AckPolicy {
            request: Box::new(|_| Bytes::new()),
            window: 0,
            interval: INTERVAL,
            retry,
            timeout: Some(INTERVAL * 100),
        }
    }

    #[test]
    fn contract_f8_a_request_needs_a_response_and_progress_or_a_retry() {
        let (mut requests, now) = (AckRequests::default(), Instant::now());
        let (once, retrying) = (policy(None), policy(Some(INTERVAL * 10)));
        assert_eq!(requests.due(&once, (0, 0), now), None);
        assert_eq!(requests.due(&once, (9, 90), now), Some(now));
        requests.sent((9, 90), now);
        assert_eq!(requests.due(&once, (10, 100), now), None);
        assert!(requests.acknowledge(0, 9));
        assert_eq!(requests.due(&once, (9, 90), now), None);
        assert_eq!(
            requests.due(&retrying, (9, 90), now),
            Some(now + INTERVAL * 10)
        );
        assert_eq!(requests.deadline(&once), Some(now + INTERVAL * 100));
        assert!(requests.acknowledge(2, 9));
        assert_eq!(requests.deadline(&once), None);
        assert_eq!(requests.due(&once, (9, 90), now), Some(now + INTERVAL));
        assert_eq!(requests.due(&once, (99, 90 + EARLY_BYTES), now), Some(now));
        assert!(!requests.acknowledge(1, 9) && !requests.acknowledge(10, 9));
        assert_eq!(requests.acknowledged(), 2);
    }

    #[test]
    fn contract_f8_the_count_wraps_around() {
        let mut requests = AckRequests::default();
        for h in [u32::MAX / 2, u32::MAX - 1, 1] {
            assert!(requests.acknowledge(h, u64::MAX));
        }
        assert_eq!(requests.acknowledged(), (1 << 32) + 1);
    }

    #[test]
    fn a_flood_of_requests_is_merged_and_none_overtakes_an_open_one() {
        let (mut responses, now) = (AckResponses::default(), Instant::now());
        let [first, second] = [(); 2].map(|()| Sender::server(Arc::default(), false));
        for count in 1..=10_000 {
            let marker = match count {
                1 => Arc::downgrade(&first),
                5000 => Arc::downgrade(&second),
                _ => Weak::new(),
            };
            responses.request((count, count.into()), marker, now);
            assert!(responses.checkpoints.len() <= SWEEP_MIN_LEN);
        }
        assert!(!responses.advance(0, || 0, |_| true, now));
        drop(first);
        let commit = |number| number != 4999;
        assert!(!responses.advance(0, || 0, commit, now));
        assert_eq!(responses.acknowledged(), 0);
        assert!(responses.advance(0, || 0, |_| true, now));
        assert_eq!(responses.acknowledged(), 4999);
        drop(second);
        assert!(
            !responses.advance(0, || 3, |_| true, now),
            "a bounce is queued"
        );
        assert!(!responses.advance(2, || 7, |_| true, now));
        assert_eq!(responses.acknowledged(), 4999);
        assert!(
            responses.advance(3, || 6, |_| true, now),
            "later bounces do not count"
        );
        assert_eq!(responses.acknowledged(), 10_000);
        assert_eq!(responses.next_poll(now), None);
    }
}
