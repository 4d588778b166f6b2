//! Decides when to request a stanza acknowledgement, and when the peer has failed to give one. It does no I/O.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

/// A request does not wait for [`AckPolicy::interval`] after this many bytes, so that the window does not limit the rate.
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
pub(super) struct Requests {
    /// Stanzas that the peer has acknowledged.
    acknowledged: u64,
    last: Option<Request>,
    /// When the first request since the latest progress was sent.
    waiting_since: Option<Instant>,
}

#[derive(Debug)]
struct Request {
    at: Instant,
    /// The positions when it was sent.
    bytes: u64,
    written: u64,
    acknowledged: u64,
    has_response: bool,
}

impl Requests {
    pub(super) const fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Takes the peer's count `h`, modulo 2³². False if it is below an earlier count or above `limit`.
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
        let has_news = written > last.written || self.acknowledged > last.acknowledged;
        if !last.has_response || !has_news {
            policy.retry.map(|retry| last.at + retry)
        } else if bytes - last.bytes >= EARLY_BYTES {
            Some(now)
        } else {
            Some(last.at + policy.interval)
        }
    }

    pub(super) fn sent(&mut self, (written, bytes): (u64, u64), now: Instant) {
        self.waiting_since.get_or_insert(now);
        self.last = Some(Request {
            at: now,
            bytes,
            written,
            acknowledged: self.acknowledged,
            has_response: false,
        });
    }

    /// When the peer has failed, unless it makes progress.
    pub(super) fn deadline(&self, policy: &AckPolicy) -> Option<Instant> {
        self.waiting_since?.checked_add(policy.timeout?)
    }

    /// Restarts the timeout, because this node may have missed a response.
    pub(super) fn excuse(&mut self, now: Instant) {
        self.waiting_since = self.waiting_since.map(|_| now);
    }
}

#[cfg(test)]
mod tests {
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
    fn contract_f8_a_request_needs_a_response_and_news_or_a_retry() {
        let (mut requests, now) = (Requests::default(), Instant::now());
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
        let mut requests = Requests::default();
        for h in [u32::MAX / 2, u32::MAX - 1, 1] {
            assert!(requests.acknowledge(h, u64::MAX));
        }
        assert_eq!(requests.acknowledged(), (1 << 32) + 1);
    }
}
