//! Decides what a node without a cluster does next, from the `Hello` responses of its initial
//! members (`cluster.members`) or seeds (`cluster.seeds`). No I/O.

use std::collections::BTreeMap;

use super::join_error::JoinError;
use crate::ClusterId;
use crate::cluster::HelloResult;
use crate::config::InitialMember;
use crate::pb::peer as pb;
use crate::raft::RaftMember;

const MISSING_MEMBER_REMEDY: &str = "a new cluster needs all initial members: start them, or if one is gone for good \
     and no node has data, list the current nodes in cluster.members on every node and restart them";

/// What a node without a cluster does next.
#[derive(Debug, PartialEq)]
pub(super) enum JoinStep {
    /// Form the cluster with these initial members.
    Initialise(BTreeMap<u64, RaftMember>),
    /// Request admission from this leader.
    RequestJoin(pb::Member),
    /// Wait, for this reason.
    Wait(String),
}

/// Checks that another initial member is configured for the same cluster as this node.
pub(super) fn check_initial_member(
    own: &pb::HelloRequest,
    initial: &InitialMember,
    response: &pb::HelloResponse,
) -> Result<(), JoinError> {
    let InitialMember { name, address } = initial;
    check_cluster_name(own, address, response)?;
    if response.name != *name {
        return Err(JoinError::Misconfigured(format!(
            "{address} is node {:?}, not {name:?}: cluster.members is wrong",
            response.name
        )));
    }
    // A node that joined later under an initial member's name and address has no `cluster.members`.
    let joined_later = response.founders.is_empty() && response.cluster_id != 0;
    if !joined_later && response.founders != own.founders {
        let (theirs, ours) = (list(&response.founders), list(&own.founders));
        return Err(JoinError::Misconfigured(format!(
            "{address} has another list of cluster.members: {theirs}; here: {ours}"
        )));
    }
    Ok(())
}

fn check_cluster_name(
    own: &pb::HelloRequest,
    address: &str,
    response: &pb::HelloResponse,
) -> Result<(), JoinError> {
    match (&response.cluster, &own.cluster) {
        (theirs, ours) if theirs == ours => Ok(()),
        (theirs, ours) => Err(JoinError::Misconfigured(format!(
            "{address} belongs to cluster {theirs:?}, not {ours:?}"
        ))),
    }
}

fn list(initial_members: &[pb::Founder]) -> String {
    let items = initial_members
        .iter()
        .map(|initial| format!("{}={}", initial.name, initial.address));
    items.collect::<Vec<_>>().join(", ")
}

/// The next step of an initial member. Only the first one forms the cluster, and only once all
/// others report that they belong to none, so a partition cannot produce two clusters.
pub(super) fn step_as_initial_member(
    me: (u64, RaftMember),
    is_first: bool,
    responses: &[(InitialMember, HelloResult)],
) -> JoinStep {
    let reached = || {
        responses
            .iter()
            .filter_map(|(_, response)| response.as_ref().ok())
    };
    if reached().any(|response| response.cluster_id != 0) {
        let leader = reached().find_map(|response| response.leader.clone());
        return leader.map_or_else(
            || JoinStep::Wait("the cluster has no leader".to_owned()),
            JoinStep::RequestJoin,
        );
    }
    let missing: Vec<String> = responses
        .iter()
        .filter_map(|(initial, response)| {
            let reason = response.as_ref().err()?;
            Some(format!("{} at {}: {reason}", initial.name, initial.address))
        })
        .collect();
    if !missing.is_empty() {
        return JoinStep::Wait(format!("{}; {MISSING_MEMBER_REMEDY}", missing.join("; ")));
    }
    if !is_first {
        return JoinStep::Wait(
            "the first node in cluster.members has not formed the cluster yet".to_owned(),
        );
    }
    let others = responses.iter().filter_map(|(initial, response)| {
        let member = RaftMember {
            name: initial.name.clone(),
            address: initial.address.clone(),
        };
        Some((response.as_ref().ok()?.id, member))
    });
    JoinStep::Initialise(others.chain([me]).collect())
}

/// The next step of a node with seeds. It never forms a cluster.
///
/// # Errors
///
/// If a seed belongs to another cluster, or two seeds to different ones.
pub(super) fn step_from_seeds(
    own: &pb::HelloRequest,
    responses: &[(String, HelloResult)],
) -> Result<JoinStep, JoinError> {
    let mut leader = None;
    for (address, response) in others(own, responses) {
        check_cluster_name(own, address, response)?;
        if response.cluster_id != 0 {
            leader = leader.or_else(|| response.leader.clone());
        }
    }
    let clusters = others(own, responses).map(|(address, response)| (address, response.cluster_id));
    Ok(match (leader, check_single_cluster(clusters)?) {
        (Some(leader), _) => JoinStep::RequestJoin(leader),
        (None, Some(seed)) => JoinStep::Wait(format!("{seed} knows no leader of the cluster")),
        (None, None) => JoinStep::Wait(wait_reason(own, responses)),
    })
}

/// Checks that all responders that have a cluster have the same one. Returns the address of one of
/// them.
///
/// # Errors
///
/// If there are two clusters. One may have been formed by a removed node, or with its certificate.
pub(super) fn check_single_cluster<'a>(
    responses: impl Iterator<Item = (&'a str, u64)>,
) -> Result<Option<&'a str>, JoinError> {
    let mut members = responses.filter(|(_, cluster)| *cluster != 0);
    let Some((first, first_id)) = members.next() else {
        return Ok(None);
    };
    match members.find(|(_, cluster)| *cluster != first_id) {
        None => Ok(Some(first)),
        Some((second, second_id)) => Err(JoinError::Misconfigured(format!(
            "cluster.seeds lead to two clusters of the same name: {} at {first}, {} at {second}",
            ClusterId(first_id),
            ClusterId(second_id)
        ))),
    }
}

