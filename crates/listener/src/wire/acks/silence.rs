//! Tells a dead host from a slow reader, whose TCP still responds.

use std::time::Duration;

use tokio::time::Instant;

use super::tcp_info::TcpInfo;

/// Counted from the first sample that awaits an acknowledgement.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Silence {
    since: Option<Instant>,
}

impl Silence {
    /// Takes a sample. True if the peer has owed an acknowledgement for too long.
    pub(super) fn observe(&mut self, info: &TcpInfo, now: Instant) -> bool {
        let unanswered = self.since.filter(|since| info.since_ack >= now - *since);
        self.since = info.awaits_ack.then(|| unanswered.unwrap_or(now));
        self.since.is_some_and(|since| now - since >= TIMEOUT)
    }

    /// How long the peer has owed an acknowledgement.
    pub(super) fn duration(&self, now: Instant) -> Duration {
        self.since.map_or(Duration::ZERO, |since| now - since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first of ten seconds in which the peer counts as silent.
    fn detected(awaits_ack: bool, since_ack: impl Fn(u64) -> u64) -> Option<u64> {
        let (mut silence, start) = (Silence::default(), Instant::now());
        (0..10).find(|second| {
            let info = TcpInfo {
                awaits_ack,
                since_ack: Duration::from_secs(since_ack(*second)),
                ..TcpInfo::default()
            };
            silence.observe(&info, start + Duration::from_secs(*second))
        })
    }

    #[test]
    fn contract_s11_only_an_overdue_acknowledgement_is_silence() {
        assert_eq!(
            detected(true, |second| 60 + second),
            Some(3),
            "idle, then dead"
        );
        assert_eq!(detected(true, |_| 0), None, "always has data in flight");
        assert_eq!(detected(false, |second| second), None, "zero window");
    }
}
