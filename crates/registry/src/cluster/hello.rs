//! The `Hello` call, with which nodes identify each other.

use std::error::Error;
use std::io::{self, ErrorKind};

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, FuturesUnordered};
use futures::{FutureExt, StreamExt};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::core::Core;
use crate::config::InitialMember;
use crate::dialer::PeerAddress;
use crate::pb::peer as pb;
use crate::pb::peer::membership_client::MembershipClient;
use crate::timers::HELLO_TIMEOUT;

/// A peer's response to `Hello`, or why there was none.
pub(crate) type HelloResult = Result<pb::HelloResponse, String>;

impl Core {
    /// This node's `Hello` request.
    pub(crate) fn hello(&self) -> pb::HelloRequest {
        pb::HelloRequest {
            cluster: self.config.cluster.clone(),
            id: self.id().0,
            name: self.config.node.clone(),
            founders: sorted_initial_members(&self.config.initial_members()),
            cluster_id: self.cluster().map_or(0, |cluster| cluster.0),
            address: self.config.advertise.clone(),
            asks_for_occupant: false,
        }
    }

    /// Sends `Hello` to the member `id`, and checks that the response comes from it.
    pub(crate) fn probe_member(&self, id: u64) -> BoxFuture<'_, HelloResult> {
        Box::pin(async move {
            let address = self.address(id, self.member(id).as_ref());
            let address = address.ok_or("its address is unknown")?;
            let peer = PeerAddress {
                address: address.to_string(),
                name: self.name_of(id),
            };
            let response = send_hello(self, peer).await?;
            match response.id == id {
                true => Ok(response),
                false => Err(format!("its address is in use by {}", response.name)),
            }
        })
    }
}

/// Sends `Hello` to the address of `member`, over a new connection. `None` unless a process with
/// that identity responds.
pub(crate) async fn probe_identity(core: &Core, member: &pb::Member) -> Option<pb::HelloResponse> {
    let peer = PeerAddress {
        address: member.address.clone(),
        name: Some(member.name.clone()),
    };
    let response = probe_address(core, peer).await.ok()?;
    let is_same_cluster = core
        .cluster()
        .is_some_and(|own| own.0 == response.cluster_id);
    (is_same_cluster && response.id == member.id).then_some(response)
}

fn sorted_initial_members(members: &[InitialMember]) -> Vec<pb::Founder> {
    let mut sorted = members.to_vec();
    sorted.sort();
    let members = sorted
        .into_iter()
        .map(|InitialMember { name, address }| pb::Founder { name, address });
    members.collect()
}

/// Sends `Hello` to `peer`. If connections authenticate names, a peer of unknown name is dialled
/// again under the name that it gave, so that no node can respond as another (contract G1).
pub(crate) async fn send_hello(core: &Core, peer: PeerAddress) -> HelloResult {
    if !core.config.dialer.proves_names() {
        return hello_once(core, peer).await;
    }
    let address = peer.address.clone();
    let name = match peer.name.clone() {
        Some(name) => name,
        None => hello_once(core, peer).await?.name,
    };
    let proven = PeerAddress {
        address,
        name: Some(name.clone()),
    };
    let response = hello_once(core, proven).await?;
    match response.name.eq_ignore_ascii_case(&name) {
        true => Ok(response),
        false => Err(format!(
            "the peer identifies as {}, but its certificate is for {name}",
            response.name
        )),
    }
}

/// Sends `Hello` to a configured address, after its lookup. A seed, whose name is unknown, stands
/// for one node at each of its addresses. Yields each response with the address that gave it.
pub(crate) fn send_hellos(core: &Core, peer: PeerAddress) -> BoxStream<'_, (String, HelloResult)> {
    let responses = async move {
        let addresses = match core.config.dialer.resolve(&peer.address).await {
            Ok(addresses) if addresses.len() > 1 && peer.name.is_none() => addresses,
            Ok(_) => vec![peer.address],
            Err(error) => return stream::iter([(peer.address, Err(error.to_string()))]).boxed(),
        };
        let hellos = addresses.into_iter().map(|address| {
            let (name, label) = (peer.name.clone(), address.clone());
            send_hello(core, PeerAddress { address, name }).map(|response| (label, response))
        });
        FuturesUnordered::from_iter(hellos).boxed()
    };
    responses.flatten_stream().boxed()
}

