//! The cluster events, and the log line of each.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::table::IncarnationEnd;
use crate::{Incarnation, NodeId};

/// A cluster event, which every node logs for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClusterEvent {
    /// A node has begun an incarnation.
    Joined {
        node: NamedNode,
        incarnation: Incarnation,
        address: Arc<str>,
    },
    /// A node's incarnation has ended.
    Gone {
        node: NamedNode,
        incarnation: Incarnation,
        ending: IncarnationEnd,
        /// The number of registrations that were removed with it.
        registrations: usize,
        /// The voters that are still joined.
        voters: VoterCount,
    },
    /// A node has become a member.
    MemberAdded { node: NamedNode, is_voter: bool },
    /// A learner has become a voter.
    Promoted { node: NamedNode, voters: usize },
    /// A voter has become a learner.
    Demoted { node: NamedNode, voters: usize },
    /// A node has left the membership.
    MemberRemoved { node: NamedNode, was_voter: bool },
    /// A leader was elected, possibly the same one in a new term.
    LeaderElected { node: NamedNode, term: u64 },
    /// No leader is known, or too many voters are unreachable to elect one.
    QuorumLost {
        /// The names of all voters.
        voters: String,
        /// The names of the voters known to be unreachable, if any.
        silent: Option<String>,
    },
    /// A leader has a majority again.
    QuorumRestored {
        /// How long the quorum was lost.
        after: Duration,
    },
}

/// A node's id and name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NamedNode {
    pub(crate) id: NodeId,
    pub(crate) name: Arc<str>,
}

/// How many of the voters are joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VoterCount {
    pub(crate) up: usize,
    pub(crate) of: usize,
}

impl fmt::Display for VoterCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.up, self.of)
    }
}

// === impl ClusterEvent ===

impl ClusterEvent {
    /// Writes the event as one log line.
    pub(super) fn log(&self) {
        match self {
            Self::Joined {
                node: NamedNode { id, name },
                incarnation,
                address,
            } => {
                tracing::info!(
                    event = "node_joined",
                    node = %name, %id, %incarnation, %address,
                    "Node joined the cluster"
                );
            }
            Self::Gone {
                node,
                incarnation,
                ending,
                registrations,
                voters,
            } => log_gone(node, *incarnation, *ending, *registrations, *voters),
            Self::MemberAdded {
                node: NamedNode { id, name },
                is_voter,
            } => {
                tracing::info!(
                    event = "member_added",
                    node = %name, %id, role = role(*is_voter),
                    "Node became a member"
                );
            }
            Self::Promoted {
                node: NamedNode { id, name },
                voters,
            } => tracing::info!(
                event = "voter_added",
                node = %name, %id, voters,
                "Node became a voter"
            ),
            Self::Demoted {
                node: NamedNode { id, name },
                voters,
            } => tracing::info!(
                event = "voter_removed",
                node = %name, %id, voters,
                "Node is no longer a voter"
            ),
            Self::MemberRemoved {
                node: NamedNode { id, name },
                was_voter,
            } => {
                let was = role(*was_voter);
                tracing::info!(
                    event = "member_removed",
                    node = %name, %id, was,
                    "Node is no longer a member"
                );
            }
            Self::LeaderElected {
                node: NamedNode { id, name },
                term,
            } => tracing::info!(
                event = "leader_elected",
                node = %name, %id, term,
                "Node leads the cluster"
            ),
            Self::QuorumLost { voters, silent } => {
                tracing::warn!(
                    event = "quorum_lost",
                    voters,
                    silent,
                    "Quorum lost: registrations fail until a majority of the voters is reachable"
                );
            }
            Self::QuorumRestored { after } => {
                tracing::info!(
                    event = "quorum_restored",
                    seconds = after.as_secs(),
                    "Quorum restored"
                );
            }
        }
    }
}

fn log_gone(
    NamedNode { id, name }: &NamedNode,
    incarnation: Incarnation,
    ending: IncarnationEnd,
    registrations: usize,
    voters: VoterCount,
) {
    let voters_up = voters.to_string();
    match ending {
        IncarnationEnd::LeaseExpired => tracing::warn!(
            event = "node_dead",
            node = %name, %id, %incarnation, registrations, voters_up,
            "Node declared dead: its lease expired"
        ),
        IncarnationEnd::Left => tracing::info!(
            event = "node_left",
            node = %name, %id, %incarnation, registrations, voters_up,
            "Node left the cluster until its next start"
        ),
        IncarnationEnd::Rejoined => tracing::warn!(
            event = "node_restarted",
            node = %name, %id, %incarnation, registrations,
            "Node restarted without a graceful shutdown"
        ),
        IncarnationEnd::Removed => tracing::warn!(
            event = "node_removed",
            node = %name, %id, %incarnation, registrations,
            "Node was removed permanently"
        ),
        IncarnationEnd::Unknown => tracing::info!(
            event = "node_gone",
            node = %name, %id, %incarnation, registrations,
            "Node left or failed while this node was behind"
        ),
    }
}

pub(super) fn role(is_voter: bool) -> &'static str {
    match is_voter {
        true => "voter",
        false => "learner",
    }
}
