use std::sync::{Arc, OnceLock};
use std::time::Duration;

use switchyard_listener::{Domain, Outbox, Proof};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::failure::S2sFailure;

/// One stream goes from a domain of ours to one of elsewhere (contract F4).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct DomainPair {
    pub(super) own: Domain,
    pub(super) remote: Domain,
}

/// How it is with a pair of domains.
pub(super) enum PairState {
    /// The server is reached, or is to be.
    Open(Arc<RemoteStream>),
    /// The server was not reached: what comes until then is answered at once.
    Failed {
        until: Instant,
        retry_delay: Duration,
        why: Arc<S2sFailure>,
    },
}

/// A stream to a server, from the moment on at which there is something to write.
pub(super) struct RemoteStream {
    /// What is to be written.
    pub(super) outbox: Arc<Outbox>,
    pub(super) since: Instant,
    /// Why the attempt before this one failed, if it did.
    pub(super) last_failure: Option<Arc<S2sFailure>>,
    pub(super) generation: GenerationToken,
    open_since: OnceLock<(Instant, Proof)>,
}

impl RemoteStream {
    pub(super) fn new(
        outbox: Arc<Outbox>,
        generation: GenerationToken,
        last_failure: Option<Arc<S2sFailure>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            outbox,
            generation,
            since: Instant::now(),
            last_failure,
            open_since: OnceLock::new(),
        })
    }

    /// Stanzas are written from here on: our domain is proven.
    pub(super) fn mark_open(&self, proof: Proof) {
        // Nobody else says it.
        let _already_set = self.open_since.set((Instant::now(), proof));
    }

    /// Since when it has been open, and by what our domain was proven.
    pub(super) fn open_since(&self) -> Option<(Instant, Proof)> {
        self.open_since.get().copied()
    }
}

/// Streams that end together when a node stops.
pub(super) struct StreamGeneration {
    abort: CancellationToken,
    streams: TaskTracker,
}

/// Says that a stream is of a generation, until all that it was to carry has its outcome.
#[derive(Debug, Clone)]
pub(super) struct GenerationToken {
    /// The stream is given up.
    pub(super) abort: CancellationToken,
    _streams: TaskTrackerToken,
}

impl StreamGeneration {
    /// Of streams that end with `stop` at the latest.
    pub(super) fn new(stop: &CancellationToken) -> Self {
        Self {
            abort: stop.child_token(),
            streams: TaskTracker::new(),
        }
    }

    /// For a new stream.
    pub(super) fn token(&self) -> GenerationToken {
        GenerationToken {
            abort: self.abort.clone(),
            _streams: self.streams.token(),
        }
    }

    /// Waits until its streams, which have been closed, have ended, and gives them up at `deadline`. Then it takes `bounce_timeout` until
    /// what they had is answered.
    pub(super) async fn end(self, deadline: Instant, bounce_timeout: Duration) {
        self.streams.close();
        if timeout_at(deadline, self.streams.wait()).await.is_err() {
            self.abort.cancel();
            let _timed_out = timeout(bounce_timeout, self.streams.wait()).await;
        }
    }
}
