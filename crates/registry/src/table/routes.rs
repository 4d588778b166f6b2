//! The concurrent index from domains to instances that routing reads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use dashmap::DashMap;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use super::command::Name;
use super::component_table::RegistryTable;
use super::delta::{Delta, FullRow, NodeInfo, TableChange};
use crate::record::is_routable;
use crate::timers::MAX_HOLD;
use crate::{
    ConnectionKey, DomainKey, Incarnation, InstanceRecord, NodeId, RegisteredInstance, Registration,
};

/// The routing index over this node's copy of the component table, as of the last applied log
/// entry. Reads never wait for Raft.
#[derive(Debug, Default)]
pub struct Routes {
    generation: AtomicU64,
    /// Notified with each change.
    changed: Notify,
    /// The instances reached at each domain, by name or by prefix (contract R4).
    domains: DashMap<DomainKey, Listing>,
    /// The holders of each prefix, for [`Self::list`].
    prefixes: DashMap<DomainKey, Listing>,
    /// Number of component registrations.
    count: AtomicUsize,
    nodes: Mutex<JoinedNodes>,
    departures: DomainDepartures,
}

/// The instances of one domain at one moment.
#[derive(Debug, Clone, Default)]
pub struct Listing {
    /// The connected ones, in order of their keys.
    pub rows: Arc<Vec<Registration>>,
    /// Those that have an instance record: the connected and then the awaited ones, each in order
    /// of their keys.
    pub seats: Arc<Vec<RegisteredInstance>>,
}

impl Listing {
    /// Creates a listing.
    #[must_use]
    pub fn new(mut rows: Vec<Registration>, mut seats: Vec<RegisteredInstance>) -> Self {
        rows.sort_by_key(key_of);
        seats.sort_by_key(seat_order);
        rows.shrink_to_fit();
        seats.shrink_to_fit();
        Self {
            rows: rows.into(),
            seats: seats.into(),
        }
    }

    /// The row of the connection `key`.
    #[must_use]
    pub fn row(&self, key: ConnectionKey) -> Option<&Registration> {
        let at = self.rows.binary_search_by_key(&key, key_of);
        self.rows.get(at.ok()?)
    }

    /// The connected or the awaited instance whose latest connection is `key`.
    #[must_use]
    pub fn seat(&self, key: ConnectionKey, is_awaited: bool) -> Option<&RegisteredInstance> {
        let at = (self.seats).binary_search_by_key(&(is_awaited, key), seat_order);
        self.seats.get(at.ok()?)
    }

    /// Adds a connected instance. Copies the others only if a reader still has them.
    fn add(&mut self, row: &Registration, record: Option<InstanceRecord>) {
        let at = self.rows.partition_point(|it| key_of(it) < key_of(row));
        insert(&mut self.rows, at, row.clone());
        if let Some(record) = record {
            let seat = RegisteredInstance::new(row.clone(), record, false);
            let at = (self.seats).partition_point(|it| seat_order(it) < seat_order(&seat));
            insert(&mut self.seats, at, seat);
        }
    }
}

fn insert<T: Clone>(list: &mut Arc<Vec<T>>, at: usize, item: T) {
    let list = Arc::make_mut(list);
    if list.is_empty() {
        // Most domains have one instance.
        list.reserve_exact(1);
    }
    list.insert(at, item);
}

const fn key_of(row: &Registration) -> ConnectionKey {
    (row.node, row.id)
}

const fn seat_order(seat: &RegisteredInstance) -> (bool, ConnectionKey) {
    (seat.is_awaited, seat.key())
}

/// When this process saw each domain lose its last holder. The table itself has no clock.
#[derive(Debug)]
struct DomainDepartures {
    /// The process's start, which is assumed for departures that it has not seen.
    since: Instant,
    left: DashMap<DomainKey, Instant>,
}

/// Number of departures from which old ones are pruned.
const PRUNE_THRESHOLD: usize = 64 * 1024;

/// The start or end of a node's incarnation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeEvent {
    /// The node has joined. If it had an earlier incarnation, [`Self::Gone`] was sent for it first.
    Joined {
        /// The node.
        id: NodeId,
        /// Its name, address and incarnation.
        info: NodeInfo,
    },
    /// The node has left, expired or rejoined. Nothing of this incarnation is ever routable again.
    Gone {
        /// The node.
        id: NodeId,
        /// The incarnation that has ended.
        incarnation: Incarnation,
    },
}

