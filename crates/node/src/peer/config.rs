use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::OutboxAccount;
use switchyard_registry::{Dialer, NodeId, PeerGate, TcpDialer};

use crate::telemetry::meters::Meters;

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
    pub(crate) batch_bytes: usize,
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
    pub(crate) parcels: usize,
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
            batch_bytes: 256 * 1024,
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
            parcels: 64 * 1024,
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
