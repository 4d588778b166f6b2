//! Which domains belong to this cluster, and which connections serve them.

use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::Domain;
use switchyard_registry::{Name, Registration};
use tokio::time::Instant;

use super::chain::{Chain, ChainMatch, Directory, without};
use crate::instances::{ClusterView, LocalComponent};
use crate::peer::{ConnectionRef, Destination};
use crate::router::route::RouteSink;

/// The domains of this cluster, as this node knows them without a quorum read.
pub(crate) struct Domains {
    pub(crate) cluster: Arc<ClusterView>,
    /// `general.routing_modules`.
    pub(crate) chain: Chain,
    /// `general.route_subdomains`.
    pub(crate) route_subdomains: bool,
}

/// The instances that can take stanzas. The table can still list instances that have ended.
struct Available<'a> {
    domains: &'a Domains,
    ended: &'a [ConnectionRef],
}

impl Directory for Available<'_> {
    fn serves(&self, domain: &str) -> bool {
        self.domains.is_host(domain)
    }

    fn local(&self, domain: &str) -> Option<LocalComponent> {
        self.domains.cluster.locals.at(domain)
    }

    fn anywhere(&self, domain: &str) -> Option<Arc<Vec<Registration>>> {
        let topology = &self.domains.cluster.topology;
        let own = topology.own_node();
        let has_ended = |row: &Registration| {
            self.ended.contains(&(row.incarnation, row.id))
                || row.node == own
                    && self
                        .domains
                        .cluster
                        .locals
                        .instance_for(&Destination::of(row))
                        .is_none()
        };
        without(&topology.lookup(domain)?, has_ended)
    }
}

impl Domains {
    /// Runs the routing chain, ignoring the `ended` instances.
    pub(super) fn find(&self, domain: &Domain, ended: &[ConnectionRef]) -> Option<ChainMatch> {
        self.chain.resolve(
            domain,
            &Available {
                domains: self,
                ended,
            },
        )
    }

    /// The outbox or link that leads to the connection of `row`.
    pub(super) fn sink(&self, row: &Registration) -> Option<RouteSink> {
        let to = Destination::of(row);
        if row.node == self.cluster.topology.own_node() {
            return self.cluster.locals.outbox(&to).map(RouteSink::Outbox);
        }
        Some(RouteSink::Link(self.cluster.topology.link(row)?, to))
    }

    /// Whether an open link carries batches for any of `names`.
    pub(crate) fn is_in_flight(&self, names: &[Name]) -> bool {
        self.cluster
            .topology
            .busy_links()
            .iter()
            .any(|link| link.is_open() && link.has_in_flight(names))
    }

    /// When the component of `domain` left, and its `hold` (contract P1, P2). While the table still
    /// lists the component, `noticed` is the time. `None` if no component is expected.
    pub(super) fn absence(&self, domain: &Domain, noticed: Instant) -> Option<(Instant, Duration)> {
        let listed = self.hold(domain).map(|hold| (noticed, hold));
        listed.or_else(|| self.cluster.topology.absence(domain))
    }

    /// The longest `hold` among the listed instances.
    pub(super) fn hold(&self, domain: &Domain) -> Option<Duration> {
        let rows = self.cluster.topology.lookup(domain.as_str())?;
        Some(Duration::from_millis(
            rows.iter().map(|row| row.hold_ms).max()?.into(),
        ))
    }

    pub(crate) fn is_host(&self, domain: &str) -> bool {
        self.cluster
            .hosts
            .iter()
            .any(|host| host.as_str() == domain)
    }

    /// Whether `domain` is a served host, or a component has it or is expected to.
    pub(crate) fn contains(&self, domain: &Domain) -> bool {
        self.is_host(domain.as_str())
            || self.cluster.locals.at(domain.as_str()).is_some()
            || self.absence(domain, Instant::now()).is_some()
    }

    /// Whether `domain` is a subdomain that s2s must treat as ours (contract F7).
    pub(crate) fn is_below_host(&self, domain: &Domain) -> bool {
        let is_below = |host: &Domain| {
            domain
                .as_str()
                .strip_suffix(host.as_str())
                .is_some_and(|prefix| prefix.ends_with('.'))
        };
        !self.route_subdomains && self.cluster.hosts.iter().any(is_below)
    }

    /// Whether `domain` is ours and may use s2s (contract F2).
    pub(crate) fn is_federated(&self, domain: &Domain) -> bool {
        match self.find(domain, &[]) {
            Some(ChainMatch::Entity) => true,
            Some(ChainMatch::Local(local)) => local.outbox.is_federated(),
            Some(ChainMatch::Instances(rows)) => rows.iter().any(|row| !row.internal),
            None => self.absence(domain, Instant::now()).is_some(),
        }
    }

    /// Why stanzas for `domain` are queued, for a trace.
    pub(crate) fn why_queued(&self, domain: &Domain) -> String {
        let why = match self.find(domain, &[]) {
            None if self.contains(domain) => "is away",
            None => "has no open route yet",
            Some(ChainMatch::Instances(rows))
                if !rows.iter().any(|row| self.cluster.is_connected(row)) =>
            {
                "is on an unreachable node"
            }
            Some(_) => "has not read earlier stanzas",
        };
        format!("{domain} {why}")
    }
}
