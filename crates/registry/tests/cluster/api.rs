//! The gRPC API for operators and programs, over a socket.

use std::net::SocketAddr;

use switchyard_registry::cluster_api::cluster_client::ClusterClient;
use switchyard_registry::cluster_api::{StatusRequest, node};
use switchyard_registry::registry_api::registry_client::RegistryClient;
use switchyard_registry::registry_api::{ListRequest, LookupRequest, WatchRequest, change};
use switchyard_registry::{DomainKey, Name, RegistrationId};
use tonic::Code;
use tonic::service::RoutesBuilder;
use tonic::transport::{Channel, Endpoint};

use crate::fixture::{Node, PeerServer, Plan, serve};

/// Serves the API of `node`, and connects to it.
pub(crate) async fn api(node: &Node) -> (Channel, PeerServer) {
    let address: SocketAddr = Plan::new(1).await.initial_members[0]
        .address
        .parse()
        .unwrap();
    let mut routes = RoutesBuilder::default();
    node.registry.api_services(prepare).add_to(&mut routes);
    let server = serve(address, routes.routes()).await;
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    (endpoint.connect().await.unwrap(), server)
}

/// Folds case, and rejects empty labels.
fn prepare(domain: &str) -> Result<DomainKey, String> {
    match domain.contains("..") {
        true => Err("a label is empty".to_owned()),
        false => Ok(DomainKey::prepared(domain.to_lowercase())),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contract_a1_any_node_responds_for_the_cluster() {
    let plan = Plan::new(3).await;
    let nodes = plan.start_all().await;
    let (channel, server) = api(&nodes[2]).await;
    let mut registry = RegistryClient::new(channel.clone());
    nodes[0].register("b.example", 5).await;

    let lookup = |linearizable| LookupRequest {
        domain: "B.Example".to_owned(),
        linearizable,
        ..LookupRequest::default()
    };
    let response = registry.lookup(lookup(true)).await.unwrap().into_inner();
    assert_eq!(response.components.len(), 1);
    let component = &response.components[0];
    assert_eq!(component.domain, "b.example");
    assert_eq!(component.node, "n1");
    assert_eq!(component.node_id, nodes[0].id().0);
    assert_eq!(component.incarnation, nodes[0].incarnation.0);
    assert_eq!(component.connection, 5);
    assert!(response.revision > component.incarnation);

    let list = registry.list(ListRequest::default()).await.unwrap();
    assert_eq!(list.into_inner().components, response.components);
    let nonsense = LookupRequest {
        domain: "a..b".to_owned(),
        linearizable: false,
        ..LookupRequest::default()
    };
    let refusal = registry.lookup(nonsense).await.unwrap_err();
    assert_eq!(refusal.code(), Code::InvalidArgument);

    let watch = WatchRequest::default();
    let mut watch = registry.watch(watch).await.unwrap().into_inner();
    let first = watch.message().await.unwrap().unwrap();
    assert!(first.snapshot_end);
    assert_eq!(first.changes[0].component, Some(component.clone()));
    let domain = DomainKey::prepared("b.example");
    nodes[0]
        .registry
        .unregister(&Name::of_domain(domain), RegistrationId(5));
    let mut second = watch.message().await.unwrap().unwrap();
    if second.heartbeat.is_some() {
        second = watch.message().await.unwrap().unwrap();
    }
    assert!(second.revision > first.revision);
    assert_eq!(second.changes[0].kind(), change::Kind::Removed);
    assert_eq!(second.changes[0].component, Some(component.clone()));
    drop((watch, registry));

    let mut cluster = ClusterClient::new(channel);
    let status = cluster.status(StatusRequest {}).await.unwrap().into_inner();
    assert_eq!(status.cluster, "test");
    assert_eq!(status.answered_by, "n3");
    let leader = Node::leader_of(&nodes).await;
    assert_eq!(status.leader, plan.initial_members[leader].name);
    for (index, (reported, node)) in status.nodes.iter().zip(&nodes).enumerate() {
        assert_eq!(reported.node, plan.initial_members[index].name);
        assert_eq!(reported.address, plan.initial_members[index].address);
        assert_eq!(reported.id, node.id().0);
        assert_eq!(reported.incarnation, node.incarnation.0);
        assert!(reported.alive && reported.applied > 0);
        let leads = reported.role() == node::Role::Leader;
        assert_eq!(leads, index == leader);
    }
    drop(cluster);
    server.stop().await;
    Node::leave_all(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_and_its_leader_confirm_no_read_unless_they_are_a_quorum() {
    let plan = Plan::new(5).await;
    let mut nodes = plan.start_all().await;
    let leader = nodes.remove(Node::leader_of(&nodes).await);
    let follower = nodes.remove(0);
    let (channel, server) = api(&follower).await;
    let mut registry = RegistryClient::new(channel);
    let lookup = LookupRequest {
        domain: "a.example".to_owned(),
        linearizable: true,
        ..LookupRequest::default()
    };
    registry.lookup(lookup.clone()).await.unwrap();

    futures::future::join_all(nodes.into_iter().map(Node::kill)).await;
    let refusal = registry.lookup(lookup).await.unwrap_err();
    assert_eq!(refusal.code(), Code::Unavailable, "{refusal}");
    server.stop().await;
    tokio::join!(leader.kill(), follower.kill());
}
