use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use dashmap::DashMap;
use parking_lot::Mutex;
use switchyard_listener::{
    Crowd, Domain, ListenerMetrics, LogLimit, Outbox, OutboxAccount, OutboxLimits, Source,
};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::dns::Names;
use super::failure::{Failure, FailureKind};
use super::keys::Keys;
use super::outgoing::{Generation, Pair, RemoteStream, State};
use super::settings::Settings;
use crate::telemetry::meters::Meters;

/// How long a stanza waits until its server is reached (contract F8).
pub(super) const PATIENCE: Duration = Duration::from_secs(30);
/// Servers that are dialled at the same time, at most.
const DIALLED: usize = 4096;

/// What all streams to servers of elsewhere have in common.
pub(super) struct Common {
    /// `None`: there is no federation.
    pub(super) settings: ArcSwapOption<Settings>,
    pub(super) keys: Keys,
    pub(super) names: Names,
    pub(super) streams: DashMap<Pair, State>,
    /// Servers that are being dialled, and those that are written to. Where there are too many, the domain of ours with
    /// the most of them loses its oldest (contract F9).
    pub(super) dialled: Arc<Crowd<Own>>,
    pub(super) reached: Arc<Crowd<Own>>,
    /// What waits to be written on them.
    outboxes: Arc<OutboxAccount>,
    pub(super) metrics: Arc<ListenerMetrics>,
    pub(super) meters: Arc<Meters>,
    pub(super) log: LogLimit,
    pub(super) tasks: TaskTracker,
    /// Whatever is not written by now never is.
    pub(super) stop: CancellationToken,
    /// The streams that are there before the next one begins.
    generation: Mutex<Generation>,
}

/// A domain of ours that has others dialled.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Own(pub(super) Domain);

impl fmt::Display for Own {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Source for Own {
    fn site(&self) -> Self {
        self.clone()
    }
}

impl Common {
    /// With at most `connections`.
    pub(super) fn new(
        keys: Keys,
        connections: usize,
        meters: Arc<Meters>,
        outboxes: Arc<OutboxAccount>,
    ) -> Self {
        let dialled = (connections / 2).min(DIALLED);
        let stop = CancellationToken::new();
        Self {
            generation: Mutex::new(Generation::new(&stop)),
            settings: ArcSwapOption::empty(),
            keys,
            names: Names::default(),
            streams: DashMap::default(),
            dialled: Crowd::of("outgoing s2s connection attempts", dialled),
            reached: Crowd::of("outgoing s2s streams", connections - dialled),
            outboxes,
            metrics: Arc::default(),
            meters,
            log: LogLimit::default(),
            tasks: TaskTracker::new(),
            stop,
        }
    }

    /// How servers are dealt with now.
    pub(super) fn settings(&self) -> Result<Arc<Settings>, Failure> {
        let off = || Failure::new(FailureKind::Refused, "federation is disabled");
        self.settings.load_full().ok_or_else(off)
    }

    /// A stream that is to be opened.
    pub(super) fn new_stream(&self, last_failure: Option<Arc<Failure>>) -> Arc<RemoteStream> {
        let token = self.generation.lock().token();
        RemoteStream::new(self.new_outbox(), token, last_failure)
    }

    /// Begins another generation, and gives the one before.
    pub(super) fn next_generation(&self) -> Generation {
        let next = Generation::new(&self.stop);
        std::mem::replace(&mut *self.generation.lock(), next)
    }

    pub(super) fn new_outbox(&self) -> Arc<Outbox> {
        Arc::new(Outbox::within(
            OutboxLimits::default(),
            Arc::clone(&self.outboxes),
        ))
    }
}
