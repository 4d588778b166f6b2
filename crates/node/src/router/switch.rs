//! The router's handle: construction, shutdown, and queries from the API and metrics.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use switchyard_listener::{Domain, OutboxAccount, Sender, jid, xml};
use switchyard_registry::{
    Balancer, DomainKey, Incarnation, Name, NodeId, RegistrationId, Registry,
};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::dispatcher::Dispatcher;
use super::egress::RouterMetrics;
use super::pending::{QueueStatus, QueueTotals};
use super::resolver::{Chain, Domains, Resolver};
use super::session::{RouterSession, SessionContext};
use super::worker;
use crate::config::{Disco, WaitingLimits};
use crate::entity::Entity;
use crate::federation::Federation;
use crate::instances::{ClusterView, LocalComponents};
use crate::peer::{LinkEvents, Peers};
use crate::stanzas::stanzas_in;
use crate::telemetry::meters::Meters;
use crate::timers::LINK_DRAIN;
use crate::topology::Topology;
use crate::undeliverable::Undeliverable;
use crate::uplink::UplinkContext;

/// A handle on the node's router.
#[derive(Clone)]
pub(crate) struct Switch {
    pub(crate) dispatcher: Arc<Dispatcher>,
    pub(super) topology: Arc<Topology>,
    /// This node's incarnation while its lease is valid.
    pub(super) incarnation: watch::Receiver<Option<Incarnation>>,
    pub(crate) uplinks: UplinkContext,
    sessions: Arc<SessionContext>,
}

const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// An exiting node stops waiting for its queues to bounce after this long without progress.
const BOUNCE_IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// The router's settings and shared resources.
pub(crate) struct SwitchConfig {
    /// `general.hosts`.
    pub(crate) hosts: Arc<[Domain]>,
    /// `general.routing_modules`.
    pub(crate) chain: Chain,
    /// How long a sender waits for a slow destination.
    pub(crate) backpressure_timeout: Duration,
    /// The limits of the pending queues.
    pub(crate) waiting: WaitingLimits,
    /// The node's outbox budget.
    pub(crate) outboxes: Arc<OutboxAccount>,
    /// The s2s streams to remote servers.
    pub(crate) federation: Arc<Federation>,
    /// `general.route_subdomains`.
    pub(crate) route_subdomains: bool,
    /// The statistics of each connection.
    pub(crate) meters: Arc<Meters>,
}

impl Switch {
    /// Creates a switch without links. Call [`Self::set_peers`] before accepting components.
    pub(crate) fn new(config: SwitchConfig, registry: Registry, entity: Entity) -> Self {
        let (incarnation, routes) = (registry.incarnation(), Arc::clone(registry.routes()));
        let topology = Arc::new(Topology {
            registry,
            federation: config.federation,
            peers: OnceLock::new(),
            no_events: LinkEvents::default(),
        });
        let (registry, first) = (
            topology.registry.clone(),
            topology.registry.first_registration(),
        );
        let cluster = ClusterView::new(config.hosts, first, Arc::clone(&topology));
        let resolver = Resolver::new(Domains {
            cluster: Arc::clone(&cluster),
            chain: config.chain,
            route_subdomains: config.route_subdomains,
        });
        let uplinks = UplinkContext {
            registry,
            cluster,
            table: Arc::clone(&resolver.uplinks),
            meters: Arc::clone(&config.meters),
        };
        let dispatcher = worker::start(resolver, config.waiting, config.outboxes, config.meters);
        let sessions = SessionContext::new(
            Arc::clone(&dispatcher),
            entity,
            routes,
            config.backpressure_timeout,
        );
        Self {
            dispatcher,
            topology,
            incarnation,
            uplinks,
            sessions,
        }
    }

    pub(crate) fn registry(&self) -> &Registry {
        &self.topology.registry
    }

    pub(crate) fn domains(&self) -> &Domains {
        &self.dispatcher.resolver.domains
    }

    pub(crate) fn locals(&self) -> &LocalComponents {
        &self.dispatcher.cluster.locals
    }

    /// Whether `domain` is ours only because an undeclared component has left it, so that a server
    /// may take it (contract P3).
    pub(crate) fn is_abandoned(&self, domain: &Domain) -> bool {
        let (claims, key) = (
            self.registry().claims(),
            DomainKey::prepared(domain.clone()),
        );
        self.registry().absence(&key).is_some()
            && !claims.is_claimed(&key)
            && !self.domains().is_host(domain.as_str())
            && self.locals().at(domain.as_str()).is_none()
    }

    /// Starts routing for a connection.
    pub(crate) fn open_session(&self, sender: Arc<Sender>) -> RouterSession {
        RouterSession::new(Arc::clone(&self.sessions), sender)
    }

    /// Makes the queue workers bounce what they cannot send.
    fn close_queues(&self) {
        self.dispatcher.is_closing.store(true, Ordering::Relaxed);
        self.dispatcher.cluster.invalidate();
    }

    /// Gives the switch its links to other nodes. Only the first call counts.
    pub(crate) fn set_peers(&self, peers: Arc<Peers>) {
        let _ = self.topology.peers.set(peers);
    }

    /// Replaces the service discovery settings of the router's own entity.
    pub(crate) fn set_disco(&self, disco: Disco) {
        self.sessions.entity.set_disco(disco);
    }

    /// See [`Registry::expect`].
    pub(crate) fn expect(&self, names: impl IntoIterator<Item = (Name, u32)>) {
        self.registry().expect(names);
        self.locals().changed();
    }

