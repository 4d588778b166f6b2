//! The handles that all uplink tasks share. They report which uplinks are open, check domains that
//! require one (contract U8), and send messages between holders.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use switchyard_listener::{Delivery, Domain, Meter, Outbox, Router, Stanza};
use switchyard_registry::{
    Incarnation, Name, NodeId, RecordKey, Registration, Registry, UplinkRecord, UplinkTopic,
};
use tokio::time::{Instant, timeout_at};

use super::table::{Outage, Uplink, UplinkGroup, Uplinks};
use crate::instances::{ClusterView, DomainFeed, StreamKey};
use crate::peer::{Destination, InstanceSetHash, LinkBatch};
use crate::stanzas::stanzas_in;
use crate::telemetry::meters::Meters;
use crate::undeliverable::Undeliverable;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UplinkState {
    Open,
    /// Open, but the server sends part of the domain's stanzas to a stale connection.
    Lossy,
    Down,
}

/// What uplinks need from the router, beyond what every connection does.
pub(crate) trait UplinkRouter: Router {
    /// Starts routing for a server's connection.
    fn server_session(&self, meter: Arc<Meter>) -> Self::Session;

    /// Whether any stanza of `session` has neither arrived nor bounced.
    fn has_outstanding(&self, session: &Self::Session) -> bool;

    /// Stops delivering those stanzas. Returns their bounces, after the replies that wait for an
    /// uplink of `domain`.
    fn take_bounces(&self, session: &mut Self::Session, domain: &Domain) -> Vec<Delivery>;

    /// The outbox that identifies the stanzas of `session`.
    fn origin_of(&self, session: &Self::Session) -> Arc<Outbox>;

    /// Bounces the stanzas from `origin` that are queued or on a broken link. True if another node can
    /// still return stanzas for `domain`.
    fn bounce_waiting(&self, origin: &Arc<Outbox>, domain: &Domain) -> bool;

    /// Bounces a stanza of a replaced connection if it is a room join that may be outdated. Returns
    /// whether it did.
    fn bounce_late_join(&self, bytes: &[u8], stanza: &Stanza) -> bool;

    /// Whether `domain` is a served host, or a component has it or is expected to.
    fn is_local(&self, domain: &Domain) -> bool;

    /// Whether `domain` is local only because an undeclared component has left it.
    fn is_abandoned(&self, domain: &Domain) -> bool;

    /// A server has sent from `domain`, so routing to it needs no quorum read.
    fn mark_remote(&self, domain: &Domain);

    /// Routes a reply by its addresses.
    fn reply(&self, reply: Delivery);

    /// Builds a delivery that is never rerouted or bounced.
    fn announcement(&self, stanzas: Bytes, count: u32) -> Delivery;

    /// Sends each instance of `domain` the announcements that it has not received. Returns one
    /// future for each full instance, which completes when it has room. `None` without instances.
    fn announce(&self, domain: &Domain) -> Option<Vec<BoxFuture<'static, ()>>>;

    /// The streams of the instances of `domain`, each with its outbox if it is on this node.
    fn streams(&self, domain: &Domain) -> Vec<(StreamKey, Option<Arc<Outbox>>)>;

    /// Whether stanzas are queued for `domain`.
    fn has_backlog(&self, domain: &Domain) -> bool;

    /// Counts a stanza that a connection has bounced itself, or with `None` has dropped.
    fn count_refused(&self, bounced: Option<Undeliverable>);
}

/// The configured uplinks, with the handles that tell which of them are open.
#[derive(Clone)]
pub(crate) struct UplinkContext {
    pub(crate) registry: Registry,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) table: Arc<Uplinks>,
    pub(crate) meters: Arc<Meters>,
}

impl UplinkContext {
    /// This node's incarnation, while it has a lease.
    pub(super) fn incarnation(&self) -> Option<Incarnation> {
        *self.registry.incarnation().borrow()
    }

    /// The server of an open uplink of `domain`, or else the list of its servers. `None` if it has
    /// no uplink.
    pub(crate) fn server_of(&self, domain: &Domain) -> Option<Result<String, String>> {
        let group = self.table.group_of(domain)?;
        let is_open = |uplink: &&Arc<Uplink>| {
            self.cluster
                .topology
                .lookup(uplink.name.domain.as_str())
                .is_some_and(|rows| rows.iter().any(UplinkRecord::is_open))
        };
        let servers = || {
            group
                .all
                .iter()
                .map(|it| &*it.server)
                .collect::<Vec<_>>()
                .join(", ")
        };
        Some(
            group
                .all
                .iter()
                .find(is_open)
                .map(|it| it.server.clone())
                .ok_or_else(servers),
        )
    }

    /// Replaces the configured uplinks, and invalidates the cached routes to remote domains.
    pub(super) fn set(&self, uplinks: &[Arc<Uplink>]) {
        self.table.set(uplinks);
        self.reserve_parents(uplinks);
        self.cluster.locals.changed();
    }

    /// The changes of the domains that have an uplink.
    pub(super) fn feed(&self) -> DomainFeed {
        let table = Arc::clone(&self.table);
        (self.cluster.locals.by_domain).feed(move |domain| table.has_domain(domain))
    }