#[derive(Debug, Default)]
struct JoinedNodes {
    joined: BTreeMap<NodeId, NodeInfo>,
    /// Unbounded, because nodes join and leave rarely, and a subscriber that stops reading drops
    /// its receiver.
    subscribers: Vec<mpsc::UnboundedSender<NodeEvent>>,
}

// === impl Routes ===

impl Routes {
    /// Increases with each change to the table. A lookup stays valid as long as the generation read
    /// *before* it is unchanged.
    #[must_use]
    pub fn generation(&self) -> u64 {
        // Pairs with the release in `apply`, so a reader of a generation also sees its changes.
        self.generation.load(Ordering::Acquire)
    }

    /// Waits until the generation differs from `seen`.
    pub async fn changed(&self, seen: u64) {
        loop {
            let changed = self.changed.notified();
            if self.generation() != seen {
                return;
            }
            changed.await;
        }
    }

    /// The connected instances reached at the prepared `domain`: by name, or by a prefix under a
    /// host that their node serves (contract R4). The slice is never empty.
    #[must_use]
    pub fn lookup(&self, domain: &str) -> Option<Arc<Vec<Registration>>> {
        let rows = Arc::clone(&self.domains.get(domain)?.rows);
        (!rows.is_empty()).then_some(rows)
    }

    /// Like [`Self::lookup`], with the instance records.
    #[must_use]
    pub fn listing(&self, domain: &str) -> Listing {
        let listing = self.domains.get(domain);
        listing.map(|it| it.clone()).unwrap_or_default()
    }

    /// The node `id`, if it is joined.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<NodeInfo> {
        self.nodes.lock().joined.get(&id).cloned()
    }

    /// All joined nodes.
    #[must_use]
    pub fn nodes(&self) -> Vec<(NodeId, NodeInfo)> {
        let nodes = self.nodes.lock();
        let nodes = nodes.joined.iter();
        nodes.map(|(id, info)| (*id, info.clone())).collect()
    }

    /// When this process saw the last holder of `domain` leave. Rows that were never routable, such
    /// as that of an uplink which is being dialled, do not count.
    #[must_use]
    pub fn left_at(&self, domain: &str) -> Instant {
        let left = self.departures.left.get(domain);
        left.map_or(self.departures.since, |at| *at)
    }

    /// The number of registered components.
    #[must_use]
    pub fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// All components. Not an atomic snapshot, which is enough for disco#items.
    #[must_use]
    pub fn list(&self) -> Vec<Registration> {
        let mut all = Vec::with_capacity(self.count());
        for (index, is_subdomain) in [(&self.domains, false), (&self.prefixes, true)] {
            for entry in index {
                let routes = entry.value().rows.iter();
                let is_shown = |route: &&Registration| {
                    route.name.is_subdomain == is_subdomain && route.name.domain.is_domain()
                };
                let routes = routes.filter(is_shown);
                all.extend(routes.cloned());
            }
        }
        // The order of the maps differs from one process to the next.
        all.sort_unstable_by_key(|route| (route.node, route.id));
        all
    }

    /// Subscribes to node events until the registry is dropped. Starts with a [`NodeEvent::Joined`]
    /// for each joined node.
    #[must_use]
    pub fn subscribe_nodes(&self) -> mpsc::UnboundedReceiver<NodeEvent> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut nodes = self.nodes.lock();
        for (id, info) in &nodes.joined {
            let event = NodeEvent::Joined {
                id: *id,
                info: info.clone(),
            };
            // Cannot fail: the receiver is still in scope.
            let _ = sender.send(event);
        }
        nodes.subscribers.push(sender);
        receiver
    }

    /// Updates the index for `delta`. `table` is the state after it.
    pub(crate) fn apply(&self, table: &RegistryTable, delta: &Delta) {
        // Listings that only gain rows are extended. Each of the others is rebuilt once.
        let mut is_rebuilt = BTreeMap::new();
        for change in &delta.changes {
            if let TableChange::Removed(row)
            | TableChange::Updated(row)
            | TableChange::Awaited(row) = change
            {
                is_rebuilt.extend(listed_under(row).map(|name| (name, false)));
            }
        }
        for change in &delta.changes {
            match change {
                TableChange::Added(row) => {
                    self.refresh(table, row, &mut is_rebuilt);
                    self.count
                        .fetch_add(component_count(row), Ordering::Relaxed);
                }
                TableChange::Removed(row) => {
                    self.record_departure(table, row);
                    self.refresh(table, row, &mut is_rebuilt);
                    self.count
                        .fetch_sub(component_count(row), Ordering::Relaxed);
                }
                TableChange::Updated(row) | TableChange::Awaited(row) => {
                    self.refresh(table, row, &mut is_rebuilt)
                }
                TableChange::NodeJoined { id, info } => self.nodes.lock().join(*id, info),
                TableChange::NodeGone {
                    id, incarnation, ..
                } => self.nodes.lock().end(*id, *incarnation),
            }
        }
        if !delta.changes.is_empty() {
            self.invalidate();
        }
    }

    /// Starts a new generation. Routes also depend on the away domains, which have no deltas.
    pub(crate) fn invalidate(&self) {
        self.generation.fetch_add(1, Ordering::Release);
        self.changed.notify_waiters();
    }

    /// Updates the listings of `row`. `is_rebuilt` has those that the delta does not only add to.
    fn refresh(&self, table: &RegistryTable, row: &FullRow, is_rebuilt: &mut BTreeMap<Name, bool>) {
        for name in listed_under(row) {
            let (index, record) = match name.is_subdomain {
                true => (&self.prefixes, None),
                false => (&self.domains, row.record),
            };
            match is_rebuilt.get_mut(&name) {
                None => (index.entry(name.domain).or_default()).add(&row.registration, record),
                Some(true) => {}
                Some(is_rebuilt) => {
                    *is_rebuilt = true;
                    set(index, name.domain.clone(), build_listing(table, &name));
                }
            }
        }
    }

    /// Notes the domains whose last routable row was `row`.
    fn record_departure(&self, table: &RegistryTable, row: &FullRow) {
        for domain in row.domains() {
            let name = Name::of_domain(domain);
            let mut others = table.overlapping(&name, row.registration.node);
            if is_routable(&row.registration)
                && !others.any(|(name, row)| is_routable(&table.registration(name, row)))
            {
                self.departures.record(name.domain);
            }
        }
    }
}

