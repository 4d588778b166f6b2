//! Records why this node's uplink went down. Every node sees in the table that it did, and when it
//! opens again.

use std::time::SystemTime;

use switchyard_listener::system;
use switchyard_listener::timers::MAX_REPORT_DELAY;

use super::machine::{StatusChange, UplinkCommand, UplinkEvent, UplinkRecord, UplinkView};
use super::rows::{self, UplinkRows};
use crate::events::{EventKind, EventSource};

/// Follows the commands of one uplink's machine.
#[derive(Default)]
pub(super) struct GapRecorder {
    open: Option<EventSource>,
    /// When the connection was listed as open, or last returned a probe.
    worked_at: Option<SystemTime>,
    /// The earliest time at which the present silence can have begun.
    silent_since: Option<SystemTime>,
}

impl GapRecorder {
    pub(super) fn note(&mut self, event: &UplinkEvent) {
        match event {
            UplinkEvent::Probed(_) => {
                (self.worked_at, self.silent_since) = (Some(system::now()), None)
            }
            UplinkEvent::Silence(None) | UplinkEvent::Dialled(_) => self.silent_since = None,
            UplinkEvent::Silence(Some(_)) if self.silent_since.is_none() => {
                self.silent_since = system::now().checked_sub(MAX_REPORT_DELAY);
            }
            _ => {}
        }
    }

    /// `hands_over` is `None` unless the uplink has been told to stop.
    pub(super) fn observe(
        &mut self,
        command: &UplinkCommand,
        rows: &UplinkRows,
        hands_over: Option<bool>,
    ) {
        let UplinkRows { cx, uplink } = rows;
        let down = |cause: &str| (EventKind::UplinkDown, cause.to_owned());
        let (kind, cause) = match command {
            UplinkCommand::Notify(StatusChange::Opened | StatusChange::Resumed) => {
                self.worked_at = Some(system::now());
                self.open = rows::find(cx, &uplink.name).map(|row| EventSource {
                    registration: row.id,
                    domain: uplink.domain.to_string(),
                    instance: String::new(),
                    address: uplink.server.clone(),
                });
                return;
            }
            UplinkCommand::Notify(StatusChange::Silent) => down("the server stopped responding"),
            UplinkCommand::Notify(StatusChange::Failed { failure, .. }) => {
                down(&failure.to_string())
            }
            UplinkCommand::Release(UplinkRecord::Open(_)) => match hands_over {
                Some(true) => {
                    let cause = match cx.registry.is_drained() {
                        true => "its node was drained",
                        false if cx.registry.fitness().fault().is_some() => "its node has a fault",
                        false => "its node is stopping",
                    };
                    match !rows.is_last_node() {
                        true => (EventKind::UplinkHandover, cause.to_owned()),
                        false => down(cause),
                    }
                }
                Some(false) => down("a reload removed or changed it"),
                None if rows.incarnation().is_none() => down("its node was cut off"),
                None if self.silent_since.is_some() => down("the server stopped responding"),
                None if rows.holder().is_none_or(|it| !it.is_own) => down("another node took it"),
                None => down("reconnecting to renew the server's grants or delegations"),
            },
            _ => return,
        };
        if let Some(source) = self.open.take() {
            let since = self
                .silent_since
                .and_then(|_| self.silent_since.max(self.worked_at));
            (cx.meters.events()).record(kind, &source, &cause, since.unwrap_or_else(system::now));
        }
    }
}