async fn hello_once(core: &Core, peer: PeerAddress) -> HelloResult {
    match call_hello(core, core.client(peer.clone())).await {
        // A machine that has rebooted resets the old connection too, but not a new one.
        Err(reason) if reason == PROTOCOL_MISMATCH => call_hello(core, core.client(peer)).await,
        result => result,
    }
}

/// Sends `Hello` over an unpooled connection, for an address that is not verified yet.
pub(crate) async fn probe_address(core: &Core, peer: PeerAddress) -> HelloResult {
    let found = core.config.dialer.resolve(&peer.address).await;
    found.map_err(|error| error.to_string())?;
    let channel = core.channels.unpooled(peer);
    let channel = channel.map_err(|error| Status::unavailable(error.to_string()));
    call_hello(core, channel.map(MembershipClient::new)).await
}

async fn call_hello(core: &Core, client: Result<MembershipClient<Channel>, Status>) -> HelloResult {
    let call = async {
        let mut client = client?;
        Ok::<_, Status>(client.hello(core.hello()).await?.into_inner())
    };
    match timeout(HELLO_TIMEOUT, call).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(status)) if !core.config.dialer.proves_names() && is_protocol_mismatch(&status) => {
            Err(PROTOCOL_MISMATCH.to_owned())
        }
        Ok(Err(status)) => Err(status.message().to_owned()),
        Err(_) => Err("request timed out".to_owned()),
    }
}

const PROTOCOL_MISMATCH: &str = "protocol mismatch with the peer: if it speaks TLS, the cluster secret or [cluster.tls] is missing here";

/// Whether a call failed in the transport after connecting, as opposed to a failed connect, a
/// keepalive timeout or an error status from the peer.
fn is_protocol_mismatch(status: &Status) -> bool {
    let mut cause = status.source();
    let mut failed = false;
    while let Some(error) = cause {
        if let Some(error) = error.downcast_ref::<io::Error>() {
            // The peer accepted the connection, and closed it on reading the request.
            return matches!(
                error.kind(),
                ErrorKind::BrokenPipe | ErrorKind::ConnectionReset
            );
        }
        failed = true;
        cause = error.source();
    }
    failed && status.code() != Code::Unavailable
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::net::TcpListener;
    use tonic::transport::Endpoint;

    use super::*;
    use crate::Registry;
    use crate::registry_test::config;

    /// Whether a TLS port's alert is read before its reset depends on timing.
    #[tokio::test]
    async fn a_reset_after_hello_suggests_a_tls_mismatch() {
        let dir = tempfile::tempdir().unwrap();
        let (registry, _services) = Registry::open(config(&dir)).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = PeerAddress {
            address: listener.local_addr().unwrap().to_string(),
            name: None,
        };
        let hello = send_hello(&registry.core, peer.clone());
        let reset = async {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                stream.set_zero_linger().unwrap();
            }
        };
        let result = tokio::select! {
            result = hello => result,
            result = reset => result,
        };
        assert_eq!(result.unwrap_err(), PROTOCOL_MISMATCH);
        drop(listener);
        let result = send_hello(&registry.core, peer).await.unwrap_err();
        assert!(result.contains("refused"), "{result}");
        registry.shutdown().await;
    }

    #[tokio::test]
    async fn a_frozen_peer_suggests_no_tls_mismatch() {
        let dir = tempfile::tempdir().unwrap();
        let (registry, _services) = Registry::open(config(&dir)).await.unwrap();
        let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let channel = Endpoint::from_shared(format!("http://{}", frozen.local_addr().unwrap()))
            .unwrap()
            .http2_keep_alive_interval(Duration::from_millis(50))
            .keep_alive_timeout(Duration::from_millis(50))
            .connect_lazy();
        let result = call_hello(&registry.core, Ok(MembershipClient::new(channel))).await;
        assert_ne!(result.unwrap_err(), PROTOCOL_MISMATCH);
        registry.shutdown().await;
    }
}
