//! The state of outgoing streams, and the generations in which they are shut down.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use switchyard_listener::{Domain, Outbox, Proof};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::failure::S2sFailure;

/// A local and a remote domain. Each pair has one outgoing stream (contract F4).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct DomainPair {
    pub(super) own: Domain,
    pub(super) remote: Domain,
}

/// The state of a domain pair.
pub(super) enum PairState {
    /// The stream is connecting or open.
    Open(Arc<RemoteStream>),
    /// The last attempt failed. Stanzas bounce at once until `until`.
    Failed {
        until: Instant,
        retry_delay: Duration,
        why: Arc<S2sFailure>,
    },
}

/// An outgoing stream. It exists from its first stanza on, before it is connected.
pub(super) struct RemoteStream {
    pub(super) outbox: Arc<Outbox>,
    pub(super) since: Instant,
    /// Why the previous attempt failed, if it did.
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

    /// Records that the local domain is authenticated, so stanzas can be written.
    pub(super) fn mark_open(&self, proof: Proof) {
        // Only the stream's driver calls this, and only once.
        let _already_set = self.open_since.set((Instant::now(), proof));
    }

    /// When the stream opened, and how the local domain was authenticated.
    pub(super) fn open_since(&self) -> Option<(Instant, Proof)> {
        self.open_since.get().copied()
    }
}

/// Streams that end together when a node stops.
pub(super) struct StreamGeneration {
    abort: CancellationToken,
    streams: TaskTracker,
}

/// Keeps a generation from ending until every stanza of one stream has an outcome.
#[derive(Debug, Clone)]
pub(super) struct GenerationToken {
    /// Aborts the stream.
    pub(super) abort: CancellationToken,
    _streams: TaskTrackerToken,
}

impl StreamGeneration {
    /// Creates a generation whose streams are also aborted by `stop`.
    pub(super) fn new(stop: &CancellationToken) -> Self {
        Self {
            abort: stop.child_token(),
            streams: TaskTracker::new(),
        }
    }

    /// A token for a new stream.
    pub(super) fn token(&self) -> GenerationToken {
        GenerationToken {
            abort: self.abort.clone(),
            _streams: self.streams.token(),
        }
    }

    /// Waits for the generation's streams, which must have been closed, to end. At `deadline` it
    /// aborts them, and waits up to `bounce_timeout` for their stanzas to bounce.
    pub(super) async fn end(self, deadline: Instant, bounce_timeout: Duration) {
        self.streams.close();
        if timeout_at(deadline, self.streams.wait()).await.is_err() {
            self.abort.cancel();
            let _timed_out = timeout(bounce_timeout, self.streams.wait()).await;
        }
    }
}
