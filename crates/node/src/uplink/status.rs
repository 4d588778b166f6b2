use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use switchyard_listener::{Domain, Outbox, ServerType};
use tokio::time::Instant;

use super::machine::{Failure, LASTING, Notice, RowError};
use super::table::Uplink;
use crate::telemetry::meters::{Endpoints, Phase, StreamStatus};

/// The failure of an open uplink whose server still uses a stale connection.
pub(crate) const LOSS: &str = "the server is losing stanzas: it sends some to a stale connection for this domain, \
    probably that of a frozen or powered-off node; stop that node's process, or close the connection on the server \
    (ss -K), and lower net.ipv4.tcp_retries2 there";
/// How often an unchanged failure is logged.
const REMINDER: Duration = Duration::from_secs(30);

/// The state of an uplink on this node, for the status and the log.
#[derive(Debug)]
pub(super) struct Progress(Mutex<Now>);

#[derive(Debug)]
struct Now {
    phase: Phase,
    since: Instant,
    outbox: Option<Arc<Outbox>>,
    failure: Option<String>,
    retry_at: Option<Instant>,
    is_lossy: bool,
    /// The last failure to connect that was logged, and when.
    logged: Option<(String, Instant)>,
}

impl Default for Progress {
    fn default() -> Self {
        Self(Mutex::new(Now {
            phase: Phase::Standby,
            since: Instant::now(),
            outbox: None,
            failure: None,
            retry_at: None,
            is_lossy: false,
            logged: None,
        }))
    }
}

impl Progress {
    pub(super) fn connecting(&self) {
        self.0.lock().enter(Phase::Connecting);
    }

    pub(super) fn opened(&self, uplink: &Uplink, server_type: ServerType, outbox: Arc<Outbox>) {
        let Uplink { server, domain, .. } = uplink;
        tracing::info!(event = "uplink_connected", %server, %domain, %server_type, "Uplink is open");
        let mut now = self.0.lock();
        now.enter(Phase::Open);
        (now.outbox, now.logged) = (Some(outbox), None);
    }

    pub(super) fn note(&self, uplink: &Uplink, notice: Notice) {
        let (Uplink { server, domain, .. }, mut now) = (uplink, self.0.lock());
        match notice {
            Notice::Opened => {}
            // Nodes take turns to retry, so the server's failure stays until one of them has connected.
            Notice::Failed {
                failure: Failure::Row(RowError::Taken),
                ..
            } if now.phase == Phase::Failed => {}
            Notice::Standby
            | Notice::Failed {
                failure: Failure::Row(RowError::Taken),
                ..
            } => {
                now.enter(Phase::Standby);
                (now.failure, now.logged) = (None, None);
            }
            Notice::Closed(reason) => {
                tracing::info!(event = "uplink_closed", %server, %domain, reason, "Uplink has been closed");
            }
            Notice::Failed { failure, pause } => {
                now.log(uplink, &failure, pause);
                now.enter(Phase::Failed);
                now.failure = Some(failure.to_string());
                now.retry_at = Some(Instant::now() + pause);
            }
            Notice::Lossy(true) => {
                now.is_lossy = true;
                tracing::warn!(event = "uplink_losing_stanzas", %server, %domain, reason = LOSS, "Uplink is losing stanzas");
            }
            Notice::Lossy(false) => {
                now.is_lossy = false;
                tracing::info!(event = "uplink_loss_ended", %server, %domain, "Uplink is no longer losing stanzas");
            }
        }
    }

    pub(super) fn status(&self, server: &str, domain: &Domain) -> StreamStatus {
        let now = self.0.lock();
        let endpoints = Endpoints::Uplink {
            own: domain.clone(),
            server: server.to_owned(),
        };
        let lasts = now.since.elapsed();
        let is_settled = now.phase == Phase::Open && lasts >= LASTING;
        StreamStatus {
            failure: match now.is_lossy {
                true => Some(LOSS.to_owned()),
                false => now.failure.clone().filter(|_| !is_settled),
            },
            retry_in: now
                .retry_at
                .map(|at| at.saturating_duration_since(Instant::now())),
            ..StreamStatus::new(endpoints, now.phase, lasts, now.outbox.as_deref())
        }
    }
}

impl Now {
    fn enter(&mut self, phase: Phase) {
        if self.phase != phase {
            (self.phase, self.since) = (phase, Instant::now());
        }
        (self.outbox, self.retry_at, self.is_lossy) = (None, None, false);
    }

    fn log(&mut self, Uplink { server, domain, .. }: &Uplink, failure: &Failure, pause: Duration) {
        let (reason, retry_s) = (failure.to_string(), pause.as_secs_f64().ceil() as u64);
        let is_repeated =
            |(logged, at): &(String, Instant)| *logged == reason && at.elapsed() < REMINDER;
        match failure {
            Failure::Row(_) | Failure::Lapsed | Failure::Stopped => {
                tracing::debug!(%server, %domain, %failure, "No uplink from here");
            }
            Failure::Dial(_) if self.logged.as_ref().is_some_and(is_repeated) => {}
            Failure::Dial(_) => {
                tracing::warn!(event = "uplink_failed", %server, %domain, reason, retry_s, "Uplink not connected");
                self.logged = Some((reason, Instant::now()));
            }
            Failure::Ended { .. } => {
                tracing::warn!(event = "uplink_disconnected", %server, %domain, reason, retry_s, "Uplink has ended");
            }
        }
    }
}
