use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use switchyard_listener::{Domain, Sender};
use switchyard_registry::{DomainKey, Incarnation, NodeId, Registration, Registry};
use tokio::sync::watch;
use tokio::time::Instant;

use super::components::{KickDamper, LocalComponents};
use super::metrics::RouterMetrics;
use super::places::{Chain, Directory, Generation, Local, Place, Uplinks, without};
use super::undeliverable::Undeliverable;
use crate::entity::Entity;
use crate::federation::Federation;
use crate::meters::Meters;
use crate::peer::Peers;
use crate::trace::Tracer;
use crate::waiting::WaitingRoom;

/// What all connections of a node route by.
pub(crate) struct Shared {
    /// `general.hosts`, prepared.
    pub(super) hosts: Arc<[Domain]>,
    /// `general.routing_modules`.
    pub(super) chain: Chain,
    /// The components of this node.
    pub(super) locals: LocalComponents,
    /// The components of the cluster.
    pub(super) registry: Registry,
    /// This node's present life, while its lease runs.
    pub(super) life: watch::Receiver<Option<Incarnation>>,
    /// The other nodes; set once, right after construction, because links deliver to the switch.
    pub(super) peers: OnceLock<Arc<Peers>>,
    /// Servers of elsewhere.
    pub(super) federation: Arc<Federation>,
    /// Servers that take the cluster for their component.
    pub(super) uplinks: Uplinks,
    /// `general.route_subdomains`.
    pub(super) route_subdomains: bool,
    /// Answers for `hosts`.
    pub(super) entity: Entity,
    /// What became of the stanzas.
    pub(super) metrics: RouterMetrics,
    /// The same for each connection.
    pub(super) meters: Arc<Meters>,
    /// The same for single stanzas.
    pub(super) tracer: Arc<Tracer>,
    /// What cannot be taken now.
    pub(super) waiting: WaitingRoom,
    /// What peers have sent that are gone counts as sent by this connection, which is closed.
    pub(super) departed: Arc<Sender>,
    /// Counts what is sent by it.
    pub(super) orphans: AtomicU64,
    /// Counts registrations, see [`super::components::Holder`].
    pub(super) registrations: AtomicU64,
    /// Fights over names under `kick_old`.
    pub(super) damper: Mutex<KickDamper>,
    /// How long a sender waits for a slow destination before its stanza is answered with
    /// `resource-constraint` (contract D3).
    pub(super) patience: Duration,
    /// The node stops: nobody begins to wait any more.
    pub(super) stopping: AtomicBool,
    /// Nothing waits any longer: it is answered.
    pub(super) closing: AtomicBool,
}

impl Shared {
    /// This node.
    pub(super) fn own_node(&self) -> NodeId {
        self.registry.node_id()
    }

    /// Whether no other node is there to which components could go when this one stops.
    pub(super) fn is_last_node(&self) -> bool {
        self.peers.get().is_none_or(|peers| !peers.reaches_any())
    }

    /// How long to wait for room now.
    pub(super) fn patience(&self) -> Duration {
        if self.stopping.load(Ordering::Relaxed) {
            Duration::ZERO
        } else {
            self.patience
        }
    }

    /// See [`Generation`].
    pub(super) fn generation(&self) -> Generation {
        Generation {
            locals: self.locals.generation(),
            routes: self.registry.routes().generation(),
            links: self.peers.get().map_or(0, |peers| peers.changes()),
            waiting: self.waiting.generation(),
        }
    }

    /// Returns when this node's table holds everything that was committed before the call (contract R7).
    pub(super) async fn confirm(&self) -> Result<(), Undeliverable> {
        self.metrics.confirmations.add(1);
        match self.registry.confirm().await {
            Ok(_) => Ok(()),
            Err(error) => {
                tracing::debug!(%error, "Registry cannot confirm that a domain is unknown");
                Err(Undeliverable::RegistryUnavailable)
            }
        }
    }

    /// What becomes of stanzas for a domain that nobody within the reach of the routing chain holds: they wait for a
    /// component that is expected back (contract P1), or go to a server of elsewhere (contract F1).
    ///
    /// # Errors
    ///
    /// When nobody is expected any more, and no other server is to be asked.
    pub(super) fn last_resort(&self, domain: Domain) -> Result<Place, Undeliverable> {
        let now = Instant::now();
        match self.absence(&domain, now) {
            Some((since, hold)) if now < since + hold => Ok(Place::Waiting(domain)),
            // It has said goodbye, and its connection has not ended yet.
            Some(_) if self.is_leaving(&domain) => Ok(Place::Waiting(domain)),
            Some(_) => Err(Undeliverable::Away),
            None if self.leads_out(&domain) => Ok(Place::Remote(domain)),
            None => Err(Undeliverable::UnknownDomain),
        }
    }

    /// Since when the component of `domain` is away, and for how long stanzas wait for it (contract P1, P2). The table
    /// may still have one that has not been there `since`. None: nobody has held this name lately.
    pub(super) fn absence(&self, domain: &Domain, since: Instant) -> Option<(Instant, Duration)> {
        // The table still has who has just left, who refuses, and who cannot be reached.
        let routes = self.registry.routes().lookup(domain.as_str());
        let hold = routes.and_then(|routes| routes.iter().map(|route| route.hold_ms).max());
        if let Some(hold) = hold {
            return Some((since, Duration::from_millis(hold.into())));
        }
        self.registry.absence(&DomainKey::prepared(domain.clone()))
    }
}

impl Directory for Shared {
    fn serves(&self, domain: &str) -> bool {
        self.hosts.iter().any(|host| host.as_str() == domain)
    }

    fn local(&self, domain: &str) -> Option<Local> {
        self.locals.at(domain)
    }

    fn anywhere(&self, domain: &str) -> Option<Arc<[Registration]>> {
        let found = self.registry.routes().lookup(domain)?;
        // Whether a component of this node is still there, this node knows before its table.
        let own = self.own_node();
        let is_stale = |route: &Registration| route.node == own && self.locals.at(domain).is_none();
        without(&found, is_stale)
    }
}
