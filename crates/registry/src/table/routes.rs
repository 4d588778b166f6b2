use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use dashmap::DashMap;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use super::component_table::Table;
use super::delta::{Change, Delta, FullRow, NodeInfo};
use crate::{DomainKey, Incarnation, NodeId, Registration, Seated};

/// The read side of the component table, for routing: this node's copy, as far as it has applied
/// the log. Reading never waits for Raft.
#[derive(Debug, Default)]
pub struct Routes {
    generation: AtomicU64,
    /// Notified with each change.
    changed: Notify,
    /// Who is reached at a domain, by that name or by a prefix of it (contract R4).
    domains: DashMap<DomainKey, Listing>,
    /// Who holds a prefix: to be listed.
    prefixes: DashMap<DomainKey, Listing>,
    /// Registrations in both.
    count: AtomicUsize,
    nodes: Mutex<JoinedNodes>,
    departures: DomainDepartures,
}

/// The instances of one domain at one moment.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Listing {
    /// The connected ones.
    pub rows: Arc<[Registration]>,
    /// Those that have a seat, including the awaited ones.
    pub seats: Arc<[Seated]>,
}

impl Listing {
    /// A listing with these fields.
    #[must_use]
    pub fn new(rows: Vec<Registration>, seats: Vec<Seated>) -> Self {
        Self {
            rows: rows.into(),
            // The default needs no allocation.
            seats: match seats.is_empty() {
                true => Arc::default(),
                false => seats.into(),
            },
        }
    }
}

/// When domains were left by their last holders, as far as this process has seen it: a table has no clock.
#[derive(Debug)]
struct DomainDepartures {
    /// What was left before that was left then, as far as is known.
    since: Instant,
    left: DashMap<DomainKey, Instant>,
}

/// Of so many departures the old ones are forgotten.
const PRUNE_THRESHOLD: usize = 64 * 1024;
/// Longest time for which somebody waits for a component.
const MAX_HOLD: Duration = Duration::from_secs(600);

/// A life of a node begins or ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeEvent {
    /// The node has joined, perhaps anew under another incarnation; then [`Self::Gone`] of the
    /// former one came first.
    Joined {
        /// The node.
        id: NodeId,
        /// Its name, address and incarnation.
        info: NodeInfo,
    },
    /// The node has left or expired, or a new life of it begins: nothing of this incarnation will
    /// ever be routable again.
    Gone {
        /// The node.
        id: NodeId,
        /// The life that has ended.
        incarnation: Incarnation,
    },
}

#[derive(Debug, Default)]
struct JoinedNodes {
    joined: BTreeMap<NodeId, NodeInfo>,
    /// Unbounded: an event is a node that comes or goes, and a reader that stops reading drops its
    /// end.
    subscribers: Vec<mpsc::UnboundedSender<NodeEvent>>,
}

// === impl Routes ===

impl Routes {
    /// Goes up with each change of the table: an answer is good as long as the generation read
    /// *before* asking for it stays.
    #[must_use]
    pub fn generation(&self) -> u64 {
        // Pairs with the release in `apply`: who sees a generation sees what it changed.
        self.generation.load(Ordering::Acquire)
    }

    /// Waits until the generation is another than `seen`.
    pub async fn changed(&self, seen: u64) {
        loop {
            let changed = self.changed.notified();
            if self.generation() != seen {
                return;
            }
            changed.await;
        }
    }

    /// Who is reached at `domain`, a prepared domain: by that name, or by a prefix under a host that its
    /// node serves (contract R4). One for each instance; never empty.
    #[must_use]
    pub fn lookup(&self, domain: &str) -> Option<Arc<[Registration]>> {
        let rows = Arc::clone(&self.domains.get(domain)?.rows);
        (!rows.is_empty()).then_some(rows)
    }

    /// Like [`Self::lookup`], with the seats.
    #[must_use]
    pub fn listing(&self, domain: &str) -> Listing {
        let listing = self.domains.get(domain);
        listing.map(|it| it.clone()).unwrap_or_default()
    }

