//! What a founder (`cluster.members`) makes of the answers of the others.
//!
//! How a node that is no founder finds the cluster that is to take it in (`cluster.seeds`).

use std::collections::BTreeMap;

use super::join_error::JoinError;
use crate::ClusterId;
use crate::cluster::Answer;
use crate::config::Founder;
use crate::pb::peer as pb;
use crate::raft::Member;

/// What a node without a cluster does next.
#[derive(Debug, PartialEq)]
pub(super) enum Step {
    /// Form the cluster of these founders.
    Initialise(BTreeMap<u64, Member>),
    /// Ask this leader to be taken in.
    AskLeader(pb::Member),
    /// Wait, for this reason.
    Wait(String),
}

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
pub(super) fn step_as_founder(
    me: (u64, Member),
    is_first: bool,
    answers: &[(Founder, Answer)],
) -> Step {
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

/// What a node without a cluster does after its seeds have answered: it never forms one.
///
/// # Errors
///
/// When a seed belongs to another cluster, or two seeds to different ones.
pub(super) fn step_from_seeds(
    own: &pb::HelloRequest,
    answers: &[(String, Answer)],
) -> Result<Step, JoinError> {
    let mut leader = None;
    for (address, answer) in others(own, answers) {
        if answer.cluster != own.cluster {
            return Err(JoinError::OtherCluster {
                address: address.to_owned(),
                theirs: answer.cluster.clone(),
                ours: own.cluster.clone(),
            });
        }
        if answer.cluster_id != 0 {
            leader = leader.or_else(|| answer.leader.clone());
        }
    }
    let clusters = others(own, answers).map(|(address, answer)| (address, answer.cluster_id));
    Ok(match (leader, one_cluster(clusters)?) {
        (Some(leader), _) => Step::AskLeader(leader),
        (None, Some(seed)) => Step::Wait(format!("{seed} knows no leader of the cluster")),
        (None, None) => Step::Wait(nobody(own, answers)),
    })
}

/// Sees that all who belong to a cluster belong to the same one. Gives the address of one of them.
///
/// # Errors
///
/// When there are two: one may be that of a node that was removed, or of somebody with its certificate.
pub(super) fn one_cluster<'a>(
    answers: impl Iterator<Item = (&'a str, u64)>,
) -> Result<Option<&'a str>, JoinError> {
    let mut members = answers.filter(|(_, cluster)| *cluster != 0);
    let Some((first, first_id)) = members.next() else {
        return Ok(None);
    };
    match members.find(|(_, cluster)| *cluster != first_id) {
        None => Ok(Some(first)),
        Some((second, second_id)) => Err(JoinError::TwoClusters {
            first: first.to_owned(),
            first_id: ClusterId(first_id),
            second: second.to_owned(),
            second_id: ClusterId(second_id),
        }),
    }
}

/// Those that have answered. All files of a deployment may name the same seeds: a node passes over
/// itself.
fn others<'a>(
    own: &pb::HelloRequest,
    answers: &'a [(String, Answer)],
) -> impl Iterator<Item = (&'a str, &'a pb::HelloResponse)> {
    let own = own.id;
    let reached = answers
        .iter()
        .filter_map(|(address, answer)| Some((address.as_str(), answer.as_ref().ok()?)));
    reached.filter(move |(_, answer)| answer.id != own)
}

/// Why no seed is of use.
fn nobody(own: &pb::HelloRequest, answers: &[(String, Answer)]) -> String {
    let reasons: Vec<String> = answers
        .iter()
        .filter_map(|(address, answer)| match answer {
            Ok(answer) if answer.id == own.id => None,
            Ok(_) => Some(format!("{address} belongs to no cluster yet")),
            Err(reason) => Some(format!("{address}: {reason}")),
        })
        .collect();
    if reasons.is_empty() {
        return "cluster.seeds names no other node: waiting for \"switchyard cluster add\""
            .to_owned();
    }
    reasons.join("; ")
}

