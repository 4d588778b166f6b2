use std::sync::Arc;
use std::time::Duration;

use switchyard_registry::Connector;
use tokio::time::{sleep, timeout};

use super::link::Link;
use crate::peer::proto::DetourRequest;
use crate::peer::proto::link_client::LinkClient;
use crate::peer::{PeersConfig, transport};

/// From one look at the direct way to the next.
const PAUSE: Duration = Duration::from_secs(10);

/// Ready when this node reaches the peer of `link` directly again, which it does now by way of `by`.
pub(in super::super) async fn until_direct(config: &PeersConfig, link: &Link, by: &Link) {
    let mut told = false;
    while !is_reached(config, link).await {
        if !std::mem::replace(&mut told, true) {
            let (peer, by) = (&link.peer().name, &by.peer().name);
            tracing::warn!(
                event = "peer_relayed",
                peer,
                by,
                "Peer is reachable only through a relay node"
            );
        }
        sleep(PAUSE).await;
    }
}

async fn is_reached(config: &PeersConfig, link: &Link) -> bool {
    let (peer, timings) = (link.peer_address(), &config.timings);
    let Some(endpoint) = transport::endpoint(&peer.address, timings) else {
        return false;
    };
    let connector = Connector::new(Arc::clone(&config.dialer), peer);
    let asked = async {
        let channel = endpoint.connect_with_connector(connector).await.ok()?;
        let request = DetourRequest {
            from: config.node.0,
            to: link.peer().node.0,
            ..DetourRequest::default()
        };
        let mut client = LinkClient::new(channel);
        client.detour(tokio_stream::once(request)).await.ok()
    };
    let answer = timeout(timings.connect + timings.handshake, asked).await;
    answer.is_ok_and(|answer| answer.is_some())
}
