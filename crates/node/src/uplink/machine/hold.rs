//! An open connection, and its replacement by this node or another (contract U1, U5, B4).

use switchyard_listener::{HostFault, ProbeReport};
use switchyard_registry::Claim;
use tokio::time::Instant;

use super::{
    Listing, ReplaceReason, Replacing, RowError, State, StatusChange, UplinkCommand, UplinkEvent,
    UplinkFailure, UplinkMachine, UplinkRecord, UplinkView,
};
use crate::timers::{HANDOVER_STEP_TIMEOUT, OFFER_TIMEOUT};

/// Missing probes that indicate a stale connection. Fewer can be lost while another domain's
/// connection closes.
const LOSS_THRESHOLD: u32 = 3;

/// Consecutive returned probes that rule out a stale connection. Each sibling lowers its share of
/// the probes.
fn required_streak(siblings: usize) -> u32 {
    15 + 10 * siblings.min(4) as u32
}

impl UplinkMachine {
    pub(super) fn poll_open(&mut self, view: &impl UplinkView, now: Instant) {
        let Some(connection) = &self.connection else {
            return;
        };
        if let Some(end) = connection.end.clone() {
            let lasted = now - connection.since;
            return self.fail(UplinkFailure::Ended { end, lasted }, now);
        }
        // Without a lease, this node cannot tell a lost quorum from a partition (contract R6).
        let incarnation = view.incarnation();
        let is_superseded = incarnation != self.incarnation
            && (incarnation.is_some() || !view.serves_without_lease());
        let is_listed = connection.listing == Listing::Open;
        // A node that took the turn may have given it back already, because the server refused it.
        let holder = view.holder();
        let is_taken = holder.is_some_and(|it| !it.is_own)
            || is_listed && !holder.is_some_and(|it| matches!(it.record, UplinkRecord::Open(_)));
        let failure = match self.stop {
            Some(true) if is_listed && !view.is_last_node() => {
                return self.replace(ReplaceReason::HandOver, view, now);
            }
            Some(true) if view.is_last_node() => {
                self.command(UplinkCommand::ExpectGap);
                UplinkFailure::Stopped
            }
            Some(_) => UplinkFailure::Stopped,
            None if is_superseded => UplinkFailure::Expired,
            None if is_taken => RowError::Taken.into(),
            // A second connection would discard what a silent server has written to this one.
            None if connection.is_kept || connection.silent.is_some() => {
                return self.poll_silence(view, now);
            }
            None if connection.needs_queries => {
                return self.replace(ReplaceReason::RepeatQueries, view, now);
            }
            None => {
                let regrants = connection.regrants_until.is_some_and(|until| now < until);
                if regrants && (connection.is_privileged || view.has_privileges()) {
                    self.replace(ReplaceReason::RestoreGrants, view, now);
                }
                return;
            }
        };
        self.command(UplinkCommand::Release(UplinkRecord::Open(None)));
        self.close(failure);
    }

    pub(super) fn on_open(&mut self, event: UplinkEvent, view: &impl UplinkView, now: Instant) {
        match (event, &mut self.connection) {
            (UplinkEvent::Privileged, Some(connection)) => {
                connection.is_privileged = true;
                self.command(UplinkCommand::Flag(UplinkRecord::Privileged));
            }
            (UplinkEvent::QueriesExpired, Some(connection)) => connection.needs_queries = true,
            (UplinkEvent::Probed(report), Some(connection)) => {
                connection.silent = None;
                if connection.listing == Listing::Open {
                    self.on_probes(report, view, now);
                }
            }
            (event, _) => self.on_silence(event, now),
        }
    }

    /// Flags the uplink as lossy while a stale connection swallows probes. When that connection
    /// ends, restores the grants that the server has then revoked.
    fn on_probes(&mut self, report: ProbeReport, view: &impl UplinkView, now: Instant) {
        let Some(connection) = self.connection.as_mut() else {
            return;
        };
        let (server, was_lossy) = (connection.server, connection.is_lossy);
        let is_watched = was_lossy || self.suspects_stale || report.missing >= LOSS_THRESHOLD;
        if !server.shares_connections() || !is_watched {
            return;
        }
        let siblings = view.siblings();
        let is_proven = report.streak >= required_streak(siblings);
        let is_lossy = !is_proven && report.missing >= if was_lossy { 1 } else { LOSS_THRESHOLD };
        connection.is_lossy = is_lossy;
        if is_lossy != was_lossy {
            self.command(match is_lossy {
                true => UplinkCommand::Flag(UplinkRecord::Lossy),
                false => UplinkCommand::Release(UplinkRecord::Lossy),
            });
            self.notify(StatusChange::Lossy(is_lossy));
        }
        if is_proven {
            // Probes that were only delayed have returned by now, and are not missing.
            let was_stale = self.suspects_stale || (was_lossy && report.missing > 0);
            self.suspects_stale = false;
            if was_stale && server.grants_per_connection() {
                self.replace(ReplaceReason::RestoreGrants, view, now);
            }
        }
    }

