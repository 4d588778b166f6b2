use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use switchyard_listener::{CloseReason, Delivery, Domain, Outbox, OutboxLimits, Router, Sender};
use switchyard_registry::{Name, Registry};
use tokio::time::{Instant, sleep};

use super::components::{KickDamper, LocalComponents};
use super::metrics::RouterMetrics;
use super::places::{Chain, Uplink, Uplinks};
use super::session::Session;
use super::shared::Shared;
use crate::config::Disco;
use crate::entity::Entity;
use crate::federation::Federation;
use crate::meters::Meters;
use crate::peer::Peers;
use crate::waiting::{Waiting, WaitingLimits, WaitingRoom, WaitingTotal};

/// The heart of a node: joins its components, its links to other nodes and the registry. Cloning
/// gives another handle on the same switch.
#[derive(Clone)]
pub(crate) struct Switch {
    pub(super) shared: Arc<Shared>,
}

const LOOK_AGAIN: Duration = Duration::from_millis(10);
/// When a node ends, what waits is answered, and the answers are sent on, until that has not gone on for so long.
const ANSWERING: Duration = Duration::from_secs(3);

/// How a switch routes.
pub(crate) struct SwitchConfig {
    /// `general.hosts`.
    pub(crate) hosts: Arc<[Domain]>,
    /// `general.routing_modules`.
    pub(crate) chain: Chain,
    /// How long a sender waits for a slow destination.
    pub(crate) patience: Duration,
    /// How much may wait for components that cannot take it now.
    pub(crate) waiting: WaitingLimits,
    /// Servers of elsewhere.
    pub(crate) federation: Arc<Federation>,
    /// `general.route_subdomains`.
    pub(crate) route_subdomains: bool,
    /// Where operators see the connections.
    pub(crate) meters: Arc<Meters>,
}

impl Switch {
    /// A switch without links: [`Self::connect`] follows before any component is let in.
    pub(crate) fn new(config: SwitchConfig, registry: Registry, entity: Entity) -> Self {
        let departed = Outbox::new(OutboxLimits::default());
        departed.close(CloseReason::Ended);
        let shared = Shared {
            locals: LocalComponents::new(Arc::clone(&config.hosts)),
            hosts: config.hosts,
            chain: config.chain,
            life: registry.incarnation(),
            registry,
            peers: OnceLock::new(),
            federation: config.federation,
            uplinks: Uplinks::default(),
            route_subdomains: config.route_subdomains,
            entity,
            metrics: RouterMetrics::default(),
            tracer: Arc::clone(config.meters.tracer()),
            meters: config.meters,
            waiting: WaitingRoom::new(config.waiting),
            departed: Sender::new(Arc::new(departed)),
            orphans: AtomicU64::new(0),
            registrations: AtomicU64::new(0),
            damper: Mutex::new(KickDamper::default()),
            patience: config.patience,
            stopping: AtomicBool::new(false),
            closing: AtomicBool::new(false),
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Gives the switch its links to other nodes. Only the first call counts.
    pub(crate) fn connect(&self, peers: Arc<Peers>) {
        let _ = self.shared.peers.set(peers);
    }

    /// The router's own entity tells what `disco` says from here on.
    pub(crate) fn set_disco(&self, disco: Disco) {
        self.shared.entity.set_disco(disco);
    }

    /// What components of these domains write to domains that the cluster does not know goes to these servers from here on.
    pub(crate) fn set_uplinks(&self, uplinks: &[Arc<Uplink>]) {
        self.shared.uplinks.set(uplinks);
        self.shared.locals.changed();
    }

    /// See [`Registry::expect`].
    pub(crate) fn expect(&self, names: impl IntoIterator<Item = (Name, u32)>) {
        self.shared.registry.expect(names);
        self.shared.locals.changed();
    }

    /// The node is about to stop: senders wait for slow destinations no longer. If it is the last, nothing waits for
    /// a component to come back either.
    pub(crate) fn stop(&self) {
        self.shared.stopping.store(true, Ordering::Relaxed);
        if self.shared.is_last_node() {
            self.shared.closing.store(true, Ordering::Relaxed);
        }
    }

    /// Takes [`Self::stop`] back.
    pub(crate) fn resume(&self) {
        self.shared.closing.store(false, Ordering::Relaxed);
        self.shared.stopping.store(false, Ordering::Relaxed);
    }

    /// See [`Shared::is_last_node`].
    pub(crate) fn is_last_node(&self) -> bool {
        self.shared.is_last_node()
    }

    /// Waits until nothing waits any more for a component of the cluster, and at the deadline answers what does.
    pub(crate) async fn empty(&self, deadline: Instant) {
        let is_empty = || self.shared.waiting.total().domains == 0;
        while !is_empty() && Instant::now() < deadline {
            sleep(LOOK_AGAIN).await;
        }
        self.shared.closing.store(true, Ordering::Relaxed);
        // However much it is, and however busy the machine: whoever has sent it is told.
        let (mut least, mut since) = (u64::MAX, Instant::now());
        while !is_empty() && since.elapsed() < ANSWERING {
            let left = self.shared.waiting.total().stanzas;
            if left < least {
                (least, since) = (left, Instant::now());
            }
            sleep(LOOK_AGAIN).await;
        }
    }

    /// What waits for components that cannot take it now.
    pub(crate) fn waiting(&self) -> WaitingTotal {
        self.shared.waiting.total()
    }

    /// The same for each domain.
    pub(crate) fn queues(&self) -> Vec<Waiting> {
        self.shared.waiting.queues()
    }

    /// What became of the stanzas so far.
    pub(crate) fn metrics(&self) -> &RouterMetrics {
        &self.shared.metrics
    }

    /// The same for each connection.
    pub(crate) fn meters(&self) -> &Arc<Meters> {
        &self.shared.meters
    }

    /// Ends the connection of the component of this node that is reached at `domain`. False: there is none.
    pub(crate) fn disconnect(&self, domain: &str) -> bool {
        let local = self.shared.locals.at(domain);
        local.is_some_and(|local| local.outbox.close(CloseReason::Disconnected))
    }

    /// `general.hosts`.
    pub(crate) fn hosts(&self) -> &[Domain] {
        &self.shared.hosts
    }

    /// How many names the components of this node hold.
    pub(crate) fn local_components(&self) -> usize {
        self.shared.locals.len()
    }
}

impl Router for Switch {
    type Session = Session;

    fn session(&self, outbox: Arc<Outbox>) -> Session {
        Session::new(Arc::clone(&self.shared), Sender::new(outbox))
    }

    fn undelivered(&self, deliveries: Vec<Delivery>) {
        for delivery in deliveries {
            self.shared.undelivered(delivery);
        }
    }
}
