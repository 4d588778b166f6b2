//! A simulated component table and simulated peers behind real links.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use switchyard_listener::Domain;
use switchyard_registry::{DomainKey, Name, NodeId, Registration};
use tokio::time::{Instant, sleep};

use crate::federation::Federation;
use crate::peer::{Link, LinkEvents};
use crate::router::topology::Topology;
use crate::signal::Signal;

pub(super) const OWN: NodeId = NodeId(0);
pub(super) const HOLD: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Cluster {
    rows: Mutex<Vec<Registration>>,
    left: Mutex<BTreeMap<String, Instant>>,
    /// Committed changes that this node has not applied. Each adds or updates its row, or removes it if it is there.
    pub(super) log: Mutex<VecDeque<Registration>>,
    pub(super) links: Mutex<BTreeMap<NodeId, Arc<Link>>>,
    pub(super) events: Arc<LinkEvents>,
    pub(super) has_no_quorum: AtomicBool,
    changes: Signal,
}

impl Cluster {
    /// Applies one committed change. False if there is none.
    pub(super) fn apply(&self) -> bool {
        let Some(row) = self.log.lock().pop_front() else {
            return false;
        };
        let mut rows = self.rows.lock();
        if rows.contains(&row) {
            rows.retain(|it| *it != row);
            self.left
                .lock()
                .insert(row.name.domain.to_string(), Instant::now());
        } else {
            rows.retain(|it| it.id != row.id);
            rows.push(row);
        }
        self.changes.raise();
        true
    }
}

impl Topology for Cluster {
    fn own_node(&self) -> NodeId {
        OWN
    }

    fn is_last_node(&self) -> bool {
        false
    }

    fn has_lease(&self) -> bool {
        !self.has_no_quorum.load(Ordering::Relaxed)
    }

    fn supports_replicas(&self) -> bool {
        true
    }

    fn generation(&self) -> u64 {
        self.changes.count()
    }

    fn changed(&self, seen: u64) -> BoxFuture<'_, ()> {
        Box::pin(self.changes.changed(seen))
    }

    fn lookup(&self, name: &str) -> Option<Arc<[Registration]>> {
        let rows: Arc<[_]> = self
            .rows
            .lock()
            .iter()
            .filter(|it| it.name.domain.as_str() == name)
            .cloned()
            .collect();
        (!rows.is_empty()).then_some(rows)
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
            sleep(Duration::from_millis(if has_quorum { 5 } else { 2000 })).await;
            has_quorum
        })
    }

    fn link(&self, row: &Registration) -> Option<Arc<Link>> {
        self.links
            .lock()
            .get(&row.node)
            .filter(|it| it.peer().incarnation == row.incarnation)
            .cloned()
    }

    fn busy_links(&self) -> Vec<Arc<Link>> {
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
