//! The link handshake: the identities of both ends, and building and validating a `Hello`.

use switchyard_registry::{Incarnation, NodeId, NodeInfo};
use tonic::{Code, Status};

use super::{PeersConfig, proto};

/// The supported protocol versions. Consecutive releases must share one, for rolling upgrades.
const VERSIONS: std::ops::RangeInclusive<u32> = 1..=1;

/// A correct sender never reaches this sequence number.
const MAX_SEQ: u64 = u64::MAX / 2;

/// This node's current incarnation, and the cluster that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LocalIncarnation {
    /// Chosen when the cluster was formed. Nodes of different clusters refuse each other.
    pub(crate) cluster_id: String,
    pub(crate) incarnation: Incarnation,
}

/// The other end of a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LinkPeer {
    pub(crate) node: NodeId,
    /// The incarnation that the link leads to.
    pub(crate) incarnation: Incarnation,
    /// `node.name`, for display.
    pub(crate) name: String,
}

impl LinkPeer {
    /// The node `id` as the registry describes it.
    pub(crate) fn new(id: NodeId, info: &NodeInfo) -> Self {
        Self {
            node: id,
            incarnation: info.incarnation,
            name: info.name.to_string(),
        }
    }
}

/// A validated hello.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AcceptedHello {
    pub(crate) version: u32,
    pub(crate) sender: NodeId,
    pub(crate) sequence: SequenceId,
    pub(crate) stream: LinkStreamId,
    /// The incarnation of this node that the stream was opened to.
    pub(crate) receiver: Incarnation,
}

/// Identifies one numbering of batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SequenceId {
    /// The sender's random process id.
    pub(crate) process: u64,
    /// The sequence within that process.
    pub(crate) session: u64,
}

/// Identifies a stream of one sender. Later streams compare greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LinkStreamId {
    pub(crate) incarnation: Incarnation,
    pub(crate) attempt: u64,
}

/// Why a hello is refused. The status codes are part of the protocol: see `link.proto`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HelloError {
    #[error("incarnation {expected} of this node has ended; the current one is {actual}")]
    IncarnationOver {
        expected: Incarnation,
        actual: Incarnation,
    },
    #[error("malformed hello: {0}")]
    Malformed(&'static str),
    #[error("this node has not joined the cluster in incarnation {0} yet")]
    NotJoined(Incarnation),
    #[error("a later stream of this sender is being served")]
    Superseded,
    #[error("this node speaks versions {first} to {last} of the protocol, the sender only others",
        first = VERSIONS.start(), last = VERSIONS.end())]
    Version,
    #[error("this node belongs to cluster {ours:?}, the sender to {theirs:?}")]
    WrongCluster { ours: String, theirs: String },
    #[error("this node belongs to another cluster that is also called {0:?}")]
    WrongClusterId(String),
    #[error("this is node {actual}, not {expected}")]
    WrongNode { expected: NodeId, actual: NodeId },
}

/// The position of the send window, as a hello reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WindowPosition {
    pub(crate) session: u64,
    pub(crate) rejects_seen: u64,
    pub(crate) sent_through: u64,
}

/// Builds the hello for a stream from this node to `receiver`.
pub(crate) fn build(
    config: &PeersConfig,
    own: &LocalIncarnation,
    process: u64,
    attempt: u64,
    position: WindowPosition,
    receiver: (NodeId, Incarnation),
) -> proto::Hello {
    proto::Hello {
        version: *VERSIONS.end(),
        oldest_version: *VERSIONS.start(),
        cluster: config.cluster.clone(),
        cluster_id: own.cluster_id.clone(),
        sender: Some(proto::Sender {
            id: config.node.0,
            name: config.name.clone(),
            incarnation: own.incarnation.0,
            process,
            session: position.session,
            attempt,
        }),
        receiver_id: receiver.0.0,
        receiver_incarnation: receiver.1.0,
        rejects_seen: position.rejects_seen,
        sent_through: position.sent_through,
    }
}

/// Checks that `hello` is addressed to this node in its current incarnation `own`.
///
/// # Errors
///
/// If it is not, if the hello is malformed, or if there is no common protocol version.
pub(crate) fn check(
    hello: &proto::Hello,
    config: &PeersConfig,
    own: Option<&LocalIncarnation>,
) -> Result<AcceptedHello, HelloError> {
    let version = hello.version.min(*VERSIONS.end());
    if version < hello.oldest_version || !VERSIONS.contains(&version) {
        return Err(HelloError::Version);
    }
    check_receiver(hello, config, own)?;
    // A batch may be rejected twice: first the stanzas that an access rule denies, later the rest.
    if hello.sent_through > MAX_SEQ || hello.rejects_seen > 2 * hello.sent_through {
        return Err(HelloError::Malformed("impossible sequence numbers"));
    }
    let sender = hello
        .sender
        .as_ref()
        .ok_or(HelloError::Malformed("no sender"))?;
    Ok(AcceptedHello {
        version,
        sender: NodeId(sender.id),
        sequence: SequenceId {
            process: sender.process,
            session: sender.session,
        },
        stream: LinkStreamId {
            incarnation: Incarnation(sender.incarnation),
            attempt: sender.attempt,
        },
        receiver: Incarnation(hello.receiver_incarnation),
    })
}

fn check_receiver(
    hello: &proto::Hello,
    config: &PeersConfig,
    own: Option<&LocalIncarnation>,
) -> Result<(), HelloError> {
    let expected = Incarnation(hello.receiver_incarnation);
    if hello.cluster != config.cluster {
        return Err(HelloError::WrongCluster {
            ours: config.cluster.clone(),
            theirs: hello.cluster.clone(),
        });
    }
    if NodeId(hello.receiver_id) != config.node {
        return Err(HelloError::WrongNode {
            expected: NodeId(hello.receiver_id),
            actual: config.node,
        });
    }
    let own = own.ok_or(HelloError::NotJoined(expected))?;
    if hello.cluster_id != own.cluster_id {
        return Err(HelloError::WrongClusterId(config.cluster.clone()));
    }
    if expected < own.incarnation {
        let actual = own.incarnation;
        return Err(HelloError::IncarnationOver { expected, actual });
    }
    if expected > own.incarnation {
        return Err(HelloError::NotJoined(expected));
    }
    Ok(())
}

impl From<HelloError> for Status {
    fn from(refusal: HelloError) -> Self {
        let code = match &refusal {
            HelloError::IncarnationOver { .. } => Code::FailedPrecondition,
            HelloError::Malformed(_) => Code::InvalidArgument,
            HelloError::NotJoined(_) => Code::Unavailable,
            HelloError::Superseded => Code::Aborted,
            HelloError::Version => Code::Unimplemented,
            HelloError::WrongCluster { .. } | HelloError::WrongClusterId(_) => {
                Code::PermissionDenied
            }
            HelloError::WrongNode { .. } => Code::NotFound,
        };
        Self::new(code, refusal.to_string())
    }
}
