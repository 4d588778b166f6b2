//! What a founder (`cluster.members`) makes of the answers of the others.

use super::join_error::JoinError;
use super::step::Step;
use crate::cluster::Answer;
use crate::config::Founder;
use crate::pb::peer as pb;
use crate::raft::Member;

/// Sees that a founder means the same cluster as this node.
pub(super) fn check_answer(
    own: &pb::HelloRequest,
    founder: &Founder,
    answer: &pb::HelloResponse,
) -> Result<(), JoinError> {
    let address = founder.address.clone();
    if answer.cluster != own.cluster {
        return Err(JoinError::OtherCluster {
            address,
            theirs: answer.cluster.clone(),
            ours: own.cluster.clone(),
        });
    }
    if answer.name != founder.name {
        return Err(JoinError::OtherNode {
            address,
            found: answer.name.clone(),
            expected: founder.name.clone(),
        });
    }
    // A node that joined later, and has a founder's name and place by now, knows no founders.
    let joined_later = answer.founders.is_empty() && answer.cluster_id != 0;
    if !joined_later && answer.founders != own.founders {
        return Err(JoinError::FoundersDiffer {
            address,
            theirs: list(&answer.founders),
            ours: list(&own.founders),
        });
    }
    Ok(())
}

fn list(founders: &[pb::Founder]) -> String {
    let items = founders
        .iter()
        .map(|founder| format!("{}={}", founder.name, founder.address));
    items.collect::<Vec<_>>().join(", ")
}

/// Only the first founder forms the cluster, and only when each of the others has said that it
/// belongs to none: two halves of the founders can never form two clusters.
pub(super) fn next_step(me: (u64, Member), is_first: bool, answers: &[(Founder, Answer)]) -> Step {
    let reached = || {
        answers
            .iter()
            .filter_map(|(_, answer)| answer.as_ref().ok())
    };
    if reached().any(|answer| answer.cluster_id != 0) {
        let leader = reached().find_map(|answer| answer.leader.clone());
        return leader.map_or_else(
            || Step::Wait("the cluster has no leader".to_owned()),
            Step::AskLeader,
        );
    }
    let missing: Vec<String> = answers
        .iter()
        .filter_map(|(founder, answer)| {
            let reason = answer.as_ref().err()?;
            Some(format!("{} at {}: {reason}", founder.name, founder.address))
        })
        .collect();
    if !missing.is_empty() {
        return Step::Wait(missing.join("; "));
    }
    if !is_first {
        return Step::Wait(
            "the first node in cluster.members has not formed the cluster yet".to_owned(),
        );
    }
    let others = answers.iter().filter_map(|(founder, answer)| {
        let member = Member {
            name: founder.name.clone(),
            address: founder.address.clone(),
        };
        Some((answer.as_ref().ok()?.id, member))
    });
    Step::Initialise(others.chain([me]).collect())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn founder(number: u64) -> Founder {
        Founder {
            name: format!("n{number}"),
            address: format!("host{number}:1"),
        }
    }

    fn member(number: u64) -> Member {
        let Founder { name, address } = founder(number);
        Member { name, address }
    }

    /// The answer of founder `number`, in the cluster `cluster_id` (0: none).
    fn answer(number: u64, cluster_id: u64, leader: Option<u64>) -> (Founder, Answer) {
        let answer = pb::HelloResponse {
            id: number,
            name: founder(number).name,
            cluster_id,
            leader: leader.map(leader_of),
            ..pb::HelloResponse::default()
        };
        (founder(number), Ok(answer))
    }

    fn leader_of(id: u64) -> pb::Member {
        pb::Member {
            id,
            name: String::new(),
            address: founder(id).address,
        }
    }

    fn silent(number: u64) -> (Founder, Answer) {
        (founder(number), Err("refused".to_owned()))
    }

    #[test]
    fn only_the_first_founder_forms_a_cluster_and_only_of_all() {
        let me = || (1, member(1));
        let all = [answer(2, 0, None), answer(3, 0, None)];
        let members = (1..4).map(|number| (number, member(number))).collect();
        assert_eq!(next_step(me(), true, &all), Step::Initialise(members));
        let waits = |step| matches!(step, Step::Wait(_));
        assert!(waits(next_step(me(), false, &all)));
        let missing = [answer(2, 0, None), silent(3)];
        assert_eq!(
            next_step(me(), true, &missing),
            Step::Wait("n3 at host3:1: refused".to_owned())
        );
        let alone = BTreeMap::from([me()]);
        assert_eq!(next_step(me(), true, &[]), Step::Initialise(alone));
    }

    #[test]
    fn a_node_without_data_never_forms_a_second_cluster() {
        let me = || (1, member(1));
        let led = [answer(2, 9, Some(3)), answer(3, 9, Some(3))];
        assert_eq!(next_step(me(), true, &led), Step::AskLeader(leader_of(3)));
        // One member is enough to tell, though the rest be silent or as new as this one.
        for other in [silent(3), answer(3, 0, None)] {
            let step = next_step(me(), true, &[answer(2, 9, None), other]);
            assert!(matches!(step, Step::Wait(_)), "{step:?}");
        }
    }
}
