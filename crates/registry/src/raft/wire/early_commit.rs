//! Lets a follower commit entries as soon as it has stored them, if it and the leader are a quorum.
//!
//! The leader sends only entries that are on its disk. With three voters, an entry is therefore
//! committed once one follower has it too, and that follower needs no second call to learn so.

use std::collections::BTreeSet;
use std::sync::Arc;

use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;

use crate::raft::replica::Replica;
use crate::raft::type_config::{LogEntry, LogId, RaftMembership, TypeConfig};

/// Decides the commit index of a leader's calls.
#[derive(Debug)]
pub(crate) struct EarlyCommit {
    replica: Arc<Replica>,
    offered: Mutex<Option<LogId>>,
}

impl EarlyCommit {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        Self {
            replica,
            offered: Mutex::default(),
        }
    }

    /// The last entry of `rpc`, if it is not committed yet, but will be once `peer` has stored it.
    pub(super) fn offer(&self, peer: u64, rpc: &AppendEntriesRequest<TypeConfig>) -> Option<LogId> {
        let (leader, last) = (rpc.vote.leader_id, rpc.entries.last()?.log_id);
        // Copies do not commit an entry of an earlier term, and a membership changes the quorum.
        let is_plain = |entry: &LogEntry| {
            entry.log_id.leader_id.term == leader.term
                && !matches!(entry.payload, EntryPayload::Membership(_))
        };
        let commits = Some(last) > rpc.leader_commit
            && rpc.entries.iter().all(is_plain)
            && self.replica.read(|state| {
                // An entry that is not applied yet may be a membership.
                state.applied >= rpc.prev_log_id
                    && is_quorum(state.membership.membership(), [leader.node_id, peer])
            });
        commits.then(|| {
            let mut offered = self.offered.lock();
            *offered = offered.max(Some(last));
            last
        })
    }

    /// The last entry that a follower may have applied before this node knows it to be committed.
    /// A linearizable read must include it.
    pub(crate) fn offered(&self) -> Option<LogId> {
        *self.offered.lock()
    }
}

/// Whether two nodes are a quorum of `membership`.
pub(crate) fn is_quorum(membership: &RaftMembership, pair: [u64; 2]) -> bool {
    let is_majority = |voters: &BTreeSet<u64>| {
        2 * voters.iter().filter(|id| pair.contains(id)).count() > voters.len()
    };
    let configurations = membership.get_joint_config();
    !configurations.is_empty() && configurations.iter().all(is_majority)
}

#[cfg(test)]
mod tests {
    use openraft::CommittedLeaderId;

    use super::*;
    use crate::raft::type_config::Vote;

    const LEADER: u64 = 1;
    const TERM: u64 = 2;
    const APPLIED: u64 = 5;

    fn log_id(term: u64, index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(term, LEADER), index)
    }

    fn membership(voters: &[&[u64]]) -> RaftMembership {
        let voters = voters.iter().map(|ids| ids.iter().copied().collect());
        RaftMembership::new(voters.collect(), ())
    }

    fn leader_of(voters: &[&[u64]]) -> EarlyCommit {
        let replica = Replica::new();
        replica.apply(log_id(1, APPLIED), Some(membership(voters)), None);
        EarlyCommit::new(Arc::new(replica))
    }

    /// A call with one entry of each of `terms`, after the entry `previous`.
    fn call(previous: u64, terms: &[u64]) -> AppendEntriesRequest<TypeConfig> {
        let entry = |(term, index): (&u64, u64)| LogEntry {
            log_id: log_id(*term, index),
            payload: EntryPayload::Blank,
        };
        AppendEntriesRequest {
            vote: Vote::new_committed(TERM, LEADER),
            prev_log_id: Some(log_id(1, previous)),
            entries: terms.iter().zip(previous + 1..).map(entry).collect(),
            leader_commit: Some(log_id(1, APPLIED)),
        }
    }

    #[test]
    fn only_a_follower_that_completes_a_quorum_commits_early() {
        let cases: [(&[&[u64]], bool); 6] = [
            (&[&[1, 2, 3]], true),
            (&[&[1, 2], &[1, 2, 3]], true),
            (&[&[1, 3, 4]], false),
            (&[&[2, 3, 4]], false),
            (&[&[1, 2, 3, 4]], false),
            (&[&[1, 2, 3], &[1, 3, 4]], false),
        ];
        for (voters, commits) in cases {
            let leader = leader_of(voters);
            let expected = commits.then_some(log_id(TERM, APPLIED + 2));
            let offered = leader.offer(2, &call(APPLIED, &[TERM, TERM]));
            assert_eq!((offered, leader.offered()), (expected, expected));
        }
    }

    #[test]
    fn older_terms_and_possible_memberships_wait_for_the_leader() {
        let leader = leader_of(&[&[1, 2, 3]]);
        let mut grows = call(APPLIED, &[TERM, TERM]);
        grows.entries[0].payload = EntryPayload::Membership(membership(&[&[1, 2, 3, 4, 5]]));
        for rpc in [grows, call(APPLIED, &[1, TERM]), call(APPLIED + 1, &[TERM])] {
            assert_eq!(leader.offer(2, &rpc), None, "{rpc:?}");
        }
    }
}
