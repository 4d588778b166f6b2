use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use switchyard_listener::{Domain, Outbox};
use tokio::time::Instant;

use crate::telemetry::meters::{Endpoints, Phase, StreamStatus};

/// A connection that has lasted for so long works. One that ends sooner may have been thrown out by another component of that
/// name, which would go on for ever.
pub(super) const LASTING: Duration = Duration::from_secs(60);

/// The state of an uplink on this node.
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

    pub(super) fn status(&self, server: &str, domain: &Domain) -> StreamStatus {
        let now = self.0.lock();
        let endpoints = Endpoints::Uplink {
            own: domain.clone(),
            server: server.to_owned(),
        };
        let lasts = now.since.elapsed();
        let is_settled = now.phase == Phase::Open && lasts >= LASTING;
        StreamStatus {
            failure: now.failure.clone().filter(|_| !is_settled),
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
        (self.outbox, self.retry_at) = (None, None);
    }
}