/// The domains and the prefix whose listings have `row`.
fn listed_under(row: &FullRow) -> impl Iterator<Item = Name> {
    let prefix = Some(&row.registration.name).filter(|name| name.is_subdomain);
    let domains = row.domains().into_iter().map(Name::of_domain);
    domains.chain(prefix.cloned())
}

fn build_listing(table: &RegistryTable, name: &Name) -> Listing {
    if name.is_subdomain {
        let rows = table.holders(name).iter();
        let rows = rows.map(|row| table.registration(name, row));
        return Listing::new(rows.collect(), Vec::new());
    }
    let rows = table.instances(&name.domain).into_iter();
    let rows = rows.map(|(name, row)| table.registration(&name, row));
    Listing::new(rows.collect(), table.registered_instances(&name.domain))
}

/// 1 if the row belongs to a component, otherwise 0.
fn component_count(row: &FullRow) -> usize {
    usize::from(row.registration.name.domain.is_domain())
}

fn set(index: &DashMap<DomainKey, Listing>, domain: DomainKey, listing: Listing) {
    if listing.rows.is_empty() && listing.seats.is_empty() {
        index.remove(&domain);
    } else {
        index.insert(domain, listing);
    }
}

// === impl DomainDepartures ===

impl Default for DomainDepartures {
    fn default() -> Self {
        Self {
            since: Instant::now(),
            left: DashMap::new(),
        }
    }
}

impl DomainDepartures {
    fn record(&self, domain: DomainKey) {
        let known = self.left.len();
        // Prune only at powers of two, because all entries may be recent: a failed node can take
        // 100,000 domains with it.
        if known >= PRUNE_THRESHOLD && known.is_power_of_two() {
            self.left.retain(|_, at| at.elapsed() < MAX_HOLD);
        }
        self.left.insert(domain, Instant::now());
    }
}

// === impl JoinedNodes ===

impl JoinedNodes {
    fn join(&mut self, id: NodeId, info: &NodeInfo) {
        self.joined.insert(id, info.clone());
        self.publish(&NodeEvent::Joined {
            id,
            info: info.clone(),
        });
    }

    fn end(&mut self, id: NodeId, incarnation: Incarnation) {
        self.joined.remove(&id);
        self.publish(&NodeEvent::Gone { id, incarnation });
    }

