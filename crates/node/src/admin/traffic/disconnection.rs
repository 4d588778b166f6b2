use std::time::Duration;

use switchyard_listener::Domain;
use switchyard_registry::{Registration, Registry};
use tokio::time::timeout;
use tonic::Status;

use super::others::{Others, PATIENCE};
use super::proto::traffic_client::TrafficClient;
use super::proto::{DisconnectRequest, DisconnectResponse, DrainInstanceRequest};
use crate::router::Switch;

const DEFAULT_DRAIN_SECONDS: u32 = 30;
const MAX_DRAIN_SECONDS: u32 = 3600;

/// Ends the connections of one component, for an operator.
pub(super) struct Disconnection<'a> {
    /// Where the component is reached.
    domain: String,
    switch: &'a Switch,
    registry: &'a Registry,
}

impl<'a> Disconnection<'a> {
    /// Of the component at the domain `name`, or else of the one with that prefix (contract R4).
    pub(super) fn of(name: &Domain, switch: &'a Switch, registry: &'a Registry) -> Self {
        let holders = |domain: &str| registry.routes().lookup(domain).unwrap_or_default();
        let is_prefix = |below: &String| {
            holders(name.as_str()).is_empty()
                && holders(below).iter().any(|it| it.name.is_subdomain)
        };
        let below = switch.hosts().first().map(|host| format!("{name}.{host}"));
        Self {
            domain: below.filter(is_prefix).unwrap_or_else(|| name.to_string()),
            switch,
            registry,
        }
    }

    pub(super) fn on_this_node(&self) -> DisconnectResponse {
        let own = self
            .switch
            .disconnect(&self.domain)
            .then(|| self.registry.name().to_owned());
        DisconnectResponse {
            nodes: own.into_iter().collect(),
            silent: Vec::new(),
        }
    }

    /// On the node called `at`, or on all. Those are asked too of which this node's table does not know that they have it.
    pub(super) async fn in_cluster(&self, at: Option<&str>) -> DisconnectResponse {
        let is_meant = |node: &str| at.is_none_or(|at| at == node);
        let mut holders = self.holders();
        let own = is_meant(self.registry.name()).then(|| self.on_this_node());
        let ask = |channel| {
            let request = DisconnectRequest {
                domain: self.domain.clone(),
                node: self.registry.node_id().0,
                at: None,
            };
            async move { TrafficClient::new(channel).disconnect(request).await }
        };
        let mut heard = Others::new(self.registry, |node| is_meant(&node.name))
            .ask(ask)
            .await;
        heard
            .silent
            .retain(|silent| holders.iter().any(|(node, _)| node == silent));
        let mut nodes: Vec<_> = heard
            .answers
            .into_iter()
            .chain(own)
            .flat_map(|it| it.nodes)
            .collect();
        nodes.sort();
        // The operator's next command should not list them. Without a majority the table does not change.
        holders.retain(|(node, _)| nodes.contains(node));
        let _in_time = timeout(PATIENCE, self.until_unregistered(&holders)).await;
        DisconnectResponse {
            nodes,
            silent: heard.silent,
        }
    }

    /// Starts to drain one instance, on whichever node has it.
    pub(super) async fn drain(&self, request: DrainInstanceRequest) -> Result<(), Status> {
        let holders = self.holders();
        let not_found = || {
            let mut known: Vec<_> = holders
                .iter()
                .map(|(node, it)| it.instance_id(node))
                .collect();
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
        let (name, row) = holders
            .iter()
            .find(|(node, it)| it.instance_id(node) == request.instance)
            .ok_or_else(not_found)?;
        if row.node == self.registry.node_id() {
            let seconds = match request.seconds {
                0 => DEFAULT_DRAIN_SECONDS,
                seconds => seconds.min(MAX_DRAIN_SECONDS),
            };
            return match self.switch.drain(
                &self.domain,
                row.id,
                Duration::from_secs(seconds.into()),
            ) {
                Ok(is_found) => is_found.then_some(()).ok_or_else(not_found),
                Err(error) => Err(Status::failed_precondition(error.to_string())),
            };
        }
        let node = self
            .registry
            .routes()
            .node(row.node)
            .ok_or_else(not_found)?;
        let mut client = TrafficClient::new(self.registry.channel(&node)?);
        let request = DrainInstanceRequest {
            node: self.registry.node_id().0,
            ..request
        };
        let reason = match timeout(2 * PATIENCE, client.drain_instance(request)).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(status)) if status.code() == tonic::Code::Unimplemented => {
                "upgrade that node first".to_owned()
            }
            Ok(Err(status)) => status.message().to_owned(),
            Err(_) => "it did not respond".to_owned(),
        };
        Err(Status::failed_precondition(format!(
            "node {name} did not confirm the drain: {reason}"
        )))
    }

    /// The registrations of the domain, with the names of their nodes.
    fn holders(&self) -> Vec<(String, Registration)> {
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
            && self.holders().iter().any(|it| ended.contains(it))
        {
            routes.changed(seen).await;
        }
    }
}
