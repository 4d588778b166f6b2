//! Reaches a peer through a third node (the `Detour` call), and probes a path with that call.

use std::error::Error;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use switchyard_registry::keepalive::{PEER_SILENCE, Watchdog};
use switchyard_registry::{Connector, Dialer, NodeId, PeerAddress, PeerStream};
use tokio::io::{AsyncWriteExt, DuplexStream, WriteHalf, duplex, split};
use tokio::time::{sleep, timeout};
use tokio_util::io::ReaderStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::link::PeerLink;
use crate::peer::proto::link_client::LinkClient;
use crate::peer::proto::{DetourRequest, DetourResponse};
use crate::peer::{PeersConfig, config};
use crate::task::spawn;

/// Bytes buffered in this process, in each direction.
const BUFFER_SIZE: usize = 256 * 1024;
const DIRECT_PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// Connects to one peer by way of another.
#[derive(Clone)]
pub(super) struct RelayDialer {
    pub(super) config: Arc<PeersConfig>,
    /// The target peer.
    pub(super) to: NodeId,
    /// The link to the relay.
    pub(super) via: Arc<PeerLink>,
}

impl RelayDialer {
    async fn connect(self) -> anyhow::Result<DuplexStream> {
        let peer = self.via.peer_address();
        let endpoint = config::endpoint(&peer.address);
        let endpoint = endpoint.ok_or_else(|| anyhow::anyhow!("not an address"))?;
        let connector = Connector::new(Arc::clone(&self.config.dialer), peer);
        let channel = endpoint.connect_with_connector(connector).await?;

        let (near, far) = duplex(BUFFER_SIZE);
        let (read, write) = split(far);
        let first = DetourRequest {
            from: self.config.node.0,
            to: self.to.0,
            ..DetourRequest::default()
        };
        let octets = ReaderStream::with_capacity(read, config::RELAY_CHUNK);
        let octets = octets.filter_map(|octets| ready(octets.ok()));
        let others = octets.map(|octets| DetourRequest {
            octets,
            ..DetourRequest::default()
        });
        let mut client = LinkClient::new(channel);
        let responses = client.detour(stream::iter([first]).chain(others)).await?;
        spawn(copy_from_relay(client, responses.into_inner(), write));
        Ok(near)
    }
}

/// Returns when either side closes. `_client` keeps the connection open.
async fn copy_from_relay(
    _client: LinkClient<Channel>,
    mut responses: Streaming<DetourResponse>,
    mut to: WriteHalf<DuplexStream>,
) {
    while let Ok(Some(response)) = responses.message().await {
        if to.write_all(&response.octets).await.is_err() {
            return;
        }
    }
    // Fails only if the reader is gone, which is fine.
    let _ = to.shutdown().await;
}

impl fmt::Debug for RelayDialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RelayDialer")
    }
}

impl Dialer for RelayDialer {
    fn dial(&self, peer: &PeerAddress) -> BoxFuture<'static, io::Result<Box<dyn PeerStream>>> {
        let (relay, peer) = (self.clone(), peer.clone());
        Box::pin(async move {
            let dialer = Arc::clone(&relay.config.dialer);
            let stream = relay.connect().await.map_err(io::Error::other)?;
            let stream = Watchdog::new(stream, PEER_SILENCE);
            dialer.speak(Box::new(stream), &peer).await
        })
    }
}

/// Completes when the peer of `link`, now relayed through `via`, is directly reachable again.
pub(super) async fn until_direct(config: &PeersConfig, link: &PeerLink, via: &PeerLink) {
    let mut has_warned = false;
    while !is_directly_reachable(config, link).await {
        if !std::mem::replace(&mut has_warned, true) {
            let (peer, by) = (&link.peer().name, &via.peer().name);
            tracing::warn!(
                event = "peer_relayed",
                peer,
                by,
                "Peer is reachable only through a relay node"
            );
        }
        sleep(DIRECT_PROBE_INTERVAL).await;
    }
}

async fn is_directly_reachable(config: &PeersConfig, link: &PeerLink) -> bool {
    let (peer, timings) = (link.peer_address(), &config.timings);
    let Some(endpoint) = config::endpoint(&peer.address) else {
        return false;
    };
    let connector = Connector::new(Arc::clone(&config.dialer), peer);
    let attempt = async {
        let channel = endpoint.connect_with_connector(connector).await.ok()?;
        probe(config, link, channel).await.ok()
    };
    let response = timeout(timings.connect + timings.handshake, attempt).await;
    response.is_ok_and(|response| response.is_some())
}

/// Whether the peer of `link` responds on the current connection, even if only with an error.
pub(crate) async fn responds(config: &PeersConfig, link: &PeerLink) -> bool {
    let Some(current) = link.current.lock().clone() else {
        return false;
    };
    let failure = probe(config, link, current.channel).await.err();
    // Only a failure of the transport has a source.
    failure.is_none_or(|status| status.source().is_none())
}

/// A relay to the peer itself only confirms that it is reachable.
async fn probe(config: &PeersConfig, link: &PeerLink, channel: Channel) -> Result<(), Status> {
    let request = DetourRequest {
        from: config.node.0,
        to: link.peer().node.0,
        ..DetourRequest::default()
    };
    let mut client = LinkClient::new(channel);
    client.detour(tokio_stream::once(request)).await.map(drop)
}
