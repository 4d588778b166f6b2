use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::OutboxAccount;
use switchyard_registry::{Dialer, NodeId, PeerGate, TcpDialer};
use tonic::transport::{Endpoint, Server};

use crate::telemetry::meters::Meters;

/// Flow-control window of one stream in bytes: what may be under way on a long and fast path.
const STREAM_WINDOW: u32 = 4 * 1024 * 1024;
/// The same for a connection, which carries one large stream at a time.
const CONNECTION_WINDOW: u32 = 8 * 1024 * 1024;
/// Largest HTTP/2 frame in bytes. The default of 16 KiB makes sixteen of one batch.
const MAX_HTTP2_FRAME: u32 = 256 * 1024;
/// Calls that a peer gave up before this node came to accept them. After this node was stopped, or cut
/// off, it finds all of those that its peers have tried meanwhile; the default of 20 would take them for
/// an attack and end the connection, again and again where the machine is busy.
const MAX_PENDING_RESETS: usize = 1000;

/// Who this node is to its peers, and how it treats the links to them.
#[derive(Debug, Clone)]
pub(crate) struct PeersConfig {
    /// `cluster.name`.
    pub(crate) cluster: String,
    /// This node's identity.
    pub(crate) node: NodeId,
    /// `node.name`.
    pub(crate) name: String,
    /// What a link may keep.
    pub(crate) window: WindowLimits,
    /// The node's outbox budget, which includes what links keep.
    pub(crate) outboxes: Arc<OutboxAccount>,
    /// Bytes of stanzas in one frame; a larger single parcel goes alone.
    pub(crate) frame_bytes: usize,
    /// How long links wait for what.
    pub(crate) timings: Timings,
    /// How to connect to peers.
    pub(crate) dialer: Arc<dyn Dialer>,
    /// Who may open links; `None`: anybody.
    pub(crate) gate: Option<PeerGate>,
    /// Where operators see the links.
    pub(crate) meters: Arc<Meters>,
}

/// How long links wait for what.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Timings {
    /// A TCP connection.
    pub(crate) connect: Duration,
    /// Hello and welcome, once connected.
    pub(crate) handshake: Duration,
    /// The pause after the first failed attempt; it doubles with each further one, up to
    /// `backoff_max`, less a random part.
    pub(crate) backoff_min: Duration,
    /// The longest such pause.
    pub(crate) backoff_max: Duration,
    /// The pause after a refusal that a mere retry will hardly change, such as another cluster.
    pub(crate) refused: Duration,
    /// How long stanzas wait for a lost connection to come back before they are answered with
    /// errors (contract D3).
    pub(crate) grace: Duration,
    /// Silence after which the peer is probed, and how long it may take to answer.
    pub(crate) keepalive: (Duration, Duration),
}

/// How much a link may keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WindowLimits {
    /// Bytes of stanzas that the peer has not taken, sent or not, at which further parcels are
    /// refused. One parcel may exceed it.
    pub(crate) bytes: usize,
    /// Parcels, likewise.
    pub(crate) batches: usize,
    /// Bytes on their way to one destination, likewise.
    pub(crate) destination_bytes: usize,
}

impl PeersConfig {
    /// The settings that suit a data centre; connections are of plain TCP.
    pub(crate) fn new(cluster: String, node: NodeId, name: String) -> Self {
        Self {
            cluster,
            node,
            name,
            window: WindowLimits::default(),
            outboxes: Arc::default(),
            frame_bytes: 256 * 1024,
            timings: Timings::default(),
            dialer: Arc::new(TcpDialer),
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
            // An outbox takes 4 MiB from peers beyond its soft limit: eight of them may find it full
            // at the same instant before anything is rejected.
            destination_bytes: 512 * 1024,
        }
    }
}

impl Default for Timings {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(1),
            handshake: Duration::from_secs(2),
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(1),
            refused: Duration::from_secs(5),
            grace: Duration::from_secs(3),
            keepalive: (Duration::from_secs(1), Duration::from_secs(3)),
        }
    }
}

/// The settings for connections to `address` (`host:port`), or `None` if it is not one.
pub(super) fn endpoint(address: &str, timings: &Timings) -> Option<Endpoint> {
    let (interval, timeout) = timings.keepalive;
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .ok()?
        .connect_timeout(timings.connect)
        .http2_keep_alive_interval(interval)
        .keep_alive_timeout(timeout)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_HTTP2_FRAME);
    Some(endpoint)
}

/// The settings that the server on `cluster.listen` needs for links to be fast, and to notice
/// peers that have vanished.
pub(crate) fn tune(server: Server, timings: &Timings) -> Server {
    let (interval, timeout) = timings.keepalive;
    server
        .tcp_nodelay(true)
        .http2_keepalive_interval(Some(interval))
        .http2_keepalive_timeout(Some(timeout))
        .http2_max_pending_accept_reset_streams(Some(MAX_PENDING_RESETS))
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_HTTP2_FRAME)
}