#[cfg(test)]
mod tests {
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
        assert_eq!(step_as_founder(me(), true, &all), Step::Initialise(members));
        let waits = |step| matches!(step, Step::Wait(_));
        assert!(waits(step_as_founder(me(), false, &all)));
        let missing = [answer(2, 0, None), silent(3)];
        assert_eq!(
            step_as_founder(me(), true, &missing),
            Step::Wait("n3 at host3:1: refused".to_owned())
        );
        let alone = BTreeMap::from([me()]);
        assert_eq!(step_as_founder(me(), true, &[]), Step::Initialise(alone));
    }

    #[test]
    fn a_node_without_data_never_forms_a_second_cluster() {
        let me = || (1, member(1));
        let led = [answer(2, 9, Some(3)), answer(3, 9, Some(3))];
        assert_eq!(
            step_as_founder(me(), true, &led),
            Step::AskLeader(leader_of(3))
        );
        // One member is enough to tell, though the rest be silent or as new as this one.
        for other in [silent(3), answer(3, 0, None)] {
            let step = step_as_founder(me(), true, &[answer(2, 9, None), other]);
            assert!(matches!(step, Step::Wait(_)), "{step:?}");
        }
    }

    const ME: u64 = 1;

    fn own() -> pb::HelloRequest {
        pb::HelloRequest {
            cluster: "prod".to_owned(),
            id: ME,
            ..pb::HelloRequest::default()
        }
    }

    /// The answer of node `id`, in the cluster `cluster_id` (0: none).
    fn seed(id: u64, cluster_id: u64, leader: Option<u64>) -> (String, Answer) {
        let answer = pb::HelloResponse {
            cluster: "prod".to_owned(),
            id,
            cluster_id,
            leader: leader.map(leader_with_id),
            ..pb::HelloResponse::default()
        };
        (format!("host{id}:1"), Ok(answer))
    }

    fn leader_with_id(id: u64) -> pb::Member {
        pb::Member {
            id,
            ..pb::Member::default()
        }
    }

    fn waits_for(answers: &[(String, Answer)]) -> String {
        match step_from_seeds(&own(), answers) {
            Ok(Step::Wait(reason)) => reason,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn any_seed_that_knows_the_leader_will_do() {
        let silent = ("host2:1".to_owned(), Err("refused".to_owned()));
        let answers = [silent, seed(3, 9, None), seed(4, 9, Some(5))];
        let step = step_from_seeds(&own(), &answers).unwrap();
        assert_eq!(step, Step::AskLeader(leader_with_id(5)));
    }

    #[test]
    fn a_node_with_seeds_waits_and_says_for_whom() {
        let silent = ("host2:1".to_owned(), Err("refused".to_owned()));
        let answers = [silent, seed(3, 0, None), seed(ME, 0, None)];
        let expected = "host2:1: refused; host3:1 belongs to no cluster yet";
        assert_eq!(waits_for(&answers), expected);
        let expected = "host3:1 knows no leader of the cluster";
        assert_eq!(waits_for(&[seed(3, 9, None)]), expected);
        for nobody in [&[][..], &[seed(ME, 0, None)]] {
            assert!(waits_for(nobody).contains("cluster add"));
        }
    }

    #[test]
    fn seeds_of_another_cluster_are_refused() {
        let (address, other) = seed(2, 9, Some(2));
        let other = other.map(|other| pb::HelloResponse {
            cluster: "test".to_owned(),
            ..other
        });
        let error = step_from_seeds(&own(), &[(address, other)]).unwrap_err();
        let expected = "host2:1 belongs to cluster \"test\", not \"prod\"";
        assert_eq!(error.to_string(), expected);
        let two = [seed(2, 9, Some(2)), seed(3, 8, Some(3))];
        let error = step_from_seeds(&own(), &two).unwrap_err();
        let expected = "cluster.seeds lead to two clusters of the same name: \
                        0000000000000009 at host2:1, 0000000000000008 at host3:1";
        assert_eq!(error.to_string(), expected);
    }
}