    fn publish(&mut self, event: &NodeEvent) {
        self.subscribers
            .retain(|subscriber| subscriber.send(event.clone()).is_ok());
    }
}

#[cfg(test)]
mod tests {
    use super::super::command::{RowChange, RowChanges, TableCommand};
    use super::*;
    use crate::{Claim, NewRegistration, RegistrationId};

    /// Applies `command` at log index `revision`.
    fn apply(routes: &Routes, table: &mut RegistryTable, revision: u64, command: &TableCommand) {
        let mut delta = Delta::new(revision);
        table.apply(revision, command, &mut delta);
        routes.apply(table, &delta);
        assert_eq!(routes.count(), routes.list().len(), "{command:?}");
    }

    #[test]
    fn the_count_follows_every_kind_of_change() {
        let (routes, mut table) = (Routes::default(), RegistryTable::default());
        let joined = |node| TableCommand::NodeJoined {
            node: NodeId(node),
            name: format!("n{node}"),
            address: String::new(),
            boot: 1,
            hosts: [DomainKey::prepared("example")].into(),
            secret: Default::default(),
            version: crate::ClusterVersion::CURRENT,
        };
        apply(&routes, &mut table, 1, &joined(1));
        apply(&routes, &mut table, 2, &joined(2));
        let name = |is_subdomain| Name {
            domain: DomainKey::prepared("a.example"),
            is_subdomain,
        };
        let register = |is_subdomain, id| {
            RowChange::plain(NewRegistration {
                name: name(is_subdomain),
                id: RegistrationId(id),
                hidden: false,
                internal: false,
                hold_ms: 0,
                claim: Claim::Shared,
            })
        };
        let unregister = RowChange::Unregister(name(false), RegistrationId(3), None);
        let changes = |node, sequence, change| {
            TableCommand::Changes(RowChanges {
                node: NodeId(node),
                incarnation: Incarnation(node),
                sequence,
                changes: vec![change],
            })
        };
        // Add two holders and a prefix, replace one holder's connection, then remove that holder.
        apply(&routes, &mut table, 3, &changes(1, 1, register(false, 1)));
        apply(&routes, &mut table, 4, &changes(2, 1, register(false, 1)));
        apply(&routes, &mut table, 5, &changes(2, 2, register(true, 2)));
        apply(&routes, &mut table, 6, &changes(1, 2, register(false, 3)));
        assert_eq!(routes.count(), 3);
        apply(&routes, &mut table, 7, &changes(1, 3, unregister));
        assert_eq!(routes.count(), 2);
        let left = TableCommand::NodeLeft {
            node: NodeId(2),
            incarnation: Incarnation(2),
        };
        apply(&routes, &mut table, 8, &left);
        assert_eq!(routes.count(), 0);
    }

    #[test]
    fn a_login_extends_a_listing_in_place_and_yields_what_a_rebuild_would() {
        let (routes, mut table) = (Routes::default(), RegistryTable::default());
        for node in 1..=2 {
            let joined = TableCommand::NodeJoined {
                node: NodeId(node),
                name: format!("n{node}"),
                address: String::new(),
                boot: 1,
                hosts: [DomainKey::prepared("test")].into(),
                secret: Default::default(),
                version: crate::ClusterVersion::CURRENT,
            };
            apply(&routes, &mut table, node, &joined);
        }
        let name = Name::of_domain(DomainKey::prepared("a.test"));
        let names = [name.clone(), Name::of_prefix(DomainKey::prepared("a"))];
        let mut addresses = Vec::new();
        for entry in 1..=20 {
            let register = |id: u64| {
                let new = NewRegistration {
                    name: names[usize::from(id.is_multiple_of(3))].clone(),
                    id: RegistrationId(id),
                    hidden: false,
                    internal: false,
                    hold_ms: 0,
                    claim: Claim::Shared,
                };
                let placement = crate::Placement {
                    shares_node: true,
                    ..Default::default()
                };
                let source = [127, 0, 0, 1].into();
                let request = crate::InstanceRequest::new(source, None, crate::Succession::Any);
                RowChange::Register(new, placement, Some(request))
            };
            let changes = TableCommand::Changes(RowChanges {
                node: NodeId(1 + entry % 2),
                incarnation: Incarnation(1 + entry % 2),
                sequence: entry,
                changes: vec![register(2 * entry), register(2 * entry + 1)],
            });
            apply(&routes, &mut table, 2 + entry, &changes);
            let (listing, rebuilt) = (routes.listing("a.test"), build_listing(&table, &name));
            assert_eq!(listing.rows.len() as u64, 2 * entry);
            assert_eq!(
                (&listing.rows, &listing.seats),
                (&rebuilt.rows, &rebuilt.seats)
            );
            addresses.push((Arc::as_ptr(&listing.rows), Arc::as_ptr(&listing.seats)));
        }
        addresses.dedup();
        assert_eq!(addresses.len(), 1);
    }

