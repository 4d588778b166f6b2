//! Settings for peer links: limits, timeouts and HTTP/2 parameters.

use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::OutboxAccount;
use switchyard_registry::keepalive::{NO_PING_TIMEOUT, PEER_PING_INTERVAL, with_pings};
use switchyard_registry::{Dialer, NodeId, PeerGate};
use tonic::transport::{Endpoint, Server};

use crate::process::PlainPeerDialer;
use crate::telemetry::meters::Meters;
use crate::timers::{LINK_GRACE, PEER_CONNECT_TIMEOUT};

/// HTTP/2 stream window in bytes, sized for a path with a high bandwidth-delay product.
const STREAM_WINDOW: u32 = 4 * 1024 * 1024;
/// HTTP/2 connection window in bytes. A connection carries one large stream at a time.
const CONNECTION_WINDOW: u32 = 8 * 1024 * 1024;
/// Largest HTTP/2 frame in bytes. The default of 16 KiB would split a link frame into sixteen.
const MAX_HTTP2_FRAME: u32 = 256 * 1024;
/// Bytes per message of a relayed connection. The far end hears nothing until one is complete.
pub(super) const RELAY_CHUNK: usize = 8 * 1024;
/// Limit on streams that a peer reset before this node accepted them.
///
/// After a pause or a partition, this node finds all the calls that its peers attempted meanwhile.
/// The default of 20 would treat them as an attack and close the connection, repeatedly on a busy
/// machine.
const MAX_PENDING_RESETS: usize = 1000;

/// This node's identity and the settings of its links.
#[derive(Debug, Clone)]
pub(crate) struct PeersConfig {
    /// `cluster.name`.
    pub(crate) cluster: String,
    pub(crate) node: NodeId,
    /// `node.name`.
    pub(crate) name: String,
    /// Limits of each link's send window.
    pub(crate) window: WindowLimits,
    /// The node's outbox budget, which includes the batches that links keep.
    pub(crate) outboxes: Arc<OutboxAccount>,
    /// Stanza bytes per frame. A larger batch is sent in a frame of its own.
    pub(crate) frame_bytes: usize,
    pub(crate) timings: LinkTimings,
    /// How to connect to peers.
    pub(crate) dialer: Arc<dyn Dialer>,
    /// Authorises incoming links. `None` admits any caller.
    pub(crate) gate: Option<PeerGate>,
    /// Where links publish their statistics.
    pub(crate) meters: Arc<Meters>,
}

/// Timeouts and retry delays of links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LinkTimings {
    /// Timeout for the TCP connection.
    pub(crate) connect: Duration,
    /// Timeout for hello and welcome, once connected.
    pub(crate) handshake: Duration,
    /// The delay after the first failed attempt. It doubles with each further one, up to
    /// `backoff_max`, minus jitter.
    pub(crate) backoff_min: Duration,
    /// The maximum retry delay.
    pub(crate) backoff_max: Duration,
    /// The delay after a refusal that a retry is unlikely to fix, such as a wrong cluster.
    pub(crate) refused: Duration,
    /// How long stanzas wait for a reconnect before they bounce (contract D3).
    pub(crate) grace: Duration,
}

/// Limits of a link's send window.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WindowLimits {
    /// Stanza bytes that the peer has not taken, sent or not, at which further batches are refused.
    /// One batch may exceed it.
    pub(crate) bytes: usize,
    /// The same limit as a number of batches.
    pub(crate) batches: usize,
    /// The same limit in bytes for one destination.
    pub(crate) destination_bytes: usize,
}

impl PeersConfig {
    /// Defaults that suit a data centre, with plain TCP connections.
    pub(crate) fn new(cluster: String, node: NodeId, name: String) -> Self {
        Self {
            cluster,
            node,
            name,
            window: WindowLimits::default(),
            outboxes: Arc::default(),
            frame_bytes: 256 * 1024,
            timings: LinkTimings::default(),
            dialer: Arc::new(PlainPeerDialer),
            gate: None,
            meters: Arc::default(),
        }
    }
}

impl Default for WindowLimits {
    fn default() -> Self {
        Self {
            bytes: 16 * 1024 * 1024,
            batches: 64 * 1024,
            // An outbox accepts 4 MiB from peers beyond its soft limit, so eight peers can find it
            // full at the same instant before anything is rejected.
            destination_bytes: 512 * 1024,
        }
    }
}

impl Default for LinkTimings {
    fn default() -> Self {
        Self {
            connect: PEER_CONNECT_TIMEOUT,
            handshake: Duration::from_secs(2),
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(1),
            refused: Duration::from_secs(5),
            grace: LINK_GRACE,
        }
    }
}

/// The client endpoint for `address` (`host:port`), or `None` if the address is invalid.
pub(super) fn endpoint(address: &str) -> Option<Endpoint> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .ok()?
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_HTTP2_FRAME);
    Some(with_pings(endpoint))
}

/// Configures the server on `cluster.listen` for link throughput, and to ping idle peers.
pub(crate) fn configure_server(server: Server) -> Server {
    server
        .tcp_nodelay(true)
        .http2_keepalive_interval(Some(PEER_PING_INTERVAL))
        .http2_keepalive_timeout(Some(NO_PING_TIMEOUT))
        .http2_max_pending_accept_reset_streams(Some(MAX_PENDING_RESETS))
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_HTTP2_FRAME)
}