    /// Prepares for a stop or drain: senders no longer wait for slow destinations. On the last
    /// node, stanzas for absent components bounce too.
    pub(crate) fn stop(&self) {
        self.dispatcher
            .cluster
            .is_stopping
            .store(true, Ordering::Relaxed);
        if self.topology.is_last_node() {
            self.close_queues();
        }
    }

    /// Reverses [`Self::stop`].
    pub(crate) fn resume(&self) {
        self.dispatcher.is_closing.store(false, Ordering::Relaxed);
        self.dispatcher
            .cluster
            .is_stopping
            .store(false, Ordering::Relaxed);
    }

    /// See [`Topology::is_last_node`].
    pub(crate) fn is_last_node(&self) -> bool {
        self.topology.is_last_node()
    }

    /// Waits until the pending queues and the links are empty, and returned batches have bounced.
    /// When `limit` returns, bounces what is left in the queues.
    pub(crate) async fn drain_queues(&self, limit: impl Future) {
        let is_empty =
            || self.dispatcher.bouncing.is_empty() && self.dispatcher.pending.total().domains == 0;
        let emptied = async {
            // A peer can return the batches on its link, and they may then have to wait.
            let mut links_until = Instant::now() + LINK_DRAIN;
            loop {
                if !is_empty() {
                    links_until = Instant::now() + LINK_DRAIN;
                } else if self.topology.busy_links().is_empty() || Instant::now() >= links_until {
                    return;
                }
                sleep(DRAIN_POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = emptied => {}
            _ = limit => {}
        }
        self.close_queues();
        // Wait while there is progress, so that every sender gets its bounce even under load.
        let (mut least, mut since) = (u64::MAX, Instant::now());
        while !is_empty() && since.elapsed() < BOUNCE_IDLE_TIMEOUT {
            let left = self.dispatcher.pending.total().stanzas;
            if left < least {
                (least, since) = (left, Instant::now());
            }
            sleep(DRAIN_POLL_INTERVAL).await;
        }
    }

    /// Gives up the replies that still wait, because the node is about to exit. The rooms keep the
    /// removals among them. Returns the bounces, which another node can deliver.
    pub(super) fn abandon_replies(&self) -> Vec<Bytes> {
        let mut bounces = Vec::new();
        for batch in self.dispatcher.pending.recall_replies(|_| true) {
            let bytes = &batch.delivery.bytes;
            let stanzas = stanzas_in(bytes).into_iter();
            let errors = stanzas.filter(|stanza| stanza.type_in(bytes) == "error");
            bounces.extend(errors.map(|error| bytes.slice_ref(error.span.of(bytes))));
            self.dispatcher.bounce(&batch.delivery, Undeliverable::Away);
        }
        bounces
    }

    /// The totals of the pending queues.
    pub(crate) fn queue_totals(&self) -> QueueTotals {
        self.dispatcher.pending.total()
    }

    /// The pending queues by domain, the largest first.
    pub(crate) fn queues(&self) -> Vec<QueueStatus> {
        self.dispatcher.pending.queues()
    }

    pub(crate) fn metrics(&self) -> &RouterMetrics {
        &self.dispatcher.egress.metrics
    }

    /// The statistics of each connection.
    pub(crate) fn meters(&self) -> &Arc<Meters> {
        &self.dispatcher.meters
    }

    /// `general.hosts`.
    pub(crate) fn hosts(&self) -> &[Domain] {
        &self.dispatcher.cluster.hosts
    }

    /// How many names the components of this node hold.
    pub(crate) fn local_components(&self) -> usize {
        self.locals().len()
    }

    /// The local domain to send from over s2s: `wanted`, or else any that may federate.
    ///
    /// # Errors
    ///
    /// A message for the operator if there is none.
    pub(crate) fn federated_source(&self, wanted: Option<Domain>) -> Result<Domain, String> {
        if let Some(wanted) = wanted {
            return match self.domains().is_federated(&wanted) {
                true => Ok(wanted),
                false => Err(format!(
                    "{wanted} is not a local domain: it is neither in general.hosts nor a \
                     connected component whose listener allows federation"
                )),
            };
        }
        let registered = self.registry().routes().list().into_iter();
        let mut federated = registered.filter(|route| !route.internal && !route.name.is_subdomain);
        let host = self.hosts().first().cloned();
        let any = host.or_else(|| Domain::prepare(federated.next()?.name.domain.as_ref()).ok());
        any.ok_or_else(|| {
            "there is no local domain to send from: connect a component first".to_owned()
        })
    }
}

/// Tells the registry API which instance serves a pair of JIDs.
impl Balancer for Switch {
    fn domain_of(&self, jid: &str) -> Result<String, String> {
        Ok(parse(jid)?.1.to_string())
    }

    fn choose(&self, from: &str, to: &str) -> Result<Option<(NodeId, RegistrationId)>, String> {
        let (to, domain) = parse(to)?;
        let targets = self.dispatcher.resolver.instances(&domain);
        let from = match from {
            "" if targets.selector.needs_sender() => {
                return Err(format!(
                    "`from` is required, because the sender selects the instance of {domain}"
                ));
            }
            "" => BytesMut::new(),
            from => parse(from)?.0,
        };
        Ok(targets
            .serving(&domain, &from, &to)
            .map(|it| (it.node, it.connection.1)))
    }
}

/// Returns `address` escaped as in an attribute, and its domain.
fn parse(address: &str) -> Result<(BytesMut, Domain), String> {
    let mut raw = BytesMut::new();
    xml::escape(address, &mut raw);
    let domain = jid::check(&raw).and_then(|_| jid::prepared_domain(&raw));
    Ok((
        raw,
        domain.map_err(|error| format!("{address:?} is not a valid JID: {error}"))?,
    ))
}
