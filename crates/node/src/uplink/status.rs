//! Tracks one uplink's state for the status API, and logs its changes.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use switchyard_listener::{Domain, Outbox, Probes, ServerType};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::machine::{RowError, STABLE_AFTER, StatusChange, UplinkFailure};
use super::table::Uplink;
use crate::task::spawn;
use crate::telemetry::meters::{Endpoints, OpenFault, StreamPhase, StreamStatus};

/// The failure of an open uplink whose server still uses a stale connection.
pub(crate) const LOSSY_MESSAGE: &str = "the server is losing stanzas: it sends some to a stale connection for this domain, \
    probably that of a frozen or powered-off node; stop that node's process, or close the connection on the server \
    (ss -K), and lower net.ipv4.tcp_retries2 there";
/// The failure of an open uplink whose server ignores probes.
pub(crate) const UNPROBED_MESSAGE: &str = "the server returns no probes, so its failure would be noticed late, and the \
    stanzas lost in it would not bounce; let the domain send messages to itself (see the access rule of the server's \
    component listener)";
const SILENT_MESSAGE: &str =
    "the server stopped responding; its silent connection is kept in case it recovers";
/// A working server rarely takes this long for a probe.
const LATE_RESPONSE: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often an unchanged failure is logged.
const REMINDER_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct StatusTracker(Mutex<State>);

#[derive(Debug)]
struct State {
    phase: StreamPhase,
    since: Instant,
    outbox: Option<Arc<Outbox>>,
    probes: Weak<Probes>,
    failure: Option<String>,
    retry_at: Option<Instant>,
    is_lossy: bool,
    /// That of the latest connection.
    is_acknowledged: bool,
    /// Whether the server ignores the open connection's probes, and the task that logs that.
    unprobed: Option<(watch::Receiver<bool>, AbortOnDropHandle<()>)>,
    /// The last failure to connect that was logged, and when.
    logged: Option<(String, Instant)>,
}

impl Default for StatusTracker {
    fn default() -> Self {
        Self(Mutex::new(State {
            phase: StreamPhase::Standby,
            since: Instant::now(),
            outbox: None,
            probes: Weak::new(),
            failure: None,
            retry_at: None,
            is_lossy: false,
            is_acknowledged: false,
            unprobed: None,
            logged: None,
        }))
    }
}

impl StatusTracker {
    pub(super) fn connecting(&self) {
        self.0.lock().enter(StreamPhase::Connecting);
    }

    pub(super) fn is_open(&self) -> bool {
        self.0.lock().phase == StreamPhase::Open
    }

    /// Waits until the server has returned its open probe, or counts as [silent](Self::is_silent).
    pub(super) async fn settle_probe(&self) {
        let Some(probes) = self.0.lock().probes.upgrade() else {
            return;
        };
        let mut reports = probes.reports();
        while probes.owes_reply() && self.is_open() && !self.is_silent() {
            if timeout(POLL_INTERVAL, reports.changed()).await.is_ok() {
                return;
            }
        }
    }

    /// Whether the server owes a response on a connection that this node still has.
    pub(super) fn is_silent(&self) -> bool {
        let state = self.0.lock();
        match &state.outbox {
            Some(outbox) => outbox.meter().stall() >= LATE_RESPONSE,
            None => state.failure.as_deref() == Some(SILENT_MESSAGE),
        }
    }

    pub(super) fn opened(
        &self,
        uplink: &Uplink,
        server_type: ServerType,
        is_acknowledged: bool,
        outbox: Arc<Outbox>,
    ) {
        let Uplink { server, domain, .. } = uplink;
        tracing::info!(event = "uplink_connected", %server, %domain, %server_type, "Uplink is open");
        let mut state = self.0.lock();
        state.enter(StreamPhase::Open);
        (state.outbox, state.logged) = (Some(outbox), None);
        state.is_acknowledged = is_acknowledged;
    }

    /// Reports whether the server ignores `probes`, for as long as their connection is open.
    pub(super) fn watch_probes(&self, uplink: &Arc<Uplink>, probes: &Arc<Probes>) {
        let logging = spawn(log_unprobed(Arc::clone(uplink), probes.is_ignored()));
        let mut state = self.0.lock();
        state.probes = Arc::downgrade(probes);
        state.unprobed = Some((probes.is_ignored(), AbortOnDropHandle::new(logging)));
    }