    fn replace(&mut self, reason: ReplaceReason, view: &impl UplinkView, now: Instant) {
        let Some(connection) = self.connection.as_mut() else {
            return;
        };
        let server = connection.server;
        let closes_first = connection.is_privileged
            || view.has_privileges()
            || reason == ReplaceReason::HandOver && !server.survives_overlap();
        connection.closes_first = closes_first;
        self.suspects_stale |= connection.is_lossy;
        // From here on, stanzas for the server queue on their senders' nodes.
        self.command(UplinkCommand::Release(UplinkRecord::Open(None)));
        self.command(UplinkCommand::Release(UplinkRecord::Lossy));
        self.command(UplinkCommand::Release(UplinkRecord::Silent));
        self.command(UplinkCommand::Release(UplinkRecord::Unreachable));
        match reason {
            ReplaceReason::HandOver => {
                self.command(UplinkCommand::StopWriting);
                self.enter(
                    State::Replacing(reason, Replacing::Flushing),
                    Some(now + HANDOVER_STEP_TIMEOUT),
                );
                // Such a server continues to read the old connection.
                if server.shares_connections() {
                    self.offer(None);
                }
            }
            _ if closes_first => self.close_old(reason),
            _ => {
                // This delays the server's queries on all nodes, and attracts no successor.
                self.command(UplinkCommand::Register(
                    UplinkRecord::Reconnecting,
                    Claim::TakeOver,
                ));
                self.enter(State::Replacing(reason, Replacing::Offering), None);
            }
        }
    }

    fn offer(&mut self, epoch: Option<super::Epoch>) {
        self.command(UplinkCommand::Register(
            UplinkRecord::Offer(epoch),
            Claim::TakeOver,
        ));
        self.state = State::Replacing(ReplaceReason::HandOver, Replacing::Offering);
    }

    fn close_old(&mut self, reason: ReplaceReason) {
        self.commands.extend([
            UplinkCommand::Cancel,
            UplinkCommand::Close { flushes: true },
        ]);
        self.enter(State::Replacing(reason, Replacing::Closing), None);
    }

    /// Both connections are open. ejabberd discards the grants and queries that it routes to a
    /// closing connection.
    fn overlap(&mut self, reason: ReplaceReason, view: &impl UplinkView, now: Instant) {
        let may_grant = reason == ReplaceReason::RestoreGrants
            || view.has_announcements()
            || view.siblings() > 0;
        let connection = self
            .connection
            .as_ref()
            .filter(|it| may_grant && !it.closes_first);
        let delay = connection
            .map(|it| it.server.grant_delay())
            .unwrap_or_default();
        self.enter(
            State::Replacing(reason, Replacing::Overlapping),
            Some(now + delay),
        );
    }

    pub(super) fn on_replacing(
        &mut self,
        reason: ReplaceReason,
        step: Replacing,
        event: UplinkEvent,
        view: &impl UplinkView,
        now: Instant,
    ) {
        let Some(old) = &self.connection else {
            return;
        };
        let (epoch, closes_first) = (old.epoch, old.closes_first);
        match (reason, step, event) {
            (_, Replacing::Flushing, UplinkEvent::Flushed) => {
                self.offer(Some(epoch).filter(|_| !closes_first));
            }
            (ReplaceReason::HandOver, Replacing::Offering, UplinkEvent::Registered(Ok(()))) => {
                let last = self.deadline.unwrap_or(now);
                let step = Replacing::AwaitingSuccessor(last);
                self.enter(
                    State::Replacing(reason, step),
                    Some(last.min(now + OFFER_TIMEOUT)),
                );
            }
            (ReplaceReason::HandOver, Replacing::Offering, UplinkEvent::Registered(Err(_))) => {
                self.withdraw_offer()
            }
            (_, Replacing::Offering, UplinkEvent::Registered(Ok(()))) => {
                self.commands.extend([
                    UplinkCommand::StopWriting,
                    UplinkCommand::Dial { is_quick: false },
                ]);
                self.enter(State::Replacing(reason, Replacing::DiallingEarly), None);
            }
            (_, Replacing::Offering, UplinkEvent::Registered(Err(_)))
            | (_, Replacing::DiallingEarly, UplinkEvent::Dialled(Err(_))) => self.close_old(reason),
            (
                _,
                Replacing::DiallingEarly | Replacing::DiallingLate,
                UplinkEvent::Dialled(Ok(server)),
            ) => {
                let overlaps = step == Replacing::DiallingEarly;
                self.accept(server);
                if let Some(dialled) = &mut self.dialled {
                    dialled.inherits = true;
                    dialled.has_overlapped = overlaps;
                    // A reconnect for the queries keeps the epoch despite a gap: a reset could
                    // cause the next one.
                    if overlaps || reason == ReplaceReason::RepeatQueries {
                        dialled.epoch = epoch;
                    }
                }
                match overlaps {
                    true => self.overlap(reason, view, now),
                    false => self.reopen(),
                }
            }
            (_, Replacing::DiallingLate, UplinkEvent::Dialled(Err(error))) => {
                self.fail(error.into(), now)
            }
            _ => {}
        }
    }

