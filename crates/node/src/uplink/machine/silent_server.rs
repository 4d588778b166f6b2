//! Decides from reports and checks whether a silent connection can still recover (contract U7).

use std::time::Duration;

use switchyard_listener::Silence;
use tokio::time::Instant;

use super::interface::UplinkCommand;
use crate::timers::SERVER_CHECK_PAUSE;

/// The time between checks while they succeed and the connection may still recover.
const LONG_CHECK_PAUSE: Duration = Duration::from_secs(4);
/// A check that takes this long has lost packets, or met a paused server.
const SLOW_CHECK: Duration = Duration::from_secs(2);
/// How long a retransmission to a reachable server may stay unacknowledged.
const ACK_TIMEOUT: Duration = Duration::from_secs(3);
/// TCP's longest pause between retransmissions.
const MAX_BACKOFF: Duration = Duration::from_secs(120);
/// Covers the part of an outage before the first report.
const MARGIN: Duration = Duration::from_secs(15);

/// What the holder knows about the path to its silent server.
#[derive(Debug)]
pub(super) struct SilentServer {
    since: Instant,
    pub(super) report: Silence,
    check_starts_at: Instant,
    /// All checks have succeeded since then.
    reachable_since: Option<Instant>,
    /// All checks have also been quick since then. A slow one may have outlasted another outage.
    stable_since: Option<Instant>,
    /// The connection's first transmission after `stable_since`, while it is unacknowledged.
    retransmitted_at: Option<Instant>,
    /// The path was interrupted, and TCP's backoff can delay the server's data until then.
    recovers_by: Instant,
    has_lost_packets: bool,
}

impl SilentServer {
    pub(super) fn new(report: Silence, now: Instant) -> Self {
        let mut this = Self {
            since: now,
            report,
            check_starts_at: now,
            reachable_since: None,
            stable_since: None,
            retransmitted_at: None,
            recovers_by: now,
            has_lost_packets: false,
        };
        this.observe(report, now);
        this
    }

    pub(super) const fn is_reachable(&self) -> bool {
        self.reachable_since.is_some()
    }

    /// Whether the next check has yet to start. Replacing one that runs would hide its failure.
    pub(super) fn is_between_checks(&self, now: Instant) -> bool {
        now < self.check_starts_at
    }

    /// Whether a node that reaches the server should take over. Unless packets are being lost, the
    /// server may only be busy.
    pub(super) fn is_cut_off(&self, now: Instant) -> bool {
        !self.is_reachable() && (self.report.unacknowledged.is_some() || self.is_down(now))
    }

    /// The pause before the next check.
    pub(super) fn pause(&self, now: Instant) -> Duration {
        match self.is_reachable() && (!self.report.is_overdue || now < self.recovers_by) {
            true => LONG_CHECK_PAUSE,
            false => SERVER_CHECK_PAUSE,
        }
    }

    pub(super) fn observe(&mut self, report: Silence, now: Instant) {
        self.report = report;
        let Some(sent_at) = report.unacknowledged else {
            self.retransmitted_at = None;
            return;
        };
        self.has_lost_packets = true;
        self.note_interruption(now);
        if self.stable_since.is_some_and(|since| since <= sent_at) {
            self.retransmitted_at.get_or_insert(sent_at);
        }
    }

    /// The backoff doubles, so it is no longer than the outage.
    fn note_interruption(&mut self, now: Instant) {
        self.recovers_by = now + (now - self.since).min(MAX_BACKOFF) + MARGIN;
    }

    /// Takes the result of a check. True if it proves the connection dead.
    pub(super) fn checked(&mut self, is_reachable: bool, now: Instant) -> bool {
        let is_slow = now - self.check_starts_at >= SLOW_CHECK;
        if is_slow && (!is_reachable || self.reachable_since.is_none()) {
            self.note_interruption(now);
        }
        if is_slow || !is_reachable {
            (self.stable_since, self.retransmitted_at) = (None, None);
        }
        if !is_reachable {
            self.reachable_since = None;
            return false;
        }
        self.stable_since.get_or_insert(now);
        let reachable_for = now - *self.reachable_since.get_or_insert(now);
        let is_lost = |at| now - at >= ACK_TIMEOUT;
        self.report.is_overdue
            && reachable_for >= SERVER_CHECK_PAUSE
            && (now >= self.recovers_by
                || self.retransmitted_at.is_some_and(is_lost)
                || (self.report.unacknowledged.is_some() && reachable_for >= MAX_BACKOFF + MARGIN))
    }

    /// Stanzas reach the server as soon as its host acknowledges again, long before it responds.
    pub(super) fn is_down(&self, now: Instant) -> bool {
        let has_healed =
            self.has_lost_packets && self.report.unacknowledged.is_none() && now < self.recovers_by;
        self.report.is_overdue && !has_healed
    }

    pub(super) fn check(&mut self, pause: Duration, now: Instant) -> UplinkCommand {
        self.check_starts_at = now + pause;
        UplinkCommand::Check(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_u7_a_retransmission_that_is_lost_during_a_slow_check_proves_nothing() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let lost_at = |second| Silence {
            is_overdue: true,
            unacknowledged: Some(at(second)),
        };
        let mut server = SilentServer::new(lost_at(0), at(0));
        assert!(!server.checked(true, at(1)));
        server.check(LONG_CHECK_PAUSE, at(1));
        server.observe(lost_at(6), at(7));
        assert!(!server.checked(true, at(12)));
        server.check(LONG_CHECK_PAUSE, at(12));
        server.observe(lost_at(13), at(14));
        assert!(server.checked(true, at(16)));
    }
}
