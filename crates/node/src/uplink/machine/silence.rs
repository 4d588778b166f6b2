//! Keeps the connection to a silent server until it is proven dead (contract U7).
//!
//! The server's TCP holds what it has written meanwhile, and a replacement would discard that.

use std::time::Duration;

use switchyard_listener::internal::Silence;
use switchyard_listener::{HostEnd, HostFault};
use tokio::time::Instant;

use super::{
    CHECK_PAUSE, Listing, SHORT_PAUSE, StatusChange, UplinkCommand, UplinkEvent, UplinkFailure,
    UplinkMachine, UplinkRecord,
};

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
    report: Silence,
    check_starts_at: Instant,
    /// All checks have succeeded since then.
    reachable_since: Option<Instant>,
    /// The connection's first transmission after `reachable_since`, while it is unacknowledged.
    retransmitted_at: Option<Instant>,
    /// The path was interrupted, and TCP's backoff can delay the server's data until then.
    recovers_by: Instant,
    has_lost_packets: bool,
}

impl SilentServer {
    fn observe(&mut self, report: Silence, now: Instant) {
        self.report = report;
        let Some(sent_at) = report.unacknowledged else {
            self.retransmitted_at = None;
            return;
        };
        self.has_lost_packets = true;
        self.note_interruption(now);
        if self.reachable_since.is_some_and(|since| since <= sent_at) {
            self.retransmitted_at.get_or_insert(sent_at);
        }
    }

    /// The backoff doubles, so it is no longer than the outage.
    fn note_interruption(&mut self, now: Instant) {
        self.recovers_by = now + (now - self.since).min(MAX_BACKOFF) + MARGIN;
    }

    /// Takes the result of a check. True if it proves the connection dead.
    fn checked(&mut self, is_reachable: bool, now: Instant) -> bool {
        let is_slow = now - self.check_starts_at >= SLOW_CHECK;
        if is_slow && (!is_reachable || self.reachable_since.is_none()) {
            self.note_interruption(now);
        }
        if !is_reachable {
            (self.reachable_since, self.retransmitted_at) = (None, None);
            return false;
        }
        let reachable_for = now - *self.reachable_since.get_or_insert(now);
        let is_lost = |at| now - at >= ACK_TIMEOUT;
        self.report.is_overdue
            && reachable_for >= CHECK_PAUSE
            && (now >= self.recovers_by
                || self.retransmitted_at.is_some_and(is_lost)
                || (self.report.unacknowledged.is_some() && reachable_for >= MAX_BACKOFF + MARGIN))
    }

    /// Stanzas reach the server as soon as its host acknowledges again, long before it responds.
    fn is_down(&self, now: Instant) -> bool {
        let has_healed =
            self.has_lost_packets && self.report.unacknowledged.is_none() && now < self.recovers_by;
        self.report.is_overdue && !has_healed
    }

    fn check(&mut self, pause: Duration, now: Instant) -> UplinkCommand {
        self.check_starts_at = now + pause;
        UplinkCommand::Check(pause)
    }
}

impl UplinkMachine {
    pub(super) fn on_silence(&mut self, event: UplinkEvent, now: Instant) {
        let Some(connection) = &mut self.connection else {
            return;
        };
        match (event, &mut connection.silent) {
            (UplinkEvent::Silence(None), _) => connection.silent = None,
            (UplinkEvent::Silence(Some(report)), Some(silent)) => {
                let is_newly_overdue = report.is_overdue && !silent.report.is_overdue;
                silent.observe(report, now);
                if is_newly_overdue && silent.reachable_since.is_some() {
                    self.commands.push_back(silent.check(Duration::ZERO, now));
                }
            }
            (UplinkEvent::Silence(Some(report)), None) => {
                let silent = connection.silent.insert(SilentServer {
                    since: now,
                    report,
                    check_starts_at: now,
                    reachable_since: None,
                    retransmitted_at: None,
                    recovers_by: now,
                    has_lost_packets: false,
                });
                silent.observe(report, now);
                self.commands.push_back(silent.check(Duration::ZERO, now));
            }
            (UplinkEvent::Checked(outcome), Some(silent)) => {
                if silent.checked(outcome.is_ok(), now) {
                    let end = HostEnd::new(HostFault::Silent, "the server stopped responding");
                    let lasted = now - connection.since;
                    self.command(UplinkCommand::Release(UplinkRecord::Open(None)));
                    return self.close(UplinkFailure::Ended { end, lasted });
                }
                let can_wait = !silent.report.is_overdue || now < silent.recovers_by;
                let pause = match outcome.is_ok() && can_wait {
                    true => LONG_CHECK_PAUSE,
                    false => CHECK_PAUSE,
                };
                self.commands.push_back(silent.check(pause, now));
            }
            (UplinkEvent::Registered(Ok(())), _) if connection.listing == Listing::Resuming => {
                connection.listing = Listing::Open;
                self.notify(StatusChange::Resumed);
            }
            (UplinkEvent::Registered(Err(_)), _) if connection.listing == Listing::Resuming => {
                connection.listing = Listing::Suspended;
                self.command(UplinkCommand::Suspend);
                self.deadline = Some(now + SHORT_PAUSE);
            }
            _ => {}
        }
    }

    /// Publishes the uplink as down while its server is silent, and as open again afterwards.
    pub(super) fn poll_silence(&mut self, now: Instant) {
        let Some(connection) = &mut self.connection else {
            return;
        };
        self.deadline.take_if(|at| *at <= now);
        let down = connection.silent.as_ref().filter(|it| it.is_down(now));
        let is_unreachable = down.is_some_and(|it| it.reachable_since.is_none());
        if std::mem::replace(&mut connection.is_unreachable, is_unreachable) != is_unreachable {
            self.commands.push_back(match is_unreachable {
                true => UplinkCommand::Flag(UplinkRecord::Unreachable),
                false => UplinkCommand::Release(UplinkRecord::Unreachable),
            });
        }
        match (connection.listing, down) {
            (Listing::Open, Some(_)) => {
                connection.listing = Listing::Suspended;
                self.suspects_stale |= std::mem::take(&mut connection.is_lossy);
                self.commands.extend([
                    UplinkCommand::Suspend,
                    UplinkCommand::Release(UplinkRecord::Lossy),
                    UplinkCommand::Notify(StatusChange::Silent),
                ]);
            }
            (Listing::Suspended, None) if self.deadline.is_none() => {
                connection.listing = Listing::Resuming;
                self.commands
                    .push_back(UplinkCommand::Resume(connection.epoch));
            }
            _ => {}
        }
    }
}
