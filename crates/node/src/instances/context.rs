//! The handles that the lifecycle steps share, and the conversion of a listener's request into a
//! local instance and a row of the table.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use switchyard_listener::{
    Balance, Component, ConflictBehaviour, ConflictScope, Delivery, Domain, RegisterRequest,
};
use switchyard_registry::{
    Claim, DomainKey, InstanceId, InstanceRequest, Name, NewRegistration, Placement, Policy,
    RegistrationError, Registry,
};
use tokio::time::{Instant, timeout};

use super::local_components::LocalComponents;
use super::local_instance::LocalInstance;
use super::tag::Tag;
use super::view::{ClusterView, DEPARTURE_TIMEOUT};
use crate::undeliverable::Undeliverable;

/// What instances need from the router.
pub(crate) trait InstanceRouter: Send + Sync {
    /// Whether the router itself serves `domain`, so that no component may register it.
    fn is_reserved(&self, domain: &str) -> bool;

    /// Whether one of the domains of `name` requires an uplink that is down (contract U8).
    fn lacks_uplink<'a>(&'a self, name: &'a Name) -> BoxFuture<'a, bool>;

    /// Tells the remaining instances which requests `instance` has left open (contract B2).
    fn report_open_requests(&self, instance: &LocalInstance);

    fn bounce(&self, delivery: &Delivery, why: Undeliverable);
}

/// The handles that every step in an instance's lifecycle uses.
#[derive(Clone)]
pub(crate) struct InstanceContext {
    pub(crate) registry: Registry,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) router: Arc<dyn InstanceRouter>,
}

impl InstanceContext {
    pub(super) fn locals(&self) -> &LocalComponents {
        &self.cluster.locals
    }

    pub(super) fn hosts(&self) -> &[Domain] {
        &self.cluster.hosts
    }

    /// Waits until `is_committed` holds, for at most [`DEPARTURE_TIMEOUT`]. Returns early if the
    /// quorum is lost.
    pub(super) async fn until_committed(&self, is_committed: impl Fn() -> bool) {
        let registry = &self.registry;
        let committed = async {
            loop {
                let seen = registry.routes().generation();
                if is_committed() {
                    return;
                }
                registry.routes().changed(seen).await;
            }
        };
        let mut quorum_lost = registry.quorum_lost();
        tokio::select! {
            _ = timeout(DEPARTURE_TIMEOUT, committed) => {}
            _ = quorum_lost.wait_for(|is_lost| *is_lost) => {}
        }
    }

    pub(super) fn local_instance(
        &self,
        name: &Name,
        request: &RegisterRequest,
        record: Option<&InstanceRequest>,
    ) -> Arc<LocalInstance> {
        let (id, outbox) = (
            self.locals().next_registration(),
            Arc::clone(&request.outbox),
        );
        let instance = LocalInstance {
            placement: placement(request),
            hold: request.hold,
            token: record.and_then(|it| it.token).map(Box::new),
            ..LocalInstance::new(name.clone(), request.connection, id, outbox)
        };
        if record.is_some() {
            // Responses to an earlier connection can arrive before this node has applied the row.
            self.expect_tags(&instance, InstanceId((self.registry.node_id(), id)));
        }
        Arc::new(instance)
    }

    pub(super) async fn register_row(
        &self,
        instance: &LocalInstance,
        request: &RegisterRequest,
        claim: Claim,
        record: Option<InstanceRequest>,
    ) -> Result<(), RegistrationError> {
        let new = NewRegistration {
            name: instance.name.clone(),
            id: instance.registration,
            hidden: request.component.hidden,
            internal: !request.outbox.is_federated(),
            hold_ms: millis(request.hold),
            claim,
        };
        let registry = &self.registry;
        registry
            .register_with_record(new, instance.placement, record)
            .await?;
        let record = registry.instance_record(&instance.name, instance.registration);
        if let Some(record) = record.filter(|it| it.resumptions > 0) {
            self.expect_tags(instance, record.instance);
            instance.state.lock().continued(Instant::now());
            tracing::info!(
                event = "instance_resumed",
                domain = %instance.name.domain,
                resumptions = record.resumptions,
                "Instance continues on a new connection"
            );
        }
        // A pending successor may be the same component as the older instance.
        if record.is_none_or(|it| it.heir_to.is_none()) && self.has_older_instance(instance) {
            instance.state.lock().overlaps(Instant::now());
        }
        Ok(())
    }

    /// Whether the table lists a connected or awaited instance that gets the untagged responses
    /// before `instance`.
    fn has_older_instance(&self, instance: &LocalInstance) -> bool {
        let (topology, own) = (&self.cluster.topology, self.registry.node_id());
        let has_older = |domain: Domain| {
            let listing = topology.listing(domain.as_str());
            let awaited = listing.seats.iter().filter(|it| it.is_awaited);
            let mut all = listing
                .rows
                .iter()
                .chain(awaited.map(|it| &it.registration));
            let own = (all.clone()).find(|it| (it.node, it.id) == (own, instance.registration));
            own.is_some_and(|own| all.any(|it| it.rank.order < own.rank.order))
        };
        topology.supports_replicas() && self.cluster.domains_of(&instance.name).any(has_older)
    }

    fn expect_tags(&self, instance: &LocalInstance, id: InstanceId) {
        let domains = self.cluster.domains_of(&instance.name);
        let tags = domains.map(|domain| Tag::new(&domain, id));
        instance.state.lock().expect_tags(tags);
    }
}

pub(super) fn name(component: &Component) -> Name {
    Name {
        domain: DomainKey::prepared(component.domain.clone()),
        is_subdomain: component.is_subdomain,
    }
}

/// How a new connection treats instances on other nodes, according to its listener (contract R3,
/// S8).
pub(super) fn claim(request: &RegisterRequest) -> Claim {
    match (request.scope, request.conflict) {
        (ConflictScope::Node, _) => Claim::Shared,
        (ConflictScope::Cluster, ConflictBehaviour::Disconnect) => Claim::Exclusive,
        (ConflictScope::Cluster, ConflictBehaviour::KickOld) => Claim::TakeOver,
    }
}

pub(super) fn placement(request: &RegisterRequest) -> Placement {
    Placement {
        policy: match request.balance {
            Balance::Local => Policy::Local,
            Balance::Sender => Policy::Sender,
            Balance::Recipient => Policy::Recipient,
            Balance::Standby => Policy::Standby,
        },
        shares_node: request.share,
        is_draining: false,
    }
}

pub(crate) fn millis(hold: Duration) -> u32 {
    u32::try_from(hold.as_millis()).unwrap_or(u32::MAX)
}
