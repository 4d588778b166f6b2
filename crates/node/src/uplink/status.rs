use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use switchyard_listener::{Domain, Outbox};
use tokio::time::Instant;

/// A connection that has lasted for so long works. One that ends sooner may have been thrown out by another component of that
/// name, which would go on for ever.
pub(super) const LASTING: Duration = Duration::from_secs(60);

/// How it is with an uplink at this node, for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UplinkStatus {
    /// `HOST:PORT`
    pub(crate) server: String,
    /// Whose component the cluster is there.
    pub(crate) domain: Domain,
    pub(crate) phase: Phase,
    /// For how long it has been so.
    pub(crate) lasts: Duration,
    /// Stanzas that were written on the connection.
    pub(crate) written: u64,
    /// Bytes that wait to be written.
    pub(crate) waiting_bytes: u64,
    /// Why there is none, or why the one before ended if this one is new.
    pub(crate) failure: Option<String>,
    /// When this node tries again.
    pub(crate) retry_in: Option<Duration>,
}

/// What this node has of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Phase {
    /// Another node has it, or may have it.
    Standby,
    Connecting,
    Open,
    Failed,
}

/// The same, as it changes.
#[derive(Debug)]
pub(super) struct Progress(Mutex<Now>);

#[derive(Debug)]
struct Now {
    phase: Phase,
    since: Instant,
    outbox: Option<Arc<Outbox>>,
    failure: Option<String>,
    retry_at: Option<Instant>,
}

impl Default for Progress {
    fn default() -> Self {
        Self(Mutex::new(Now {
            phase: Phase::Standby,
            since: Instant::now(),
            outbox: None,
            failure: None,
            retry_at: None,
        }))
    }
}

impl Progress {
    pub(super) fn standby(&self) {
        let mut now = self.0.lock();
        now.enter(Phase::Standby);
        now.failure = None;
    }

    pub(super) fn connecting(&self) {
        self.0.lock().enter(Phase::Connecting);
    }

    pub(super) fn opened(&self, outbox: Arc<Outbox>) {
        let mut now = self.0.lock();
        now.enter(Phase::Open);
        now.outbox = Some(outbox);
    }

    pub(super) fn failed(&self, why: String, pause: Duration) {
        let mut now = self.0.lock();
        now.enter(Phase::Failed);
        now.failure = Some(why);
        now.retry_at = Some(Instant::now() + pause);
    }

    pub(super) fn status(&self, server: &str, domain: &Domain) -> UplinkStatus {
        let now = self.0.lock();
        let outbox = now.outbox.as_ref();
        let lasts = now.since.elapsed();
        let is_settled = now.phase == Phase::Open && lasts >= LASTING;
        UplinkStatus {
            server: server.to_owned(),
            domain: domain.clone(),
            phase: now.phase,
            lasts,
            written: outbox.map_or(0, |outbox| outbox.meter().stanzas_out()),
            waiting_bytes: outbox.map_or(0, |outbox| outbox.queued_bytes() as u64),
            failure: now.failure.clone().filter(|_| !is_settled),
            retry_in: now
                .retry_at
                .map(|at| at.saturating_duration_since(Instant::now())),
        }
    }
}

impl Now {
    fn enter(&mut self, phase: Phase) {
        if self.phase != phase {
            (self.phase, self.since) = (phase, Instant::now());
        }
        (self.outbox, self.retry_at) = (None, None);
    }
}
