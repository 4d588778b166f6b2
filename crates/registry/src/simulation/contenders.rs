//! Components on all nodes that contend for one exclusive name (contracts R3, S8). Some register
//! the domain, and others its prefix (contract R4).

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tokio::task::spawn_local;
use tokio::time::sleep;

use super::components::{DOMAINS, domain};
use super::node;
use super::node::Node;
use super::rng::SeededRng;
use crate::{Claim, Name, NewRegistration, RegistrationId, Registry};

/// The index of the contested domain, after those of [`super::components`].
pub(super) const CONTESTED: usize = DOMAINS;

/// Starts the contenders of one node. `connections` is the last connection id assigned.
pub(super) fn start(
    node: &Rc<Node>,
    registry: &Registry,
    rng: SeededRng,
    connections: Rc<Cell<u64>>,
) {
    let contender = Contender {
        node: Rc::clone(node),
        registry: registry.clone(),
        connections,
    };
    spawn_local(contender.run(rng));
    spawn_local(follow_losses(Rc::clone(node), registry.clone()));
}

/// The successive connections for the contested name on one node.
struct Contender {
    node: Rc<Node>,
    registry: Registry,
    connections: Rc<Cell<u64>>,
}

impl Contender {
    async fn run(self, mut rng: SeededRng) {
        loop {
            sleep(Duration::from_millis(rng.between(100, 2000))).await;
            if !self.node.is_busy.get() {
                continue;
            }
            let key = (CONTESTED, self.node.index);
            let held = self.node.record.borrow().connected.get(&key).copied();
            match held {
                Some(held) if rng.percent(50) => self.unregister(held),
                Some(_) => {}
                None if rng.percent(50) => self.register(Claim::TakeOver).await,
                None => self.register(Claim::Exclusive).await,
            }
        }
    }

    async fn register(&self, claim: Claim) {
        let connection = RegistrationId(self.connections.get() + 1);
        self.connections.set(connection.0);
        let name = contested(connection);
        let new = NewRegistration {
            name: name.clone(),
            id: connection,
            hidden: false,
            internal: false,
            hold_ms: 0,
            claim,
        };
        let outcome = self.registry.register(new).await;
        // It may have been taken over already.
        let holds = outcome.is_ok() && self.registry.holds(&name, connection);
        let index = self.node.index;
        let mut record = self.node.record.borrow_mut();
        record.event(format_args!(
            "{} {claim:?} {connection}: {outcome:?}, holds {holds}",
            node::name(index)
        ));
        if holds {
            record.connected.insert((CONTESTED, index), connection);
        }
    }

    fn unregister(&self, connection: RegistrationId) {
        let index = self.node.index;
        let mut record = self.node.record.borrow_mut();
        record.connected.remove(&(CONTESTED, index));
        record.event(format_args!("{} gives up {connection}", node::name(index)));
        drop(record);
        self.registry.unregister(&contested(connection), connection);
    }
}

/// The name that a connection registers. Every other one uses the prefix.
fn contested(connection: RegistrationId) -> Name {
    let domain = domain(CONTESTED);
    let prefix = Name::prefixes_of(&domain).next().map(|(prefix, _)| prefix);
    let name = Name::of_domain(domain);
    prefix
        .filter(|_| connection.0.is_multiple_of(2))
        .unwrap_or(name)
}

/// Disconnects a component that loses the name to another node.
async fn follow_losses(node: Rc<Node>, registry: Registry) {
    let mut losses = registry.losses();
    while let Some(loss) = losses.recv().await {
        if loss.node != registry.node_id() {
            continue;
        }
        let mut record = node.record.borrow_mut();
        let key = (CONTESTED, node.index);
        if record.connected.get(&key) == Some(&loss.registration) {
            record.connected.remove(&key);
        }
        record.event(format_args!(
            "{} loses {}",
            node::name(node.index),
            loss.registration
        ));
    }
}
