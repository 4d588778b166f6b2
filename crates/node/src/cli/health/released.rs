//! Gathers the facts about a domain from a released node, whose API has no check for one.

use switchyard_listener::Domain;
use switchyard_registry::registry_api::{Component, ListRequest};

use crate::admin::traffic::Role;
use crate::admin::traffic::proto::{ConnectionsRequest, RemotesRequest};
use crate::admin::verdict::proto::{ConfiguredDomains, UplinkHealth};
use crate::admin::verdict::{DomainFacts, InstanceFacts, UplinkFacts, uplinks_in};
use crate::cli::api_client::ApiClient;
use crate::config::NodeConfig;

pub(super) async fn facts(
    client: &ApiClient,
    config: &NodeConfig,
    domain: &Domain,
) -> anyhow::Result<DomainFacts> {
    let name = || Some(domain.to_string());
    let (status, listing, traffic, remotes) = tokio::join!(
        client.status(),
        client.list(ListRequest {
            domain: name(),
            ..ListRequest::default()
        }),
        client.connections(ConnectionsRequest {
            domain: name(),
            ..ConnectionsRequest::default()
        }),
        client.remotes(RemotesRequest {
            domain: name(),
            ..RemotesRequest::default()
        }),
    );
    // The oldest releases list no connections.
    let rows = traffic.unwrap_or_default().connections;
    let instance = |listed: Component| {
        let role = Role::from_api(&listed.role);
        let row = rows
            .iter()
            .find(|row| (&row.node, &row.instance) == (&listed.node, &listed.instance));
        InstanceFacts {
            symptoms: row.map(Into::into).unwrap_or_default(),
            id: listed.instance,
            node: listed.node,
            role,
            is_reachable: true,
            is_chosen: role != Role::Standby,
        }
    };
    let mut facts = DomainFacts {
        has_quorum: !status?.leader.is_empty(),
        instances: listing?.components.into_iter().map(instance).collect(),
        ..DomainFacts::default()
    };
    let configured = ConfiguredDomains::from(config)
        .domains
        .remove(domain.as_str());
    if let Some(server) = configured.unwrap_or_default().servers.pop() {
        let streams = remotes?.streams;
        facts
            .uplinks
            .extend(uplinks_in(&streams).into_iter().map(|(_, uplink)| uplink));
        if facts.uplinks.is_empty() {
            let symptom = UplinkHealth::Connecting.into();
            facts.uplinks.push(UplinkFacts { server, symptom });
        }
    }
    Ok(facts)
}
