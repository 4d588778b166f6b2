//! The workload of a node: components that connect, disconnect and replace each other, and a
//! reader.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use super::contenders;
use super::history::Call;
use super::linearizability::Action;
use super::node::{Node, TICK, name};
use super::rng::SeededRng;
use crate::{Claim, DomainKey, Name, NewRegistration, NodeId, RegistrationId, Registry};

/// The number of domains that all nodes may hold at the same time.
pub(super) const DOMAINS: usize = 3;

pub(super) fn domain(index: usize) -> DomainKey {
    DomainKey::prepared(format!("d{index}.{}", host()))
}

/// The served host of every node.
pub(super) fn host() -> DomainKey {
    DomainKey::prepared("example")
}

/// Starts the components of a node, and its reader.
pub(super) fn start(node: &Rc<Node>, registry: &Registry, rng: &SeededRng) {
    node.record.borrow_mut().settle(node.index);
    let connections = Rc::new(Cell::new(0));
    for domain in 0..DOMAINS {
        let component = Component {
            node: Rc::clone(node),
            registry: registry.clone(),
            rng: rng.fork(2 + domain as u64),
            domain,
            connections: Rc::clone(&connections),
        };
        spawn_local(component.run());
    }
    contenders::start(node, registry, rng.fork(100), connections);
    spawn_local(read(Rc::clone(node), registry.clone(), rng.fork(1)));
    spawn_local(follow_lease(Rc::clone(node), registry.clone()));
    spawn_local(transfer_leadership_periodically(
        registry.clone(),
        rng.fork(101),
    ));
}

/// Transfers the leadership at random intervals, if the node leads.
async fn transfer_leadership_periodically(registry: Registry, mut rng: SeededRng) {
    loop {
        sleep(Duration::from_millis(rng.between(1000, 15_000))).await;
        registry.transfer_leadership().await;
    }
}

/// The successive connections for one domain on one node.
struct Component {
    node: Rc<Node>,
    registry: Registry,
    rng: SeededRng,
    domain: usize,
    /// The last connection id assigned.
    connections: Rc<Cell<u64>>,
}

impl Component {
    async fn run(mut self) {
        loop {
            sleep(Duration::from_millis(self.rng.between(50, 1000))).await;
            if !self.node.is_busy.get() {
                continue;
            }
            let held = self.held();
            match (held, self.rng.below(5)) {
                (Some(held), 0 | 1) => self.unregister(held),
                (Some(held), 2) => self.abort_takeover(held).await,
                (Some(held), 3) => {
                    self.register().await;
                    // The replaced connection's close is noticed late.
                    self.unregister(held);
                }
                (Some(_), _) => {}
                (None, _) => self.register().await,
            }
        }
    }

    fn held(&self) -> Option<RegistrationId> {
        let record = self.node.record.borrow();
        record.connected.get(&self.key()).copied()
    }

    /// The domain and the node of this registration.
    fn key(&self) -> (usize, usize) {
        (self.domain, self.node.index)
    }

    fn next_connection(&self) -> RegistrationId {
        let connection = RegistrationId(self.connections.get() + 1);
        self.connections.set(connection.0);
        connection
    }

    fn registration(&self, id: RegistrationId) -> NewRegistration {
        NewRegistration {
            name: Name::of_domain(domain(self.domain)),
            id,
            hidden: false,
            internal: false,
            hold_ms: 0,
            claim: Claim::Shared,
        }
    }

    /// A new connection takes the name over, and closes before or just after it succeeds. The
    /// previous holder must keep the name.
    async fn abort_takeover(&mut self, held: RegistrationId) {
        let newcomer = self.next_connection();
        self.call(newcomer);
        self.fail(newcomer, Some(held));
        let limit = Duration::from_millis(self.rng.between(0, 30));
        let registering = self.registry.register(self.registration(newcomer));
        let _ = timeout(limit, registering).await;
        let name = self.registration(newcomer).name;
        self.registry.unregister(&name, newcomer);
    }

