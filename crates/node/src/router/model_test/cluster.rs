//! A simulated component table and simulated peers behind real links.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use switchyard_listener::Domain;
use switchyard_registry::{
    ConnectionKey, DomainKey, InstanceRecord, Listing, Name, NodeId, RegisteredInstance,
    Registration,
};
use tokio::time::{Instant, sleep};

use crate::federation::Federation;
use crate::peer::{LinkEvents, PeerLink};
use crate::signal::Signal;
use crate::topology::Topology;

pub(super) const OWN: NodeId = NodeId(0);
pub(super) const HOLD: Duration = Duration::from_secs(2);

/// A committed change of the table.
pub(super) enum Entry {
    /// Adds or updates a row, in place of any other row of its instance.
    Put(Registration, Option<InstanceRecord>),
    /// The instance of this connection is awaited.
    Await(ConnectionKey),
    Remove(ConnectionKey),
}

struct Row {
    registration: Registration,
    record: Option<InstanceRecord>,
    is_awaited: bool,
}

impl Row {
    fn key(&self) -> ConnectionKey {
        (self.registration.node, self.registration.id)
    }
}

#[derive(Default)]
pub(super) struct Cluster {
    rows: Mutex<Vec<Row>>,
    left: Mutex<BTreeMap<String, Instant>>,
    /// The entries that this node has not applied.
    pub(super) log: Mutex<VecDeque<Entry>>,
    pub(super) links: Mutex<BTreeMap<NodeId, Arc<PeerLink>>>,
    pub(super) events: Arc<LinkEvents>,
    pub(super) has_no_quorum: AtomicBool,
    /// Quorum reads are slow, and the lease still runs.
    pub(super) is_electing: AtomicBool,
    changes: Signal,
}

impl Cluster {
    /// Applies one committed change. False if there is none.
    pub(super) fn apply(&self) -> bool {
        let Some(entry) = self.log.lock().pop_front() else {
            return false;
        };
        let mut rows = self.rows.lock();
        match entry {
            Entry::Put(registration, record) => {
                let new = Row {
                    registration,
                    record,
                    is_awaited: false,
                };
                let instance = |row: &Row| row.record.map_or_else(|| row.key(), |it| it.instance.0);
                rows.retain(|it| instance(it) != instance(&new));
                rows.push(new);
            }
            Entry::Await(key) | Entry::Remove(key) => {
                if let Some(row) = rows.iter_mut().find(|it| it.key() == key && !it.is_awaited) {
                    row.is_awaited = true;
                    let name = row.registration.name.domain.to_string();
                    self.left.lock().insert(name, Instant::now());
                }
                rows.retain(|it| it.key() != key || matches!(entry, Entry::Await(_)));
            }
        }
        self.changes.raise();
        true
    }
}

impl Topology for Cluster {
    fn own_node(&self) -> NodeId {
        OWN
    }

    fn revision(&self) -> u64 {
        self.generation()
    }

    fn node_rank(&self) -> u32 {
        0
    }

    fn is_last_node(&self) -> bool {
        false
    }

    fn is_reachable(&self, _node: NodeId) -> bool {
        true
    }

    fn is_impaired(&self, _domain: &Domain) -> bool {
        !self.has_lease()
    }

    fn lease_start(&self) -> Option<Instant> {
        None
    }

    fn was_out_of_contact(&self, _: Duration) -> bool {
        !self.has_lease()
    }

    fn is_server_domain(&self, _: &Domain) -> bool {
        false
    }

    fn has_lease(&self) -> bool {
        !self.has_no_quorum.load(Ordering::Relaxed)
    }

    fn generation(&self) -> u64 {
        self.changes.count()
    }

    fn changed(&self, seen: u64) -> BoxFuture<'_, ()> {
        Box::pin(self.changes.changed(seen))
    }

    fn lookup(&self, name: &str) -> Option<Arc<Vec<Registration>>> {
        Some(self.listing(name).rows).filter(|it| !it.is_empty())
    }

    fn listing(&self, name: &str) -> Listing {
        let rows = self.rows.lock();
        let rows = || {
            rows.iter()
                .filter(|it| it.registration.name.domain.as_str() == name)
        };
        let registered = |it: &Row| {
            Some(RegisteredInstance::new(
                it.registration.clone(),
                it.record?,
                it.is_awaited,
            ))
        };
        Listing::new(
            rows()
                .filter(|it| !it.is_awaited)
                .map(|it| it.registration.clone())
                .collect(),
            rows().filter_map(registered).collect(),
        )
    }

    fn names_of(&self, domain: &Domain) -> Vec<Name> {
        vec![Name::of_domain(DomainKey::prepared(domain.clone()))]
    }

    fn absence(&self, domain: &Domain) -> Option<(Instant, Duration)> {
        Some((*self.left.lock().get(domain.as_str())?, HOLD))
    }

    fn left_at(&self, name: &str) -> Instant {
        self.left
            .lock()
            .get(name)
            .copied()
            .unwrap_or_else(Instant::now)
    }

    fn confirm(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            let has_quorum = !self.has_no_quorum.load(Ordering::Relaxed);
            while has_quorum && self.apply() {}
            let is_quick = has_quorum && !self.is_electing.load(Ordering::Relaxed);
            sleep(Duration::from_millis(if is_quick { 5 } else { 2000 })).await;
            has_quorum
        })
    }

    fn link(&self, row: &Registration) -> Option<Arc<PeerLink>> {
        self.links
            .lock()
            .get(&row.node)
            .filter(|it| it.peer().incarnation == row.incarnation)
            .cloned()
    }

    /// A sender continues on this node after its move, so its bounces always have a route.
    fn has_open_link(&self) -> bool {
        true
    }

    fn busy_links(&self) -> Vec<Arc<PeerLink>> {
        self.links
            .lock()
            .values()
            .filter(|it| it.is_busy())
            .cloned()
            .collect()
    }

    fn link_events(&self) -> &LinkEvents {
        &self.events
    }

    fn federation(&self) -> Option<&Arc<Federation>> {
        None
    }
}
