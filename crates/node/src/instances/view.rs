//! The instances of the cluster, as this node sees them.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::RwLock;
use switchyard_listener::{Delivery, Domain, Outbox};
use switchyard_registry::{Name, Registration, RegistrationId};

use super::local_components::LocalComponents;
use crate::topology::Topology;

/// The longest wait for the table to say whether the instance of an ended connection is awaited.
pub(crate) const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(2);

/// What the router, rooms and uplinks read about instances: those connected here, and the table.
pub(crate) struct ClusterView {
    /// `general.hosts`.
    pub(crate) hosts: Arc<[Domain]>,
    pub(crate) locals: LocalComponents,
    pub(crate) fenced: FencedOutboxes,
    pub(crate) topology: Arc<dyn Topology>,
}

/// Routes stay valid while this value is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RouteGeneration {
    locals: u64,
    table: u64,
    links: u64,
}

impl ClusterView {
    /// The view of a node that numbers its registrations from `first`.
    pub(crate) fn new(
        hosts: Arc<[Domain]>,
        first: RegistrationId,
        topology: Arc<dyn Topology>,
    ) -> Arc<Self> {
        Arc::new(Self {
            locals: LocalComponents::new(Arc::clone(&hosts), first),
            fenced: FencedOutboxes::default(),
            hosts,
            topology,
        })
    }

    pub(crate) fn generation(&self) -> RouteGeneration {
        RouteGeneration {
            locals: self.locals.generation(),
            table: self.topology.generation(),
            links: self.topology.link_events().phases.count(),
        }
    }

    /// Discards all cached routes and wakes the queue workers.
    pub(crate) fn invalidate(&self) {
        self.locals.changed();
    }

    /// Waits until the generation differs from `seen`.
    pub(crate) async fn changed(&self, seen: RouteGeneration) {
        tokio::select! {
            biased;
            () = self.locals.changes.changed(seen.locals) => {}
            () = self.topology.changed(seen.table) => {}
            () = self.topology.link_events().phases.changed(seen.links) => {}
        }
    }

    /// Whether `row` belongs to this node or to a node with an open link.
    pub(crate) fn is_connected(&self, row: &Registration) -> bool {
        row.node == self.topology.own_node()
            || self.topology.link(row).is_some_and(|link| link.is_open())
    }

    /// The domains at which `name` is reached (contract R4).
    pub(crate) fn domains_of(&self, name: &Name) -> impl Iterator<Item = Domain> {
        let domains = name.domains(&*self.hosts).into_iter();
        domains.filter_map(|it| Domain::prepare(it.as_str()).ok())
    }
}

/// Resumable connections that have broken or been replaced. Their clients bounce whatever this node
/// did not acknowledge, so it must not be delivered late or bounce again.
///
/// Keyed by the address of the outbox, which the weak reference keeps unique.
#[derive(Default)]
pub(crate) struct FencedOutboxes(RwLock<HashMap<usize, Weak<Outbox>>>);

impl FencedOutboxes {
    pub(crate) fn insert(&self, outbox: &Arc<Outbox>) {
        let mut fenced = self.0.write();
        if fenced.len() == fenced.capacity() {
            fenced.retain(|_, it| it.strong_count() > 0);
        }
        fenced.insert(Arc::as_ptr(outbox) as usize, Arc::downgrade(outbox));
    }

    /// Whether a fenced connection sent `delivery`.
    pub(crate) fn sent(&self, delivery: &Delivery) -> bool {
        delivery.origin.as_ref().is_some_and(|origin| {
            let address = Arc::as_ptr(&origin.sender.outbox) as usize;
            self.0.read().contains_key(&address)
        })
    }
}