    async fn register(&self) {
        let connection = self.next_connection();
        let call = self.call(connection);
        let outcome = self.registry.register(self.registration(connection)).await;
        let mut record = self.node.record.borrow_mut();
        record.event(format_args!(
            "{} register {} {connection}: {outcome:?}",
            name(self.node.index),
            self.domain
        ));
        match outcome {
            Ok(()) => {
                record.history.complete(call);
                record.connected.insert(self.key(), connection);
            }
            Err(_) => {
                drop(record);
                self.fail(connection, self.held());
            }
        }
    }

    /// Records the start of a registration.
    fn call(&self, connection: RegistrationId) -> Call {
        let mut record = self.node.record.borrow_mut();
        let (at, node) = self.key();
        if self.node.lost_lease_recently() {
            // The incarnation may end right after this registration, and the next one restores it.
            record.history.call(at, node, Action::EndIncarnation);
            record.history.call(at, node, Action::Restore(connection));
        }
        record.history.call(at, node, Action::Register(connection))
    }

    /// Records a failed registration: it is undone if it took effect, and `held` gets the name
    /// back.
    fn fail(&self, connection: RegistrationId, held: Option<RegistrationId>) {
        let mut record = self.node.record.borrow_mut();
        let (at, node) = self.key();
        record
            .history
            .call(at, node, Action::Unregister(connection));
        if let Some(held) = held {
            record.history.call(at, node, Action::FallBack(held));
        }
    }

    fn unregister(&self, connection: RegistrationId) {
        let mut record = self.node.record.borrow_mut();
        let action = Action::Unregister(connection);
        let (at, node) = self.key();
        record.history.call(at, node, action);
        if record.connected.get(&self.key()) == Some(&connection) {
            record.connected.remove(&self.key());
        }
        record.event(format_args!(
            "{} unregister {} {connection}",
            name(self.node.index),
            self.domain
        ));
        drop(record);
        let name = self.registration(connection).name;
        self.registry.unregister(&name, connection);
    }
}

/// Makes linearizable lookups, and records their results.
async fn read(node: Rc<Node>, registry: Registry, mut rng: SeededRng) {
    loop {
        sleep(Duration::from_millis(rng.between(50, 500))).await;
        let at = rng.index(DOMAINS);
        let called = node.record.borrow_mut().history.tick();
        if registry.confirm().await.is_err() {
            continue;
        }
        let holders = holders(&registry, at);
        let mut record = node.record.borrow_mut();
        record.event(format_args!("{} sees {at}: {holders:?}", name(node.index)));
        let identities = record.identities.clone();
        for (index, id) in identities {
            let holder = holders.iter().find(|(node, _)| *node == id);
            let holder = holder.map(|(_, connection)| *connection);
            record.history.record_read(at, index, called, holder);
        }
    }
}

fn holders(registry: &Registry, at: usize) -> Vec<(NodeId, RegistrationId)> {
    let routes = registry.routes().lookup(domain(at).as_str());
    let routes = routes.unwrap_or_default();
    let holders = routes.iter().map(|route| (route.node, route.id));
    holders.collect()
}

/// Records gaps in the lease. During one, the cluster may end the incarnation at any time, after
/// which the connected components are registered again.
async fn follow_lease(node: Rc<Node>, registry: Registry) {
    let (mut ran, mut was_late) = (false, false);
    loop {
        let runs = registry.has_valid_lease();
        if ran && !runs {
            node.record.borrow_mut().lease_ended(node.index);
        }
        if !runs {
            node.without_lease_at.set(Some(Instant::now()));
        }
        ran = runs;
        if was_late && !node.lost_lease_recently() {
            node.record.borrow_mut().settle(node.index);
        }
        was_late = node.lost_lease_recently();
        sleep(TICK).await;
    }
}
