//! Derives cluster events from table deltas and Raft metrics, and logs them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft::metrics::RaftServerMetrics;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::event;
use super::event::{ClusterEvent, NamedNode, VoterCount};
use crate::cluster::Core;
use crate::raft::{RaftMember, ReplicaState};
use crate::table::{Delta, FullRow, TableChange};
use crate::{Incarnation, NodeId};

/// Logs cluster events from this node's first incarnation on, which skips the entries that it
/// replays to catch up.
pub(crate) async fn log_events(core: Core, mut alive: watch::Receiver<Option<Incarnation>>) {
    let Ok(Some(incarnation)) = alive.wait_for(Option::is_some).await.map(|alive| *alive) else {
        return;
    };
    let mut metrics = core.raft.server_metrics();
    let mut quorum = core.quorum.subscribe();
    let (sender, mut deltas) = mpsc::unbounded_channel();
    let _observer = core.replica.observe_deltas(move |delta| {
        if delta.changes.iter().any(|it| it.row().is_none()) {
            let _stopped = sender.send(Arc::clone(delta));
        }
    });
    let joined = core.replica.read(joined_nodes);
    let first = view(&core, &metrics.borrow_and_update());
    log_overview(core.id(), incarnation, &first, &joined);
    let mut logger = EventLogger::new(core.id(), first);
    loop {
        let delta = tokio::select! {
            delta = deltas.recv() => delta,
            Ok(()) = metrics.changed() => None,
            Ok(()) = quorum.changed() => None,
        };
        let events = match delta {
            Some(delta) => logger.on_delta(&delta, &core.replica.read(joined_nodes)),
            None => logger.on_view(view(&core, &metrics.borrow_and_update()), Instant::now()),
        };
        events.iter().for_each(ClusterEvent::log);
    }
}

/// The nodes that have a current incarnation.
pub(super) fn joined_nodes(state: &ReplicaState) -> BTreeSet<NodeId> {
    let nodes = state.table.nodes();
    let joined = nodes.filter(|(_, row)| row.incarnation.is_some());
    joined.map(|(id, _)| id).collect()
}

fn view(core: &Core, metrics: &RaftServerMetrics<u64, RaftMember>) -> LoggedMembership {
    let membership = metrics.membership_config.membership();
    let voters: BTreeSet<NodeId> = membership.voter_ids().map(NodeId).collect();
    let is_silent = |id: &NodeId| *id != core.id() && core.peers.is_unreachable(id.0);
    let leader = metrics.current_leader.map(NodeId);
    LoggedMembership {
        names: membership
            .nodes()
            .map(|(id, member)| (NodeId(*id), member.name.as_str().into()))
            .collect(),
        silent: voters.iter().copied().filter(is_silent).collect(),
        voters,
        leader: leader.map(|leader| (leader, metrics.vote.leader_id.term)),
        is_quorum_lost: core.quorum.is_lost(),
    }
}

fn log_overview(
    own: NodeId,
    incarnation: Incarnation,
    view: &LoggedMembership,
    joined: &BTreeSet<NodeId>,
) {
    let leader = view.leader.map(|(id, _)| view.name(id));
    let up = view.names_of(joined.iter());
    let down = view.names_of(view.names.keys().filter(|id| !joined.contains(id)));
    tracing::info!(
        event = "cluster_joined",
        id = %own,
        %incarnation,
        role = event::role(view.voters.contains(&own)),
        leader = leader.as_deref(),
        up,
        down = (!down.is_empty()).then_some(down),
        "Joined the cluster"
    );
}

/// Turns changes into events, by comparing them with the last state seen. No I/O.
///
/// Skips this node's own incarnations, which `Lifecycle` logs.
#[derive(Debug)]
pub(crate) struct EventLogger {
    own: NodeId,
    seen: LoggedMembership,
    quorum_lost_at: Option<Instant>,
}

/// The members and their leader at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LoggedMembership {
    /// The names of all members.
    pub(crate) names: BTreeMap<NodeId, Arc<str>>,
    pub(crate) voters: BTreeSet<NodeId>,
    /// The leader and its term.
    pub(crate) leader: Option<(NodeId, u64)>,
    /// The voters known to be unreachable.
    pub(crate) silent: BTreeSet<NodeId>,
    pub(crate) is_quorum_lost: bool,
}

// === impl EventLogger ===

impl EventLogger {
    /// A logger for the node `own`, starting from `view`.
    pub(crate) fn new(own: NodeId, view: LoggedMembership) -> Self {
        Self {
            own,
            seen: view,
            quorum_lost_at: None,
        }
    }

