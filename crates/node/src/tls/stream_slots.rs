//! Keeps the API's connections that have a stream, such as a `Watch`, from being evicted.

use std::sync::{Arc, Weak};

use switchyard_listener::{ConnectionLimiter, ConnectionPermit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Bounds their memory, however many files the node may open.
const MAX_CONNECTIONS: usize = 10_240;
/// Streams leave so many descriptors to components, or half of them if that is less.
const LEFT_TO_COMPONENTS: usize = 1024;

/// The room for those connections. They use descriptors that components do not need, and then those
/// of the API's idle connections.
#[derive(Debug)]
pub(crate) struct StreamSlots {
    free: Arc<Semaphore>,
    components: Arc<Semaphore>,
    left_to_components: usize,
    api: Arc<Semaphore>,
    /// Never evicts.
    kept: Arc<ConnectionLimiter>,
}

/// The room for one connection, which its streams share. Afterwards it can be evicted again.
#[derive(Debug)]
pub(crate) struct StreamSlot {
    _permits: [OwnedSemaphorePermit; 2],
    connection: Weak<ConnectionPermit>,
    authenticated: Arc<ConnectionLimiter>,
}

impl StreamSlots {
    pub(crate) fn new(components: &Arc<Semaphore>, api: Arc<Semaphore>) -> Self {
        Self {
            free: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
            components: Arc::clone(components),
            left_to_components: LEFT_TO_COMPONENTS.min(components.available_permits() / 2),
            api,
            kept: ConnectionLimiter::new("API", usize::MAX),
        }
    }

    /// A slot for `connection`, if one is free. Afterwards the connection returns to `authenticated`.
    pub(super) fn acquire(
        &self,
        connection: &Arc<ConnectionPermit>,
        authenticated: &Arc<ConnectionLimiter>,
    ) -> Option<Arc<StreamSlot>> {
        let descriptors = match self.components.available_permits() > self.left_to_components {
            true => &self.components,
            false => &self.api,
        };
        let [slot, descriptor] =
            [&self.free, descriptors].map(|it| Arc::clone(it).try_acquire_owned());
        let slot = Arc::new(StreamSlot {
            _permits: [slot.ok()?, descriptor.ok()?],
            connection: Arc::downgrade(connection),
            authenticated: Arc::clone(authenticated),
        });
        connection.transfer_to(&self.kept);
        Some(slot)
    }
}

impl Drop for StreamSlot {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.upgrade() {
            connection.transfer_to(&self.authenticated);
        }
    }
}