    #[test]
    fn a_hidden_uplink_row_does_not_count_as_a_departure() {
        let (routes, mut table) = (Routes::default(), RegistryTable::default());
        let uplink = Name::of_domain(DomainKey::prepared("uplink/host.test:5347/a.host.test"));
        let joined = TableCommand::NodeJoined {
            node: NodeId(1),
            name: "n1".to_owned(),
            address: String::new(),
            boot: 1,
            hosts: [DomainKey::prepared("example")].into(),
            secret: Default::default(),
            version: crate::ClusterVersion::CURRENT,
        };
        apply(&routes, &mut table, 1, &joined);
        let mut left = vec![routes.left_at(uplink.domain.as_str())];
        for (sequence, hidden) in [(1, false), (2, true), (3, false)] {
            let id = RegistrationId(sequence);
            let register = RowChange::plain(NewRegistration {
                name: uplink.clone(),
                id,
                hidden,
                internal: true,
                hold_ms: 0,
                claim: Claim::Exclusive,
            });
            let name = uplink.clone();
            let changes = TableCommand::Changes(RowChanges {
                node: NodeId(1),
                incarnation: Incarnation(1),
                sequence,
                changes: vec![register, RowChange::Unregister(name, id, None)],
            });
            apply(&routes, &mut table, 1 + sequence, &changes);
            left.push(routes.left_at(uplink.domain.as_str()));
        }
        assert!(
            left[0] < left[1] && left[1] == left[2] && left[2] < left[3],
            "{left:?}"
        );
    }

    #[test]
    fn contract_r4_lookup_finds_holders_by_name_and_by_prefix() {
        let (routes, mut table) = (Routes::default(), RegistryTable::default());
        let found = |domain| {
            let routes = routes.lookup(domain).unwrap_or_default();
            let routes = routes
                .iter()
                .map(|route| (route.node.0, route.name.is_subdomain));
            routes.collect::<Vec<_>>()
        };
        for node in 1..=2 {
            let joined = TableCommand::NodeJoined {
                node: NodeId(node),
                name: format!("n{node}"),
                address: String::new(),
                boot: 1,
                hosts: ["one.org", "two.org"].map(DomainKey::prepared).into(),
                secret: Default::default(),
                version: crate::ClusterVersion::CURRENT,
            };
            apply(&routes, &mut table, node, &joined);
        }
        let register = |node, name, is_subdomain| {
            TableCommand::Changes(RowChanges {
                node: NodeId(node),
                incarnation: Incarnation(node),
                sequence: 1,
                changes: vec![RowChange::plain(NewRegistration {
                    name: Name {
                        domain: DomainKey::prepared(name),
                        is_subdomain,
                    },
                    id: RegistrationId(1),
                    hidden: false,
                    internal: false,
                    hold_ms: 0,
                    claim: Claim::Shared,
                })],
            })
        };
        apply(&routes, &mut table, 3, &register(2, "p", true));
        apply(&routes, &mut table, 4, &register(1, "p.one.org", false));
        assert_eq!(found("p.one.org"), [(1, false), (2, true)]);
        assert_eq!(found("p.two.org"), [(2, true)]);
        assert_eq!(found("p"), []);
        let names = |domain| table.names_of(&DomainKey::prepared(domain));
        assert_eq!(names("p.one.org").len(), 2, "itself and the prefix");
        let elsewhere = DomainKey::prepared("p.elsewhere.org");
        assert_eq!(names("p.elsewhere.org"), [Name::of_domain(elsewhere)]);
        // Removing a node also drops its hosts.
        let removed = TableCommand::NodeRemoved {
            node: NodeId(2),
            name: String::new(),
        };
        apply(&routes, &mut table, 5, &removed);
        assert_eq!(found("p.one.org"), [(1, false)]);
        assert_eq!(found("p.two.org"), []);
    }
}