    /// The events caused by one log entry. `joined` has the nodes that are in the table now.
    pub(crate) fn on_delta(&self, delta: &Delta, joined: &BTreeSet<NodeId>) -> Vec<ClusterEvent> {
        let events = delta.changes.iter().filter_map(|change| match change {
            TableChange::NodeJoined { id, info } if *id != self.own => Some(ClusterEvent::Joined {
                node: named(*id, &info.name),
                incarnation: info.incarnation,
                address: Arc::clone(&info.address),
            }),
            TableChange::NodeGone {
                id,
                incarnation,
                name,
                ending,
            } if *id != self.own => {
                let is_own_row = |change: &&TableChange| {
                    matches!(change, TableChange::Removed(FullRow { registration, .. })
                        if (registration.node, registration.incarnation) == (*id, *incarnation)
                            && registration.name.domain.is_domain())
                };
                Some(ClusterEvent::Gone {
                    node: named(*id, name),
                    incarnation: *incarnation,
                    ending: *ending,
                    registrations: delta.changes.iter().filter(is_own_row).count(),
                    voters: VoterCount {
                        up: self.seen.voters.intersection(joined).count(),
                        of: self.seen.voters.len(),
                    },
                })
            }
            _ => None,
        });
        events.collect()
    }

    /// The events that lead from the previous view to `new`.
    pub(crate) fn on_view(&mut self, mut new: LoggedMembership, now: Instant) -> Vec<ClusterEvent> {
        // Keep the last leader during an election, so that only a new leader or term is logged.
        new.leader = new.leader.or(self.seen.leader);
        let mut events = self.membership_events(&new);
        events.extend(self.leader_event(&new));
        events.extend(self.quorum_event(&new, now));
        self.seen = new;
        events
    }

    fn membership_events(&self, new: &LoggedMembership) -> Vec<ClusterEvent> {
        let old = &self.seen;
        let voters = new.voters.len();
        let added_or_changed = new.names.iter().filter_map(|(id, name)| {
            let node = named(*id, name);
            let is_voter = new.voters.contains(id);
            match (old.names.contains_key(id), old.voters.contains(id)) {
                (false, _) => Some(ClusterEvent::MemberAdded { node, is_voter }),
                (true, false) if is_voter => Some(ClusterEvent::Promoted { node, voters }),
                (true, true) if !is_voter => Some(ClusterEvent::Demoted { node, voters }),
                (true, _) => None,
            }
        });
        let left = old
            .names
            .iter()
            .filter(|(id, _)| !new.names.contains_key(id));
        let gone = left.map(|(id, name)| ClusterEvent::MemberRemoved {
            node: named(*id, name),
            was_voter: old.voters.contains(id),
        });
        added_or_changed.chain(gone).collect()
    }

    fn leader_event(&self, new: &LoggedMembership) -> Option<ClusterEvent> {
        let (id, term) = new.leader.filter(|_| new.leader != self.seen.leader)?;
        let node = named(id, &new.name(id));
        Some(ClusterEvent::LeaderElected { node, term })
    }

    fn quorum_event(&mut self, new: &LoggedMembership, now: Instant) -> Option<ClusterEvent> {
        if !new.names.contains_key(&self.own) {
            // No peer contacts a removed node, so it cannot judge the quorum.
            return None;
        }
        if new.is_quorum_lost {
            if self.quorum_lost_at.is_some() {
                return None;
            }
            self.quorum_lost_at = Some(now);
            return Some(ClusterEvent::QuorumLost {
                voters: new.names_of(new.voters.iter()),
                // Empty until a request to a voter has failed.
                silent: Some(new.names_of(new.silent.iter())).filter(|names| !names.is_empty()),
            });
        }
        let since = self.quorum_lost_at.take()?;
        let after = now.duration_since(since);
        Some(ClusterEvent::QuorumRestored { after })
    }
}

impl LoggedMembership {
    fn name(&self, id: NodeId) -> Arc<str> {
        let unknown = || id.to_string().into();
        self.names.get(&id).map_or_else(unknown, Arc::clone)
    }

    fn names_of<'a>(&self, ids: impl Iterator<Item = &'a NodeId>) -> String {
        let names: BTreeSet<Arc<str>> = ids.map(|id| self.name(*id)).collect();
        names.into_iter().collect::<Vec<_>>().join(", ")
    }
}

pub(super) fn named(id: NodeId, name: &Arc<str>) -> NamedNode {
    NamedNode {
        id,
        name: Arc::clone(name),
    }
}