/// The seeds that responded, except this node: all nodes of a deployment may list the same seeds.
fn others<'a>(
    own: &pb::HelloRequest,
    responses: &'a [(String, HelloResult)],
) -> impl Iterator<Item = (&'a str, &'a pb::HelloResponse)> {
    let own = own.id;
    let reached = responses
        .iter()
        .filter_map(|(address, response)| Some((address.as_str(), response.as_ref().ok()?)));
    reached.filter(move |(_, response)| response.id != own)
}

/// Explains why no seed leads to a cluster.
fn wait_reason(own: &pb::HelloRequest, responses: &[(String, HelloResult)]) -> String {
    let reasons: Vec<String> = responses
        .iter()
        .filter_map(|(address, response)| match response {
            Ok(response) if response.id == own.id => None,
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

    fn initial(number: u64) -> InitialMember {
        InitialMember {
            name: format!("n{number}"),
            address: format!("host{number}:1"),
        }
    }

    fn member(number: u64) -> RaftMember {
        let InitialMember { name, address } = initial(number);
        RaftMember { name, address }
    }

    /// The response of initial member `number`, in the cluster `cluster_id` (0: none).
    fn hello_from(
        number: u64,
        cluster_id: u64,
        leader: Option<u64>,
    ) -> (InitialMember, HelloResult) {
        let response = pb::HelloResponse {
            id: number,
            name: initial(number).name,
            cluster_id,
            leader: leader.map(leader_of),
            ..pb::HelloResponse::default()
        };
        (initial(number), Ok(response))
    }

    fn leader_of(id: u64) -> pb::Member {
        pb::Member {
            id,
            name: String::new(),
            address: initial(id).address,
        }
    }

    fn silent(number: u64) -> (InitialMember, HelloResult) {
        (initial(number), Err("refused".to_owned()))
    }

    #[test]
    fn only_the_first_initial_member_forms_a_cluster_and_only_with_all() {
        let me = || (1, member(1));
        let all = [hello_from(2, 0, None), hello_from(3, 0, None)];
        let members = (1..4).map(|number| (number, member(number))).collect();
        assert_eq!(
            step_as_initial_member(me(), true, &all),
            JoinStep::Initialise(members)
        );
        let waits = |step| matches!(step, JoinStep::Wait(_));
        assert!(waits(step_as_initial_member(me(), false, &all)));
        let missing = [hello_from(2, 0, None), silent(3)];
        assert_eq!(
            step_as_initial_member(me(), true, &missing),
            JoinStep::Wait(format!("n3 at host3:1: refused; {MISSING_MEMBER_REMEDY}"))
        );
        let alone = BTreeMap::from([me()]);
        assert_eq!(
            step_as_initial_member(me(), true, &[]),
            JoinStep::Initialise(alone)
        );
    }

    #[test]
    fn a_node_without_data_never_forms_a_second_cluster() {
        let me = || (1, member(1));
        let led = [hello_from(2, 9, Some(3)), hello_from(3, 9, Some(3))];
        assert_eq!(
            step_as_initial_member(me(), true, &led),
            JoinStep::RequestJoin(leader_of(3))
        );
        // One existing member is enough, even if the rest are unreachable or new.
        for other in [silent(3), hello_from(3, 0, None)] {
            let step = step_as_initial_member(me(), true, &[hello_from(2, 9, None), other]);
            assert!(matches!(step, JoinStep::Wait(_)), "{step:?}");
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

    /// The response of seed `id`, in the cluster `cluster_id` (0: none).
    fn seed(id: u64, cluster_id: u64, leader: Option<u64>) -> (String, HelloResult) {
        let response = pb::HelloResponse {
            cluster: "prod".to_owned(),
            id,
            cluster_id,
            leader: leader.map(leader_with_id),
            ..pb::HelloResponse::default()
        };
        (format!("host{id}:1"), Ok(response))
    }

    fn leader_with_id(id: u64) -> pb::Member {
        pb::Member {
            id,
            ..pb::Member::default()
        }
    }

    fn waits_for(responses: &[(String, HelloResult)]) -> String {
        match step_from_seeds(&own(), responses) {
            Ok(JoinStep::Wait(reason)) => reason,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn any_seed_that_knows_the_leader_is_enough() {
        let silent = ("host2:1".to_owned(), Err("refused".to_owned()));
        let responses = [silent, seed(3, 9, None), seed(4, 9, Some(5))];
        let step = step_from_seeds(&own(), &responses).unwrap();
        assert_eq!(step, JoinStep::RequestJoin(leader_with_id(5)));
    }

    #[test]
    fn a_node_with_seeds_reports_why_it_waits() {
        let silent = ("host2:1".to_owned(), Err("refused".to_owned()));
        let responses = [silent, seed(3, 0, None), seed(ME, 0, None)];
        let expected = "host2:1: refused; host3:1 belongs to no cluster yet";
        assert_eq!(waits_for(&responses), expected);
        let expected = "host3:1 knows no leader of the cluster";
        assert_eq!(waits_for(&[seed(3, 9, None)]), expected);
        for none in [&[][..], &[seed(ME, 0, None)]] {
            assert!(waits_for(none).contains("cluster add"));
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
