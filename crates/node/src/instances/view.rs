//! The instances of the cluster, as this node sees them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use switchyard_listener::{CommandProgress, Domain};
use switchyard_registry::{
    Delta, Name, Registration, RegistrationId, Registry, TableChange, TableUpdate,
};

use super::changes::DomainChanges;
use super::local_components::LocalComponents;
use super::local_instance::LocalInstance;
use crate::topology::Topology;

/// A connector reports within this time that it has started its command, unless it is too old to.
const START_REPORT: Duration = Duration::from_secs(1);

/// What the router, rooms and uplinks read about instances: those connected here, and the table.
pub(crate) struct ClusterView {
    /// `general.hosts`.
    pub(crate) hosts: Arc<[Domain]>,
    pub(crate) locals: LocalComponents,
    /// Only the removals that leave a domain with at most one row. Its instances can wait for those
    /// without waking at each login.
    pub(super) last_siblings: DomainChanges,
    pub(crate) topology: Arc<Topology>,
    /// The node is stopping or drained, so its instances move and senders no longer wait for room.
    pub(crate) is_stopping: AtomicBool,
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
        topology: Arc<Topology>,
    ) -> Arc<Self> {
        Arc::new(Self {
            locals: LocalComponents::new(Arc::clone(&hosts), first),
            last_siblings: DomainChanges::new(Arc::clone(&hosts)),
            hosts,
            topology,
            is_stopping: AtomicBool::new(false),
        })
    }

    pub(crate) fn generation(&self) -> RouteGeneration {
        RouteGeneration {
            locals: self.locals.generation(),
            table: self.topology.generation(),
            links: self.topology.link_events().phases.count(),
        }
    }

    /// Whether the connection of `instance` continues an earlier one (contract C3).
    pub(crate) fn has_resumed(&self, instance: &LocalInstance) -> bool {
        let key = (self.topology.own_node(), instance.registration);
        instance.token.is_some()
            && self.domains_of(&instance.name).any(|domain| {
                let listing = self.topology.listing(domain.as_str());
                listing
                    .seat(key, false)
                    .is_some_and(|it| it.seat.resumptions > 0)
            })
    }

    /// Whether `instance` is a connector whose command has yet to connect (contract C7).
    pub(crate) fn awaits_command(&self, instance: &LocalInstance) -> bool {
        instance.runs_command
            && match instance.outbox.meter().command_progress() {
                CommandProgress::Waiting | CommandProgress::Started => true,
                CommandProgress::Permitted(at) => {
                    at.elapsed() < START_REPORT && !self.has_resumed(instance)
                }
                CommandProgress::Connected => false,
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

    /// Passes the changes of the table and the links to [`LocalComponents::by_domain`]. Never returns.
    pub(super) async fn report_changes(self: Arc<Self>) {
        let (this, links) = (Arc::clone(&self), &self.topology.link_events().phases);
        let mut seen = links.count();
        let _observer = (self.topology.registry).observe_table(move |it| this.report_rows(&it));
        loop {
            links.changed(seen).await;
            seen = links.count();
            self.locals.by_domain.raise_all();
        }
    }

    fn report_rows(&self, update: &TableUpdate) {
        let changes = &self.locals.by_domain;
        match update {
            TableUpdate::Entry(delta) => {
                changes.raise_rows(delta);
                self.report_last_siblings(delta);
            }
            TableUpdate::Whole(rows) => {
                changes.raise_all();
                changes.raise_rows(rows);
                self.last_siblings.raise_rows(rows);
            }
        }
    }

    fn report_last_siblings(&self, delta: &Delta) {
        for change in &delta.changes {
            if let TableChange::Removed(row) = change
                && let domains = row.domains()
                && let mut rows = domains.iter().map(|it| self.topology.lookup(it.as_str()))
                && rows.any(|rows| rows.is_none_or(|rows| rows.len() <= 1))
            {
                (self.last_siblings).raise(&row.registration.name.domain, &domains);
            }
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

    /// Whether this node is stopping after most others have left, so that its lease runs out.
    pub(crate) fn is_last_to_stop(&self, registry: &Registry) -> bool {
        self.is_stopping.load(Ordering::Relaxed) && !registry.has_joined_majority()
    }
}
