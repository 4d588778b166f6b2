//! The events that a blocked queue waits for.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use switchyard_listener::Outbox;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use crate::instances::RouteGeneration;
use crate::router::resolver::Resolver;
use crate::router::route::Sink;

/// A link stops waiting for a silent peer after its grace period, and raises no event when that ends.
const GRACE_CHECK: Duration = Duration::from_millis(250);

/// Why one sender's next batch cannot leave the queue.
pub(super) enum Blocker {
    /// The sink has no room for this many bytes.
    Full(Box<Sink>, usize),
    /// The sender has not read its earlier bounces.
    UnreadBounces(Arc<Outbox>),
    /// The outbox of an ended connection can still return stanzas.
    Unsettled(Arc<Outbox>),
    /// A link can still return stanzas.
    InFlight,
    Until(Instant),
}

/// The blockers of one pass over a queue, with the state from before that pass.
pub(super) struct Blockers {
    pub(super) all: Vec<Blocker>,
    routes: RouteGeneration,
    acknowledgements: u64,
}

impl Blockers {
    pub(super) fn new(resolver: &Resolver) -> Self {
        let acknowledgements = resolver
            .domains
            .cluster
            .topology
            .link_events()
            .progress
            .count();
        Self {
            all: Vec::new(),
            routes: resolver.domains.cluster.generation(),
            acknowledgements,
        }
    }

    /// Waits until another pass can make progress. Events that every queue of the node sees count only after `debounce`.
    pub(super) async fn wait(&self, resolver: &Resolver, wake: &Notify, debounce: Duration) {
        let mut cleared: FuturesUnordered<_> = self.all.iter().map(Blocker::cleared).collect();
        let acknowledged = async {
            if !self.all.iter().any(|it| matches!(it, Blocker::InFlight)) {
                pending::<()>().await;
            }
            resolver
                .domains
                .cluster
                .topology
                .link_events()
                .progress
                .changed(self.acknowledgements)
                .await;
        };
        let shared = async {
            sleep(debounce).await;
            tokio::select! {
                biased;
                () = resolver.domains.cluster.changed(self.routes) => {}
                () = acknowledged => {}
            }
        };
        tokio::select! {
            biased;
            () = wake.notified() => {}
            _ = cleared.next() => {}
            () = shared => {}
        }
    }
}

impl Blocker {
    async fn cleared(&self) {
        match self {
            Self::Full(sink, bytes) => sink.wait_for_room(*bytes).await,
            Self::UnreadBounces(outbox) => outbox.wait_for_reply_room().await,
            Self::Unsettled(outbox) => outbox.settled().await,
            Self::InFlight => sleep(GRACE_CHECK).await,
            Self::Until(deadline) => sleep_until(*deadline).await,
        }
    }
}
