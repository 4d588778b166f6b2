use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::table::Ending;
use crate::{Incarnation, NodeId};

/// What has happened in the cluster, as an operator reads it in the log of any node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClusterEvent {
    /// A node has begun a life.
    Joined {
        node: NamedNode,
        incarnation: Incarnation,
        address: Arc<str>,
    },
    /// The life of a node has ended.
    Gone {
        node: NamedNode,
        incarnation: Incarnation,
        ending: Ending,
        /// Registrations that went with it.
        registrations: usize,
        /// Voters that are left in a life.
        voters: VoterCount,
    },
    /// A node has become a member.
    MemberAdded { node: NamedNode, is_voter: bool },
    /// A learner votes.
    Promoted { node: NamedNode, voters: usize },
    /// A voter has become a learner.
    Demoted { node: NamedNode, voters: usize },
    /// A node is no member any longer.
    MemberRemoved { node: NamedNode, was_voter: bool },
    /// Another node leads, or the same one again after an election.
    LeaderElected { node: NamedNode, term: u64 },
    /// No leader is known, or so many voters do not answer that there can be none.
    QuorumLost {
        /// All of them, by name.
        voters: String,
        /// Those that do not answer, if this node has asked any of them.
        silent: Option<String>,
    },
    /// There is a leader with a majority again.
    QuorumRestored {
        /// How long there was none.
        after: Duration,
    },
}

/// A node by its name and its identity.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NamedNode {
    pub(crate) id: NodeId,
    pub(crate) name: Arc<str>,
}

/// How many voters are in a life, of how many.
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

// === impl News ===

impl ClusterEvent {
    /// Writes one line.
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
    ending: Ending,
    registrations: usize,
    voters: VoterCount,
) {
    let voters_up = voters.to_string();
    match ending {
        Ending::LeaseEnded => tracing::warn!(
            event = "node_dead",
            node = %name, %id, %incarnation, registrations, voters_up,
            "Node declared dead: its lease expired"
        ),
        Ending::Left => tracing::info!(
            event = "node_left",
            node = %name, %id, %incarnation, registrations, voters_up,
            "Node left the cluster until its next start"
        ),
        Ending::Renewed => tracing::warn!(
            event = "node_restarted",
            node = %name, %id, %incarnation, registrations,
            "Node restarted without a graceful shutdown"
        ),
        Ending::Removed => tracing::warn!(
            event = "node_removed",
            node = %name, %id, %incarnation, registrations,
            "Node was removed permanently"
        ),
        Ending::Unknown => tracing::info!(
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