    /// A node that is joined.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<NodeInfo> {
        self.nodes.lock().joined.get(&id).cloned()
    }

    /// All that are joined.
    #[must_use]
    pub fn nodes(&self) -> Vec<(NodeId, NodeInfo)> {
        let nodes = self.nodes.lock();
        let nodes = nodes.joined.iter();
        nodes.map(|(id, info)| (*id, info.clone())).collect()
    }

    /// When the last holder of `domain` went, as far as this process knows. For a name that is no domain, one that is
    /// hidden does not count: nobody could send there.
    #[must_use]
    pub fn left_at(&self, domain: &str) -> Instant {
        let left = self.departures.left.get(domain);
        left.map_or(self.departures.since, |at| *at)
    }

    /// How many components are registered.
    #[must_use]
    pub fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Every component, in no order and not as of one moment: enough for disco#items.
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
        all
    }

    /// Follows which nodes are joined, until the registry is gone. Starts with a [`NodeEvent::Joined`] for each
    /// that is.
    #[must_use]
    pub fn subscribe_nodes(&self) -> mpsc::UnboundedReceiver<NodeEvent> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut nodes = self.nodes.lock();
        for (id, info) in &nodes.joined {
            let event = NodeEvent::Joined {
                id: *id,
                info: info.clone(),
            };
            // The receiver is at hand: sending cannot fail.
            let _ = sender.send(event);
        }
        nodes.subscribers.push(sender);
        receiver
    }

    /// Follows `delta`, after which the table is `table`.
    pub(crate) fn apply(&self, table: &Table, delta: &Delta) {
        for change in &delta.changes {
            match change {
                Change::Added(row) => {
                    self.refresh(table, row, false);
                    self.count
                        .fetch_add(component_count(row), Ordering::Relaxed);
                }
                Change::Removed(row) => {
                    self.refresh(table, row, true);
                    self.count
                        .fetch_sub(component_count(row), Ordering::Relaxed);
                }
                Change::Updated(row) | Change::Awaited(row) => self.refresh(table, row, false),
                Change::NodeJoined { id, info } => self.nodes.lock().join(*id, info),
                Change::NodeGone {
                    id, incarnation, ..
                } => self.nodes.lock().end(*id, *incarnation),
            }
        }
        if !delta.changes.is_empty() {
            self.generation.fetch_add(1, Ordering::Release);
            self.changed.notify_waiters();
        }
    }

    /// Looks up anew who has the name of `row`, which is in the table or was.
    fn refresh(&self, table: &Table, row: &FullRow, has_left: bool) {
        let name = &row.registration.name;
        for domain in name.domains(&*row.hosts) {
            let mut routes: Vec<Registration> = table
                .instances(&domain)
                .iter()
                .map(|(name, row)| table.registration(name, row))
                .collect();
            routes.sort_unstable_by_key(|route| (route.node, route.id));
            // Who was about to be there has not left.
            let is_routable = |it: &Registration| domain.is_domain() || !it.hidden;
            if has_left && is_routable(&row.registration) && !routes.iter().any(is_routable) {
                self.departures.record(domain.clone());
            }
            let listing = Listing::new(routes, table.registered_instances(&domain));
            set(&self.domains, domain, listing);
        }
        if name.is_subdomain {
            let holders = table.holders(name).iter();
            let routes = holders.map(|row| table.registration(name, row));
            let listing = Listing::new(routes.collect(), Vec::new());
            set(&self.prefixes, name.domain.clone(), listing);
        }
    }
}

/// 1, if the row is that of a component.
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

// === impl Departures ===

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
        // Twice as many each time, if all of them are recent: a node may leave a hundred thousand at once.
        if known >= PRUNE_THRESHOLD && known.is_power_of_two() {
            self.left.retain(|_, at| at.elapsed() < MAX_HOLD);
        }
        self.left.insert(domain, Instant::now());
    }
}

// === impl Nodes ===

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
    use super::super::command::{Changes, Command, Name, RowChange};
    use super::*;
    use crate::{Claim, NewRegistration, RegistrationId};

    /// Applies `command` at log index `revision`.
    fn apply(routes: &Routes, table: &mut Table, revision: u64, command: &Command) {
        let mut delta = Delta::new(revision);
        table.apply(revision, command, &mut delta);
        routes.apply(table, &delta);
        assert_eq!(routes.count(), routes.list().len(), "{command:?}");
    }

    #[test]
    fn the_count_follows_every_kind_of_change() {
        let (routes, mut table) = (Routes::default(), Table::default());
        let joined = |node| Command::NodeJoined {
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
            RowChange::Register(NewRegistration {
                name: name(is_subdomain),
                id: RegistrationId(id),
                hidden: false,
                internal: false,
                hold_ms: 0,
                claim: Claim::Shared,
            })
        };
        let unregister = RowChange::Unregister {
            name: name(false),
            id: RegistrationId(3),
        };
        let changes = |node, sequence, change| {
            Command::Changes(Changes {
                node: NodeId(node),
                incarnation: Incarnation(node),
                sequence,
                changes: vec![change],
            })
        };
        // Two holders, a prefix, a newer connection of a holder, one holder less.
        apply(&routes, &mut table, 3, &changes(1, 1, register(false, 1)));
        apply(&routes, &mut table, 4, &changes(2, 1, register(false, 1)));
        apply(&routes, &mut table, 5, &changes(2, 2, register(true, 2)));
        apply(&routes, &mut table, 6, &changes(1, 2, register(false, 3)));
        assert_eq!(routes.count(), 3);
        apply(&routes, &mut table, 7, &changes(1, 3, unregister));
        assert_eq!(routes.count(), 2);
        let left = Command::NodeLeft {
            node: NodeId(2),
            incarnation: Incarnation(2),
        };
        apply(&routes, &mut table, 8, &left);
        assert_eq!(routes.count(), 0);
    }

    #[test]
    fn a_hidden_uplink_row_does_not_count_as_a_departure() {
        let (routes, mut table) = (Routes::default(), Table::default());
        let uplink = Name::of_domain(DomainKey::prepared("uplink/host.test:5347/a.host.test"));
        let joined = Command::NodeJoined {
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
            let register = RowChange::Register(NewRegistration {
                name: uplink.clone(),
                id,
                hidden,
                internal: true,
                hold_ms: 0,
                claim: Claim::Exclusive,
            });
            let name = uplink.clone();
            let changes = Command::Changes(Changes {
                node: NodeId(1),
                incarnation: Incarnation(1),
                sequence,
                changes: vec![register, RowChange::Unregister { name, id }],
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
        let (routes, mut table) = (Routes::default(), Table::default());
        let found = |domain| {
            let routes = routes.lookup(domain).unwrap_or_default();
            let routes = routes
                .iter()
                .map(|route| (route.node.0, route.name.is_subdomain));
            routes.collect::<Vec<_>>()
        };
        for node in 1..=2 {
            let joined = Command::NodeJoined {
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
            Command::Changes(Changes {
                node: NodeId(node),
                incarnation: Incarnation(node),
                sequence: 1,
                changes: vec![RowChange::Register(NewRegistration {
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
        // Its hosts are forgotten with the node.
        let removed = Command::NodeRemoved {
            node: NodeId(2),
            name: String::new(),
        };
        apply(&routes, &mut table, 5, &removed);
        assert_eq!(found("p.one.org"), [(1, false)]);
        assert_eq!(found("p.two.org"), []);
    }
}