    /// Whether one of the domains of `name` requires an uplink that is down.
    pub(crate) async fn lacks_uplink(&self, name: &Name, is_resuming: bool) -> bool {
        if self.missing_uplink(name, is_resuming).is_none() {
            return false;
        }
        // The uplink may have just opened on another node.
        let _revision = self.registry.confirm().await;
        self.missing_uplink(name, is_resuming).is_some()
    }

    /// Waits until `name` lacks no uplink, at most for that uplink's hold.
    pub(crate) async fn await_uplink(&self, name: &Name, is_resuming: bool) {
        let began = Instant::now();
        while let seen = self.cluster.generation()
            && let Some(hold) = self.missing_uplink(name, is_resuming)
            && (timeout_at(began + hold, self.cluster.changed(seen)).await).is_ok()
        {}
    }

    /// The longest hold among the uplinks that `name` requires and lacks.
    fn missing_uplink(&self, name: &Name, is_resuming: bool) -> Option<Duration> {
        let (domains, now) = (name.domains(&*self.cluster.hosts), Instant::now());
        let domains = domains
            .iter()
            .filter(|it| self.table.has_domain(it.as_str()));
        let holds = domains.filter_map(|domain| {
            let group = self
                .table
                .group_of(&Domain::prepare(domain.as_str()).ok()?)?;
            let hold = group.required_hold()?;
            let outage = self.observe_uplinks(&group, now);
            (!outage.admits(is_resuming, hold, now)).then_some(hold)
        });
        holds.max()
    }

    /// Sends `stanzas` about `domain` to the node of `row`. They are dropped if they do not arrive.
    pub(super) fn send_to_node(
        &self,
        router: &impl UplinkRouter,
        row: &Registration,
        to: Destination,
        domain: &Domain,
        stanzas: Bytes,
    ) {
        let count = u32::try_from(stanzas_in(&stanzas).len()).unwrap_or(u32::MAX);
        let delivery = router.announcement(stanzas, count);
        if let Some(link) = self.cluster.topology.link(row) {
            let _ = link.try_send(LinkBatch::new(
                to,
                domain.clone(),
                InstanceSetHash::default(),
                delivery,
            ));
        }
    }

    /// Forwards a probe of `domain`, which the server returned on another connection, to the
    /// connection that sent it.
    pub(super) fn pass_probe(&self, router: &impl UplinkRouter, domain: &Domain, probe: Bytes) {
        if self.table.accept_probes(&probe) {
            return;
        }
        let topology = &self.cluster.topology;
        for uplink in self.table.group_of(domain).iter().flat_map(|it| &it.all) {
            let rows = topology
                .lookup(uplink.name.domain.as_str())
                .unwrap_or_default();
            for row in rows.iter().filter(|row| row.node != topology.own_node()) {
                let to = Destination {
                    name: RecordKey::Probes.name(),
                    registration: row.id,
                };
                self.send_to_node(router, row, to, domain, probe.clone());
            }
        }
    }

    /// Whether a node has an open connection. Without a quorum the table is stale, so that node
    /// must also be reachable.
    fn is_open(&self, uplink: &Uplink) -> bool {
        let topology = &self.cluster.topology;
        let rows = topology
            .lookup(uplink.name.domain.as_str())
            .unwrap_or_default();
        rows.iter()
            .filter(|row| UplinkRecord::is_open(row))
            .any(|row| match row.node == topology.own_node() {
                true => self.cluster.locals.outbox(&Destination::of(row)).is_some(),
                false => {
                    self.incarnation().is_some()
                        && topology.link(row).is_some_and(|it| !it.is_down())
                }
            })
    }

    pub(crate) fn state(&self, uplink: &Uplink) -> UplinkState {
        let is_lossy = || {
            self.cluster
                .topology
                .lookup(uplink.row_name(UplinkTopic::Lossy).domain.as_str())
                .is_some()
        };
        match self.is_open(uplink) {
            false => UplinkState::Down,
            true if is_lossy() => UplinkState::Lossy,
            true => UplinkState::Open,
        }
    }

    /// The node whose row says that `uplink` is open.
    pub(crate) fn holder_of(&self, uplink: &Uplink) -> Option<NodeId> {
        let rows = self.registry.routes().lookup(uplink.name.domain.as_str())?;
        let open = rows.iter().find(|row| UplinkRecord::is_open(row));
        open.map(|row| row.node)
    }

    /// Whether a reachable node keeps the connection to a silent server (contract U7).
    fn is_kept(&self, uplink: &Uplink) -> bool {
        let topology = &self.cluster.topology;
        let rows = topology.lookup(uplink.row_name(UplinkTopic::Silent).domain.as_str());
        let is_reachable = |row: &Registration| {
            row.node == topology.own_node()
                || topology.link(row).is_some_and(|link| !link.is_down())
        };
        rows.is_some_and(|rows| rows.iter().any(is_reachable)) && self.incarnation().is_some()
    }

    /// Updates and returns the outage of `group`.
    pub(super) fn observe_uplinks(&self, group: &UplinkGroup, now: Instant) -> Outage {
        let mut outage = group.outage.lock();
        let is_connected = |uplink: &Arc<Uplink>| self.is_open(uplink) || self.is_kept(uplink);
        outage.observe(group.all.iter().any(is_connected), now);
        *outage
    }
}
