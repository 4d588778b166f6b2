//! Disconnects a component or drains one of its instances, at an operator's request.

use std::time::Duration;

use switchyard_listener::Domain;
use switchyard_registry::registry_api::Component;
use switchyard_registry::{
    ConnectionKey, DomainKey, InstanceRole, Name, NoQuorum, NodeId, Registration, RegistrationId,
    Registry,
};
use tokio::time::timeout;
use tonic::Status;

use super::fan_out::{FanOut, PEER_TIMEOUT};
use super::proto::traffic_client::TrafficClient;
use super::proto::{DisconnectRequest, DisconnectResponse, DrainInstanceRequest};
use crate::instances::Instances;
use crate::router::Switch;

const DEFAULT_DRAIN_SECONDS: u32 = 30;
const MAX_DRAIN_SECONDS: u32 = 3600;

/// Ends the connections and the awaited instances of one component.
pub(super) struct Disconnection<'a> {
    /// The component's routable domain.
    domain: String,
    instances: &'a Instances,
    registry: &'a Registry,
}

impl<'a> Disconnection<'a> {
    /// Selects the component at the domain `name`, or else the one with that prefix (contract R4).
    pub(super) fn new(
        name: &Domain,
        switch: &Switch,
        instances: &'a Instances,
        registry: &'a Registry,
    ) -> Self {
        let registrations = |domain: &str| registry.components_at(&DomainKey::prepared(domain));
        let is_prefix = |below: &String| {
            registrations(name.as_str()).is_empty()
                && registrations(below).iter().any(|it| it.is_subdomain)
        };
        let below = switch.hosts().first().map(|host| format!("{name}.{host}"));
        Self {
            domain: below.filter(is_prefix).unwrap_or_else(|| name.to_string()),
            instances,
            registry,
        }
    }

    pub(super) fn on_this_node(&self) -> DisconnectResponse {
        let own = self
            .instances
            .disconnect(&self.domain)
            .then(|| self.registry.name().to_owned());
        DisconnectResponse {
            nodes: own.into_iter().collect(),
            ..DisconnectResponse::default()
        }
    }

    /// Disconnects on the node named `at`, or on all nodes. Nodes without a known registration are
    /// called too, because this node's table may be stale.
    pub(super) async fn in_cluster(&self, at: Option<&str>) -> Result<DisconnectResponse, Status> {
        // Dismiss first, so that no instance resumes on a node that has already been called.
        let dismissed = self.dismiss_absent(at).await;
        let is_selected = |node: &str| at.is_none_or(|at| at == node);
        let mut registrations = self.registrations();
        let own = is_selected(self.registry.name()).then(|| self.on_this_node());
        let call = |channel| {
            let request = DisconnectRequest {
                domain: self.domain.clone(),
                node: self.registry.node_id().0,
                at: None,
            };
            async move { TrafficClient::new(channel).disconnect(request).await }
        };
        let mut replies = FanOut::new(self.registry, |node| is_selected(&node.name))
            .call(call)
            .await;
        replies
            .silent
            .retain(|silent| registrations.iter().any(|(node, _)| node == silent));
        let mut nodes: Vec<_> = replies
            .responses
            .into_iter()
            .chain(own)
            .flat_map(|it| it.nodes)
            .collect();
        nodes.sort();
        // Wait, so that the operator's next command does not list them. The wait is bounded,
        // because the table cannot change without a quorum.
        registrations.retain(|(node, _)| nodes.contains(node));
        let _in_time = timeout(PEER_TIMEOUT, self.until_unregistered(&registrations)).await;
        let mut dismissed = dismissed?;
        // An instance may have lost its connection just before its node was called.
        dismissed.extend(self.dismiss_absent(at).await?);
        Ok(DisconnectResponse {
            nodes,
            silent: replies.silent,
            dismissed,
        })
    }

