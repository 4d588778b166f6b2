//! The pool of gRPC connections to peers.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tonic::transport::{Channel, Endpoint};

use crate::dialer::{Connector, Dialer, PeerAddress};
use crate::keepalive::with_pings;

/// One connection for each peer and [`ChannelKind`], kept until the peer's address changes.
///
/// Each kind of traffic has its own TCP connection, so bulk data cannot delay heartbeats.
#[derive(Debug)]
pub(crate) struct Channels {
    dialer: Arc<dyn Dialer>,
    /// The runtime that drives the connections, whichever task opens them. The API has its own
    /// runtime, and its callers must not delay leases.
    runtime: Handle,
    open: Mutex<HashMap<(PeerAddress, ChannelKind), Channel>>,
}

/// The kind of traffic on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum ChannelKind {
    /// Heartbeats, votes and log entries.
    Raft,
    /// Snapshots.
    Snapshot,
    /// Membership, proposals, reads and leases.
    Control,
    /// Operators' requests that fan out to all nodes.
    Operator,
}

/// A `host:port` that is not valid in a URI.
#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not a valid peer address")]
pub(crate) struct BadAddress(String);

const STREAM_WINDOW: u32 = 4 * 1024 * 1024;
const CONNECTION_WINDOW: u32 = 8 * 1024 * 1024;

impl Channels {
    /// Must be called within the tokio runtime that is to drive the connections.
    pub(crate) fn new(dialer: Arc<dyn Dialer>) -> Self {
        Self {
            dialer,
            runtime: Handle::current(),
            open: Mutex::default(),
        }
    }

    /// Opens an unpooled connection to `peer`, because a joining node can name any address.
    pub(crate) fn unpooled(&self, peer: PeerAddress) -> Result<Channel, BadAddress> {
        self.connect(peer)
    }

    fn connect(&self, peer: PeerAddress) -> Result<Channel, BadAddress> {
        let endpoint = endpoint(&peer.address)?;
        let connector = Connector::new(Arc::clone(&self.dialer), peer);
        Ok(endpoint.connect_with_connector_lazy(connector))
    }

    /// The pooled connection to `peer`. It connects on first use, and reconnects after a failure.
    pub(crate) fn get(&self, peer: PeerAddress, lane: ChannelKind) -> Result<Channel, BadAddress> {
        let mut open = self.open.lock();
        let key = (peer, lane);
        if let Some(channel) = open.get(&key) {
            return Ok(channel.clone());
        }
        // A named peer has one address at a time.
        let PeerAddress { name, .. } = &key.0;
        open.retain(|(known, lane), _| name.is_none() || known.name != *name || *lane != key.1);
        let _guard = self.runtime.enter();
        let channel = self.connect(key.0.clone())?;
        open.insert(key, channel.clone());
        Ok(channel)
    }
}

fn endpoint(address: &str) -> Result<Endpoint, BadAddress> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|_| BadAddress(address.to_owned()))?;
    // h2 expires reset streams by the real clock, which would make a simulated run depend on the
    // machine's speed.
    #[cfg(test)]
    let endpoint = endpoint.http2_reset_stream_duration(std::time::Duration::from_secs(3600));
    // Fixed windows, because hyper's adaptive ones always start at 64 KiB.
    Ok(with_pings(endpoint)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dialer::TcpDialer;

    #[tokio::test]
    async fn a_peer_that_has_moved_leaves_no_connection_behind() {
        let channels = Channels::new(Arc::new(TcpDialer));
        let get = |name: &str, port: u16, lane| {
            let peer = PeerAddress {
                address: format!("127.0.0.1:{port}"),
                name: Some(name.to_owned()),
            };
            channels.get(peer, lane).unwrap();
        };
        get("node1", 1, ChannelKind::Raft);
        for port in 2..100 {
            get("node2", port, ChannelKind::Raft);
            get("node2", port, ChannelKind::Control);
        }
        assert_eq!(channels.open.lock().len(), 3);
    }
}
