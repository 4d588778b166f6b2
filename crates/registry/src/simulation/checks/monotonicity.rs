use std::collections::BTreeMap;

use super::Check;
use crate::raft::Vote;
use crate::simulation::record::Sample;
use crate::{Incarnation, NodeId};

/// A node's vote and incarnation never decrease, even across restarts. Its revision never decreases
/// while it runs.
#[derive(Debug, Default)]
pub(super) struct Monotonicity {
    votes: BTreeMap<NodeId, Vote>,
    incarnations: BTreeMap<NodeId, Incarnation>,
    applied: BTreeMap<(NodeId, u32), u64>,
}

impl Check for Monotonicity {
    fn observe(&mut self, sample: &Sample) -> Result<(), String> {
        let node = sample.node;
        let vote = self.votes.entry(sample.id).or_insert(sample.vote);
        // Changing to a lower candidate within a term counts as going back too.
        if vote.leader_id > sample.vote.leader_id {
            return Err(format!("node {node} voted {vote}, then {}", sample.vote));
        }
        *vote = sample.vote;
        if let Some(alive) = sample.alive {
            let incarnation = self.incarnations.entry(sample.id).or_insert(alive);
            if *incarnation > alive {
                return Err(format!(
                    "node {node} lived in {incarnation}, then in {alive}"
                ));
            }
            *incarnation = alive;
        }
        let revision = sample.applied.map_or(0, |applied| applied.index);
        let run = (sample.id, sample.boot);
        let applied = self.applied.entry(run).or_insert(revision);
        if *applied > revision {
            return Err(format!(
                "node {node} went from {applied} back to {revision}"
            ));
        }
        *applied = revision;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulation::checks::sample::sample;

    #[test]
    fn a_vote_that_is_forgotten_is_found() {
        let mut check = Monotonicity::default();
        let mut node = sample(0, 1);
        node.vote = Vote::new(3, 1);
        check.observe(&node).unwrap();
        node.vote = Vote::new_committed(3, 1);
        check.observe(&node).unwrap();
        node.boot += 1;
        node.vote = Vote::new(2, 1);
        check.observe(&node).unwrap_err();
    }

    #[test]
    fn a_table_goes_back_at_a_restart_only() {
        let mut check = Monotonicity::default();
        check.observe(&sample(0, 7)).unwrap();
        check.observe(&sample(0, 6)).unwrap_err();
        let mut restarted = sample(0, 6);
        restarted.boot += 1;
        check.observe(&restarted).unwrap();
    }

    #[test]
    fn an_earlier_incarnation_does_not_return() {
        let mut check = Monotonicity::default();
        let mut node = sample(0, 7);
        node.alive = Some(Incarnation(7));
        check.observe(&node).unwrap();
        node.boot += 1;
        node.alive = Some(Incarnation(3));
        check.observe(&node).unwrap_err();
    }
}
