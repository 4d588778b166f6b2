//! State shared between the federation handle and its stream tasks.
//!
//! The secrets behind this cluster's dialback keys.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use switchyard_listener::{
    Claim, ConnectionLimiter, DialbackSecret, Domain, ListenerMetrics, LogLimit, Outbox,
    OutboxAccount, OutboxLimits,
};
use switchyard_registry::Registry;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::dns::ServerResolver;
use super::failure::{S2sFailure, S2sFailureKind};
use super::outgoing::{DomainPair, PairState, RemoteStream, StreamGeneration};
use super::settings::FederationSettings;
use crate::process::ShardedMap;
use crate::telemetry::meters::Meters;

/// How long a stanza waits for a stream to its server (contract F8).
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum concurrent connection attempts.
const MAX_DIALING: usize = 4096;

/// State shared by all outgoing s2s streams.
pub(super) struct FederationContext {
    /// `None` if federation is disabled.
    pub(super) settings: ArcSwapOption<FederationSettings>,
    pub(super) keys: DialbackKeys,
    pub(super) resolver: ServerResolver,
    pub(super) streams: ShardedMap<DomainPair, PairState>,
    /// Limiters for connection attempts and for established streams. At a limit, the local domain
    /// with the most connections loses its oldest (contract F9).
    pub(super) dialing: Arc<ConnectionLimiter<Domain>>,
    pub(super) established: Arc<ConnectionLimiter<Domain>>,
    /// The memory budget for the streams' outboxes.
    outboxes: Arc<OutboxAccount>,
    pub(super) metrics: Arc<ListenerMetrics>,
    pub(super) meters: Arc<Meters>,
    pub(super) log: LogLimit,
    pub(super) tasks: TaskTracker,
    /// Aborts all streams.
    pub(super) stop: CancellationToken,
    /// The generation that new streams join.
    generation: Mutex<StreamGeneration>,
}

impl FederationContext {
    /// `connections` limits connection attempts and established streams together.
    pub(super) fn new(
        keys: DialbackKeys,
        connections: usize,
        meters: Arc<Meters>,
        outboxes: Arc<OutboxAccount>,
    ) -> Self {
        let dialing = (connections / 2).min(MAX_DIALING);
        let stop = CancellationToken::new();
        Self {
            generation: Mutex::new(StreamGeneration::new(&stop)),
            settings: ArcSwapOption::empty(),
            keys,
            resolver: ServerResolver::default(),
            streams: ShardedMap::default(),
            dialing: ConnectionLimiter::keyed("outgoing s2s connection attempts", dialing),
            established: ConnectionLimiter::keyed("outgoing s2s streams", connections - dialing),
            outboxes,
            metrics: Arc::default(),
            meters,
            log: LogLimit::default(),
            tasks: TaskTracker::new(),
            stop,
        }
    }

    /// The current settings, or an error if federation is disabled.
    pub(super) fn settings(&self) -> Result<Arc<FederationSettings>, S2sFailure> {
        let off = || S2sFailure::new(S2sFailureKind::Refused, "federation is disabled");
        self.settings.load_full().ok_or_else(off)
    }

    /// Creates an unconnected stream in the current generation.
    pub(super) fn new_stream(&self, last_failure: Option<Arc<S2sFailure>>) -> Arc<RemoteStream> {
        let token = self.generation.lock().token();
        RemoteStream::new(self.new_outbox(), token, last_failure)
    }

    /// Starts a new generation, and returns the previous one.
    pub(super) fn next_generation(&self) -> StreamGeneration {
        let next = StreamGeneration::new(&self.stop);
        std::mem::replace(&mut *self.generation.lock(), next)
    }

    pub(super) fn new_outbox(&self) -> Arc<Outbox> {
        Arc::new(Outbox::within(
            OutboxLimits::default(),
            Arc::clone(&self.outboxes),
        ))
    }
}

/// The dialback secrets for local domains (contract F6): `s2s.shared`, or else one that each node
/// generates and publishes in the component table. Any node can therefore verify the keys of all.
pub(crate) struct DialbackKeys {
    registry: Registry,
    shared: ArcSwapOption<DialbackSecret>,
}

impl DialbackKeys {
    pub(crate) fn new(registry: Registry) -> Self {
        Self {
            registry,
            shared: ArcSwapOption::empty(),
        }
    }

    pub(super) fn set_shared(&self, shared: Option<&DialbackSecret>) {
        self.shared.store(shared.cloned().map(Arc::new));
    }

    /// The secret from which this node derives its keys.
    pub(super) fn secret(&self) -> DialbackSecret {
        match &*self.shared.load() {
            Some(shared) => DialbackSecret::clone(shared),
            None => DialbackSecret::new(self.registry.secret().as_ref()),
        }
    }

    /// Whether a node of this cluster generated the key of `claim`.
    pub(super) fn is_own_key(&self, claim: &Claim) -> bool {
        // A node that has no `s2s.shared` yet uses its own secret.
        let others = self.registry.secrets();
        let others = others.iter().filter(|secret| !secret.as_ref().is_empty());
        self.secret().has_made(claim)
            || others
                .map(|secret| DialbackSecret::new(secret.as_ref()))
                .any(|secret| secret.has_made(claim))
    }
}