    /// Dismisses the instances that have no connection and could return. Returns the ids of the
    /// awaited ones.
    async fn dismiss_absent(&self, at: Option<&str>) -> Result<Vec<String>, Status> {
        let mut awaited = self.instances();
        awaited.retain(|it| is_awaited(it) && at.is_none_or(|at| at == it.node));
        let is_selected = |key: &ConnectionKey| {
            let node = self.registry.routes().node(key.0);
            at.is_none_or(|at| node.is_some_and(|it| &*it.name == at))
                || awaited.iter().any(|it| key_of(it) == *key)
        };
        let domain = DomainKey::prepared(&*self.domain);
        let mut names = self.registry.names_of(&domain);
        if self.instances().is_empty() {
            // After its hold, nothing lists the instance of a prefix, but it can still resume.
            names.push(Name::of_prefix(domain));
        }
        for name in names {
            let mut keys = self.registry.absent_instances(&name);
            keys.retain(is_selected);
            // Without a quorum, ending the connections is still worth reporting as a success.
            if let Err(error) = self.registry.dismiss(&name, &keys).await
                && !awaited.is_empty()
            {
                return Err(not_dismissed(error));
            }
        }
        Ok(awaited.into_iter().map(|it| it.instance).collect())
    }

    /// Starts to drain one instance, on whichever node has it, or dismisses it if it is awaited.
    pub(super) async fn drain(&self, request: DrainInstanceRequest) -> Result<(), Status> {
        let find = || {
            self.instances()
                .into_iter()
                .find(|it| it.instance == request.instance)
        };
        let mut found = find();
        while let Some(awaited) = found.take_if(|it| is_awaited(it)) {
            let name = Name {
                domain: DomainKey::prepared(&*awaited.domain),
                is_subdomain: awaited.is_subdomain,
            };
            let dismissed = self.registry.dismiss(&name, &[key_of(&awaited)]).await;
            dismissed.map_err(not_dismissed)?;
            // It may have resumed just before.
            found = find();
            if found.is_none() {
                return Ok(());
            }
        }
        let not_found = || {
            let mut known: Vec<_> = self.instances().into_iter().map(|it| it.instance).collect();
            known.sort();
            Status::not_found(match &known[..] {
                [] => format!(
                    "{} is not connected: see \"switchyard components\"",
                    self.domain
                ),
                _ => format!(
                    "{} has no instance {:?}: its instances are {}",
                    self.domain,
                    request.instance,
                    known.join(", ")
                ),
            })
        };
        let row = found.ok_or_else(not_found)?;
        let ((node, id), name) = (key_of(&row), row.node);
        if node == self.registry.node_id() {
            let seconds = match request.seconds {
                0 => DEFAULT_DRAIN_SECONDS,
                seconds => seconds.min(MAX_DRAIN_SECONDS),
            };
            return match self
                .instances
                .drain(&self.domain, id, Duration::from_secs(seconds.into()))
            {
                Ok(is_found) => is_found.then_some(()).ok_or_else(not_found),
                Err(error) => Err(Status::failed_precondition(error.to_string())),
            };
        }
        let node = self.registry.routes().node(node).ok_or_else(not_found)?;
        let mut client = TrafficClient::new(self.registry.channel(&node)?);
        let request = DrainInstanceRequest {
            node: self.registry.node_id().0,
            ..request
        };
        let reason = match timeout(2 * PEER_TIMEOUT, client.drain_instance(request)).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(status)) => status.message().to_owned(),
            Err(_) => "it did not respond".to_owned(),
        };
        Err(Status::failed_precondition(format!(
            "node {name} did not confirm the drain: {reason}"
        )))
    }

    /// The connected and the awaited instances of the domain.
    fn instances(&self) -> Vec<Component> {
        self.registry
            .components_at(&DomainKey::prepared(&*self.domain))
    }

    /// The registrations of the domain, with the names of their nodes.
    fn registrations(&self) -> Vec<(String, Registration)> {
        let routes = self.registry.routes();
        let named = |it: &Registration| Some((routes.node(it.node)?.name.to_string(), it.clone()));
        routes
            .lookup(&self.domain)
            .unwrap_or_default()
            .iter()
            .filter_map(named)
            .collect()
    }

    async fn until_unregistered(&self, ended: &[(String, Registration)]) {
        let routes = self.registry.routes();
        while let seen = routes.generation()
            && self.registrations().iter().any(|it| ended.contains(it))
        {
            routes.changed(seen).await;
        }
    }
}

fn is_awaited(instance: &Component) -> bool {
    instance.role == InstanceRole::Awaited.to_string()
}

fn key_of(instance: &Component) -> ConnectionKey {
    (
        NodeId(instance.node_id),
        RegistrationId(instance.connection),
    )
}

fn not_dismissed(error: NoQuorum) -> Status {
    Status::failed_precondition(format!(
        "cannot dismiss an awaited instance: {error}: see \"switchyard cluster status\""
    ))
}
