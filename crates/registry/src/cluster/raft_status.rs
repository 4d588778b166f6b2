use super::core::Core;

/// Where Raft stands on one node. Nobody is asked for it, so it is there without a quorum too.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftStatus {
    /// A leader is known that has been heard lately.
    pub has_leader: bool,
    /// This node is that leader.
    pub is_leader: bool,
    /// The present term.
    pub term: u64,
    /// The last index of the log that is known to be committed.
    pub committed: u64,
    /// The last index that the table reflects.
    pub applied: u64,
    /// Members that have a vote.
    pub voters: u64,
}

impl Core {
    /// As of now.
    pub(crate) fn raft_status(&self) -> RaftStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let has_leader = self.quorum.is_fresh_in(&metrics);
        let applied = metrics.last_applied.map_or(0, |log_id| log_id.index);
        RaftStatus {
            has_leader,
            is_leader: has_leader && metrics.state.is_leader(),
            term: metrics.current_term,
            // What was applied at the start, or came in a snapshot, is committed as well.
            committed: self.store.committed().max(applied),
            applied,
            voters: metrics.membership_config.voter_ids().count() as u64,
        }
    }
}