    pub(super) fn poll_replacing(
        &mut self,
        reason: ReplaceReason,
        step: Replacing,
        is_due: bool,
        view: &impl UplinkView,
        now: Instant,
    ) {
        let Some(old) = &self.connection else {
            return;
        };
        let cleaned_at = now + old.server.grant_delay();
        let successor = || view.successor().filter(|it| !it.is_own);
        // The server ends the old connection with a conflict when it accepts the successor's.
        let has_failed = old
            .end
            .as_ref()
            .is_some_and(|it| it.fault != HostFault::Conflict);
        match (reason, step) {
            (ReplaceReason::HandOver, Replacing::Flushing | Replacing::Offering)
                if has_failed || is_due =>
            {
                self.withdraw_offer();
            }
            (_, Replacing::AwaitingSuccessor(last)) => match successor().map(|it| it.record) {
                _ if has_failed => self.withdraw_offer(),
                Some(UplinkRecord::Ready) => self.overlap(reason, view, now),
                Some(_) if now < last => self.deadline = Some(last),
                _ if is_due => self.withdraw_offer(),
                _ => {}
            },
            (_, Replacing::DiallingEarly) if self.interruption(view).is_some() => {
                self.close_old(reason)
            }
            (_, Replacing::Overlapping) if is_due => self.close_old(reason),
            (ReplaceReason::HandOver, Replacing::Closing)
                if old.end.is_some() && !old.closes_first =>
            {
                self.report(view, cleaned_at);
            }
            (_, Replacing::Closing) if old.end.is_some() => {
                self.enter(
                    State::Replacing(reason, Replacing::CleaningUp),
                    Some(cleaned_at),
                );
            }
            (ReplaceReason::HandOver, Replacing::CleaningUp) if is_due => {
                self.report(view, cleaned_at)
            }
            (_, Replacing::CleaningUp) if is_due => {
                self.notify(StatusChange::Closed(String::from(match reason {
                    ReplaceReason::RestoreGrants => "reconnecting to restore the grants that a stale connection may have revoked",
                    _ => "reconnecting so that the server repeats its delegation queries",
                })));
                if self.dialled.is_some() {
                    return self.reopen();
                }
                self.command(UplinkCommand::Dial { is_quick: false });
                self.enter(State::Replacing(reason, Replacing::DiallingLate), None);
            }
            (_, Replacing::DiallingLate) => {
                if let Some(failure) = self.interruption(view) {
                    self.fail(failure, now);
                }
            }
            (_, Replacing::Lingering(earliest, reported_to)) if now >= earliest => {
                let last = earliest + HANDOVER_STEP_TIMEOUT;
                self.deadline = Some(last);
                if successor().is_none_or(|next| Some(next.owner) != reported_to) || now >= last {
                    self.enter(State::Closing(UplinkFailure::Stopped), None);
                }
            }
            _ => {}
        }
    }

    fn withdraw_offer(&mut self) {
        self.commands.extend([
            UplinkCommand::Cancel,
            UplinkCommand::Release(UplinkRecord::Offer(None)),
            UplinkCommand::ExpectGap,
        ]);
        self.close(UplinkFailure::Stopped);
    }

    /// If the report is lost, the successor times out.
    fn report(&mut self, view: &impl UplinkView, cleaned_at: Instant) {
        self.command(UplinkCommand::Report);
        let step = Replacing::Lingering(cleaned_at, view.successor().map(|next| next.owner));
        self.enter(
            State::Replacing(ReplaceReason::HandOver, step),
            Some(cleaned_at),
        );
    }

    fn reopen(&mut self) {
        self.connection = None;
        self.command(UplinkCommand::Release(UplinkRecord::Reconnecting));
        self.publish();
    }
}
