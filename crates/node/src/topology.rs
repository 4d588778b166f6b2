//! The cluster as the router sees it: the component table, the peer links and federation.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use switchyard_listener::Domain;
use switchyard_registry::{DomainKey, Listing, Name, NodeId, Registration, Registry};
use tokio::time::Instant;

use crate::federation::Federation;
use crate::peer::{LinkEvents, LinkPeer, PeerLink, Peers};

/// The component table and the connections that lead out of this node.
pub(crate) struct Topology {
    pub(crate) registry: Registry,
    pub(crate) federation: Arc<Federation>,
    /// Set right after construction, because links deliver to the router.
    pub(crate) peers: OnceLock<Arc<Peers>>,
    /// Stands in until `peers` is set.
    pub(crate) no_events: LinkEvents,
}

impl Topology {
    /// Whether components have no other node to go to, or too few are left for a quorum.
    pub(crate) fn is_last_node(&self) -> bool {
        self.peers.get().is_none_or(|peers| !peers.reaches_any())
            || !self.registry.has_joined_majority()
    }

    pub(crate) fn own_node(&self) -> NodeId {
        self.registry.node_id()
    }

    /// While this holds, no other node can promote a standby in place of an instance on this node.
    pub(crate) fn has_lease(&self) -> bool {
        self.registry.has_valid_lease()
    }

    /// Since when [`Self::has_lease`] has been true.
    pub(crate) fn lease_start(&self) -> Option<Instant> {
        self.registry.lease_start()
    }

    /// Whether this node was frozen or cut off within the last `time`. It may have kept its lease.
    pub(crate) fn was_out_of_contact(&self, time: Duration) -> bool {
        self.registry.was_out_of_contact(time)
    }

    /// Whether `domain` belongs to an uplink's server, so that no component can register it (contract U11).
    pub(crate) fn is_server_domain(&self, domain: &Domain) -> bool {
        self.registry.claims().is_server_domain(domain.as_str())
    }

    /// Increases with each change of the table.
    pub(crate) fn generation(&self) -> u64 {
        self.registry.routes().generation()
    }

    /// The position in the log that the table reflects. Unlike the generation, it means the same on
    /// every node.
    pub(crate) fn revision(&self) -> u64 {
        self.registry.revision()
    }

    /// Whether `node` is joined, and its link is not down.
    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        self.registry.routes().node(node).is_some_and(|info| {
            let peers = self.peers.get();
            let link = peers.and_then(|peers| peers.link(node, info.incarnation));
            link.is_none_or(|link| !link.is_down())
        })
    }

    /// Whether other nodes may serve `domain` in ways that this one cannot see.
    pub(crate) fn is_impaired(&self, domain: &Domain) -> bool {
        let claims = self.registry.claims();
        !self.has_lease()
            || claims.declared().is_missing_here(domain.as_str())
            || self.registry.fitness().fault().is_some() && self.registry.routes().nodes().len() > 1
    }

    /// How many live nodes have a lower id than this one.
    pub(crate) fn node_rank(&self) -> u32 {
        let nodes = self.registry.routes().nodes();
        let lower = nodes.iter().filter(|(id, _)| *id < self.own_node());
        u32::try_from(lower.count()).unwrap_or(u32::MAX)
    }

    /// Waits until the generation differs from `seen`.
    pub(crate) async fn changed(&self, seen: u64) {
        self.registry.routes().changed(seen).await;
    }

    /// The rows for a domain or an uplink name. Never empty.
    pub(crate) fn lookup(&self, name: &str) -> Option<Arc<Vec<Registration>>> {
        self.registry.routes().lookup(name)
    }

    /// The rows together with the instance records, including those of awaited instances.
    pub(crate) fn listing(&self, name: &str) -> Listing {
        self.registry.routes().listing(name)
    }

    /// The names under which a component can serve `domain` (contract R4).
    pub(crate) fn names_of(&self, domain: &Domain) -> Vec<Name> {
        self.registry.names_of(&DomainKey::prepared(domain.clone()))
    }

    /// For an expected or recently connected domain: when it left, and its `hold` (contract P1).
    pub(crate) fn absence(&self, domain: &Domain) -> Option<(Instant, Duration)> {
        self.registry.absence(&DomainKey::prepared(domain.clone()))
    }

    /// When the last row for `name` was removed.
    pub(crate) fn left_at(&self, name: &str) -> Instant {
        self.registry.routes().left_at(name)
    }

    /// A quorum read. True when the table holds everything committed before the call.
    pub(crate) async fn confirm(&self) -> bool {
        self.registry.confirm().await.is_ok()
    }

    /// The link to the node of `row`.
    ///
    /// The table can name a node just before its link exists, so this creates the link if needed
    /// (contract R7).
    pub(crate) fn link(&self, row: &Registration) -> Option<Arc<PeerLink>> {
        let peers = self.peers.get()?;
        peers.link(row.node, row.incarnation).or_else(|| {
            let node = self.registry.routes().node(row.node)?;
            if node.incarnation != row.incarnation {
                return None;
            }
            peers.node_joined(LinkPeer::new(row.node, &node), node.address.to_string());
            peers.link(row.node, row.incarnation)
        })
    }

    /// The links with batches in flight.
    pub(crate) fn busy_links(&self) -> Vec<Arc<PeerLink>> {
        self.peers
            .get()
            .map(|peers| peers.busy_links())
            .unwrap_or_default()
    }

    pub(crate) fn link_events(&self) -> &LinkEvents {
        self.peers
            .get()
            .map_or(&self.no_events, |peers| peers.events())
    }

    /// The s2s streams, if federation is on.
    pub(crate) fn federation(&self) -> Option<&Arc<Federation>> {
        self.federation.is_enabled().then_some(&self.federation)
    }
}
