//! Components that contend, on all nodes, for a name that one of them may hold in the cluster
//! (contract R3, S8): some for the domain, others for the prefix that it has (contract R4).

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

/// The number of the name, beside those of [`super::components`].
pub(super) const CONTESTED: usize = DOMAINS;

/// Starts those of one node. `connections` has the last id given out.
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

/// Those who connect for the name to one node, one after another.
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

/// What a connection calls the name: every other one by its prefix.
fn contested(connection: RegistrationId) -> Name {
    let domain = domain(CONTESTED);
    let prefix = Name::prefixes_of(&domain).next().map(|(prefix, _)| prefix);
    let name = Name::of_domain(domain);
    prefix
        .filter(|_| connection.0.is_multiple_of(2))
        .unwrap_or(name)
}

/// Who loses the name to another node is disconnected.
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
