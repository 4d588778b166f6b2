//! Keeps the connection to a silent server until it is proven dead (contract U7).
//!
//! The server's TCP holds what it has written meanwhile, and a replacement would discard that.

use std::time::Duration;

use switchyard_listener::{HostEnd, HostFault};
use tokio::time::Instant;

use super::{
    Listing, SilentServer, StatusChange, UplinkCommand, UplinkEvent, UplinkFailure, UplinkMachine,
    UplinkRecord, UplinkView,
};
use crate::timers::REDIAL_PAUSE;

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
                if is_newly_overdue && silent.is_reachable() && silent.is_between_checks(now) {
                    self.commands.push_back(silent.check(Duration::ZERO, now));
                }
            }
            (UplinkEvent::Silence(Some(report)), None) => {
                let silent = connection.silent.insert(SilentServer::new(report, now));
                self.commands.push_back(silent.check(Duration::ZERO, now));
            }
            (UplinkEvent::Checked(outcome), Some(silent)) => {
                if silent.checked(outcome.is_ok(), now) {
                    let end = HostEnd::new(HostFault::Silent, "the server stopped responding");
                    let lasted = now - connection.since;
                    self.command(UplinkCommand::Release(UplinkRecord::Open(None)));
                    return self.close(UplinkFailure::Ended { end, lasted });
                }
                let pause = silent.pause(now);
                self.commands.push_back(silent.check(pause, now));
            }
            (UplinkEvent::Registered(Ok(())), _) if connection.listing == Listing::Resuming => {
                connection.listing = Listing::Open;
                self.notify(StatusChange::Resumed);
            }
            (UplinkEvent::Registered(Err(_)), _) if connection.listing == Listing::Resuming => {
                connection.listing = Listing::Suspended;
                self.command(UplinkCommand::Suspend);
                self.deadline = Some(now + REDIAL_PAUSE);
            }
            _ => {}
        }
    }

    /// Publishes the uplink as down while its server is silent, and as open again afterwards.
    pub(super) fn poll_silence(&mut self, view: &impl UplinkView, now: Instant) {
        let Some(connection) = &mut self.connection else {
            return;
        };
        self.deadline.take_if(|at| *at <= now);
        let down = connection.silent.as_ref().filter(|silent| {
            silent.is_down(now) || silent.is_cut_off(now) && view.successor().is_some()
        });
        // Both precede the suspension: other nodes never see an end, and can take over early.
        let is_kept = connection.silent.is_some() || connection.listing != Listing::Open;
        let is_unreachable = connection
            .silent
            .as_ref()
            .is_some_and(|silent| silent.is_cut_off(now));
        if connection.is_kept && !is_kept {
            self.commands
                .push_back(UplinkCommand::Notify(StatusChange::Responding));
        }
        for (record, is_flagged, is_wanted) in [
            (UplinkRecord::Silent, &mut connection.is_kept, is_kept),
            (
                UplinkRecord::Unreachable,
                &mut connection.is_unreachable,
                is_unreachable,
            ),
        ] {
            if std::mem::replace(is_flagged, is_wanted) != is_wanted {
                self.commands.push_back(match is_wanted {
                    true => UplinkCommand::Flag(record),
                    false => UplinkCommand::Release(record),
                });
            }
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