    pub(super) fn apply(&self, uplink: &Uplink, change: StatusChange) {
        let (Uplink { server, domain, .. }, mut state) = (uplink, self.0.lock());
        match change {
            StatusChange::Opened | StatusChange::Resumed | StatusChange::Responding => {}
            StatusChange::Silent => {
                tracing::warn!(event = "uplink_silent", %server, %domain, reason = SILENT_MESSAGE, "Uplink is silent");
                state.enter(StreamPhase::Failed);
                state.failure = Some(SILENT_MESSAGE.to_owned());
            }
            // Nodes take turns to retry, so the server's failure stays until one of them has
            // connected.
            StatusChange::Failed {
                failure: UplinkFailure::Row(RowError::Taken),
                ..
            } if state.phase == StreamPhase::Failed => {}
            StatusChange::Standby
            | StatusChange::Failed {
                failure: UplinkFailure::Row(RowError::Taken),
                ..
            } => {
                state.enter(StreamPhase::Standby);
                (state.failure, state.logged) = (None, None);
            }
            StatusChange::Closed(reason) => {
                tracing::info!(event = "uplink_closed", %server, %domain, reason, "Uplink has been closed");
            }
            StatusChange::Failed { failure, pause } => {
                state.log(uplink, &failure, pause);
                state.enter(StreamPhase::Failed);
                state.failure = Some(failure.to_string());
                state.retry_at = Some(Instant::now() + pause);
            }
            StatusChange::Lossy(true) => {
                state.is_lossy = true;
                tracing::warn!(event = "uplink_losing_stanzas", %server, %domain, reason = LOSSY_MESSAGE, "Uplink is losing stanzas");
            }
            StatusChange::Lossy(false) => {
                state.is_lossy = false;
                tracing::info!(event = "uplink_loss_ended", %server, %domain, "Uplink is no longer losing stanzas");
            }
        }
    }

    pub(super) fn status(&self, server: &str, domain: &Domain) -> StreamStatus {
        let state = self.0.lock();
        let endpoints = Endpoints::Uplink {
            own: domain.clone(),
            server: server.to_owned(),
        };
        let duration = state.since.elapsed();
        let is_settled = state.phase == StreamPhase::Open && duration >= STABLE_AFTER;
        let is_unprobed = state.unprobed.as_ref().is_some_and(|it| *it.0.borrow());
        StreamStatus {
            failure: match state.is_lossy {
                true => Some(LOSSY_MESSAGE.to_owned()),
                false if is_unprobed => Some(UNPROBED_MESSAGE.to_owned()),
                false => state.failure.clone().filter(|_| !is_settled),
            },
            fault: OpenFault::of(state.is_lossy, is_unprobed, state.outbox.as_deref()),
            is_acknowledged: state.is_acknowledged && state.phase == StreamPhase::Open,
            retry_in: state
                .retry_at
                .map(|at| at.saturating_duration_since(Instant::now())),
            ..StreamStatus::new(endpoints, state.phase, duration, state.outbox.as_deref())
        }
    }
}

async fn log_unprobed(uplink: Arc<Uplink>, mut is_ignored: watch::Receiver<bool>) {
    let Uplink { server, domain, .. } = &*uplink;
    while is_ignored.wait_for(|it| *it).await.is_ok() {
        tracing::warn!(event = "uplink_probes_ignored", %server, %domain, reason = UNPROBED_MESSAGE, "Uplink server returns no probes");
        if is_ignored.wait_for(|it| !*it).await.is_ok() {
            tracing::info!(event = "uplink_probes_returned", %server, %domain, "Uplink server returns probes now");
        } else {
            return;
        }
    }
}

impl State {
    fn enter(&mut self, phase: StreamPhase) {
        if self.phase != phase {
            (self.phase, self.since) = (phase, Instant::now());
        }
        (self.outbox, self.retry_at, self.is_lossy) = (None, None, false);
        (self.unprobed, self.probes) = (None, Weak::new());
    }

    fn log(
        &mut self,
        Uplink { server, domain, .. }: &Uplink,
        failure: &UplinkFailure,
        pause: Duration,
    ) {
        let (reason, retry_s) = (failure.to_string(), pause.as_secs_f64().ceil() as u64);
        let is_repeated = |(logged, at): &(String, Instant)| {
            *logged == reason && at.elapsed() < REMINDER_INTERVAL
        };
        match failure {
            UplinkFailure::Row(_) | UplinkFailure::Expired | UplinkFailure::Stopped => {
                tracing::debug!(%server, %domain, %failure, "No uplink from here");
            }
            UplinkFailure::Dial(_) if self.logged.as_ref().is_some_and(is_repeated) => {}
            UplinkFailure::Dial(_) => {
                tracing::warn!(event = "uplink_failed", %server, %domain, reason, retry_s, "Uplink not connected");
                self.logged = Some((reason, Instant::now()));
            }
            UplinkFailure::Ended { .. } => {
                tracing::warn!(event = "uplink_disconnected", %server, %domain, reason, retry_s, "Uplink has ended");
            }
        }
    }
}
