use super::Check;
use crate::simulation::record::Sample;

/// A leader was elected: its vote is committed and names itself.
///
/// Two nodes may lead in one term, because openraft orders votes by term and then by node, and a
/// voter may switch to a higher node (see `leader_id` in its documentation). The lower leader can
/// then commit nothing, which [`super::agreement`] checks.
#[derive(Debug, Default)]
pub(super) struct Leadership;

impl Check for Leadership {
    fn observe(&mut self, sample: &Sample) -> Result<(), String> {
        let vote = sample.vote;
        let is_own = vote.is_committed() && vote.leader_id.voted_for() == Some(sample.id.0);
        if sample.leads && !is_own {
            return Err(format!("{} leads with the vote {vote}", sample.id));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::sample::sample;
    use super::*;
    use crate::raft::Vote;

    #[test]
    fn an_unelected_leader_is_found() {
        let mut leader = sample(0, 1);
        leader.leads = true;
        leader.vote = Vote::new_committed(3, leader.id.0);
        Leadership.observe(&leader).unwrap();
        leader.vote = Vote::new(3, leader.id.0);
        Leadership.observe(&leader).unwrap_err();
        leader.vote = Vote::new_committed(3, leader.id.0 + 1);
        Leadership.observe(&leader).unwrap_err();
    }
}
