//! The state that sessions share.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use switchyard_registry::Routes;

use crate::entity::Entity;
use crate::router::dispatcher::Dispatcher;

/// What all sessions of a node share.
pub(crate) struct SessionContext {
    pub(super) dispatcher: Arc<Dispatcher>,
    pub(crate) entity: Entity,
    pub(super) routes: Arc<Routes>,
    /// How long a sender waits for a full queue before it gets `resource-constraint` (contract D3).
    timeout: Duration,
    /// Route cache entries in all sessions.
    pub(super) cached: Arc<AtomicUsize>,
    /// Bytes that all sessions are coalescing.
    pub(super) buffered: AtomicUsize,
}

impl SessionContext {
    pub(crate) fn new(
        dispatcher: Arc<Dispatcher>,
        entity: Entity,
        routes: Arc<Routes>,
        timeout: Duration,
    ) -> Arc<Self> {
        Arc::new(Self {
            dispatcher,
            entity,
            routes,
            timeout,
            cached: Arc::default(),
            buffered: AtomicUsize::new(0),
        })
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.dispatcher
            .cluster
            .is_stopping
            .load(std::sync::atomic::Ordering::Relaxed)
    }

    pub(super) fn timeout(&self) -> Duration {
        if self.is_stopping() {
            Duration::ZERO
        } else {
            self.timeout
        }
    }
}
