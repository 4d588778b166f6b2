use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;

use super::asking::{Asking, ask_leader};
use super::join_error::JoinError;
use super::step::Step;
use super::{founders, seeds};
use crate::ClusterId;
use crate::cluster::{self, Answer, Core};
use crate::config::Founder;
use crate::dialer::PeerAddress;
use crate::progress::Progress;
use crate::raft::Member;

/// Pause between two attempts: it grows from the first to the second.
const PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// Makes this node a member of its cluster: forms it with the other founders, or asks a running
/// one to take it in.
pub(crate) async fn become_member(core: &Core) -> Result<(), JoinError> {
    let mut progress = Progress::new(
        "waiting_for_membership",
        "Waiting to become a member of the cluster",
    );
    let mut asking = Asking::new(core.config.timings.lease);
    let mut pause = PAUSE;
    while !is_member(core).await? {
        match decide(core).await? {
            Step::Initialise(members) => initialise(core, members).await?,
            Step::AskLeader(leader) => match asking.judge(ask_leader(core, leader).await)? {
                None => tracing::info!(event = "admitted", "The cluster admitted this node"),
                Some(reason) => progress.report(&reason),
            },
            Step::Wait(reason) => progress.report(&reason),
        }
        tokio::time::sleep(pause).await;
        pause = LONGEST_PAUSE.min(pause * 5 / 4);
    }
    Ok(())
}

/// True once Raft has a log or a vote: the node takes part in a cluster.
pub(crate) async fn is_member(core: &Core) -> Result<bool, JoinError> {
    let initialised = core.raft.is_initialized().await;
    let initialised =
        initialised.map_err(|error| JoinError::Storage(core.storage_failure(error)))?;
    Ok(initialised && core.cluster().is_some())
}

async fn ask_founders(core: &Core) -> Vec<(Founder, Answer)> {
    let others = core.config.founders().into_iter();
    let others = others.filter(|founder| founder.name != core.config.node);
    join_all(others.map(|founder| async {
        let peer = PeerAddress {
            address: founder.address.clone(),
            name: Some(founder.name.clone()),
        };
        let answer = cluster::ask(core, peer).await;
        (founder, answer)
    }))
    .await
}

async fn ask_all(
    core: &Core,
    addresses: impl IntoIterator<Item = String>,
) -> Vec<(String, Answer)> {
    join_all(addresses.into_iter().map(|address| async {
        let peer = PeerAddress {
            address: address.clone(),
            name: None,
        };
        let answer = cluster::ask(core, peer).await;
        (address, answer)
    }))
    .await
}

async fn decide(core: &Core) -> Result<Step, JoinError> {
    if let Some(configured) = &core.config.seeds {
        let answers = ask_all(core, configured.iter().cloned()).await;
        return seeds::next_step(&core.hello(), &answers);
    }
    decide_as_founder(core, &ask_founders(core).await)
}

fn decide_as_founder(core: &Core, answers: &[(Founder, Answer)]) -> Result<Step, JoinError> {
    let own = core.hello();
    let reached = answers
        .iter()
        .filter_map(|(founder, answer)| Some((founder, answer.as_ref().ok()?)));
    for (founder, answer) in reached.clone() {
        founders::check_answer(&own, founder, answer)?;
    }
    let clusters = reached.map(|(founder, answer)| (&*founder.address, answer.cluster_id));
    seeds::one_cluster(clusters)?;
    let is_first = core
        .config
        .founders()
        .first()
        .is_some_and(|first| first.name == core.config.node);
    let me = Member {
        name: own.name,
        address: core.config.advertise.clone(),
    };
    Ok(founders::next_step((own.id, me), is_first, answers))
}

async fn initialise(core: &Core, members: BTreeMap<u64, Member>) -> Result<(), JoinError> {
    let cluster = match core.cluster() {
        // A former attempt ended between its two writes.
        Some(cluster) => cluster,
        None => {
            let random = core.environment.random();
            let random = random.map_err(|error| JoinError::Storage(error.to_string()))?;
            ClusterId(random.max(1))
        }
    };
    let adopted = core.identity.adopt(cluster).await;
    adopted.map_err(|status| JoinError::Storage(core.storage_failure(status.message())))?;
    tracing::info!(
        event = "cluster_forming",
        %cluster, founders = members.len(),
        "Forming the cluster"
    );
    // Refused if a leader was faster, which then knows this node.
    if let Err(error) = core.raft.initialize(members).await {
        tracing::debug!(%error, "Cluster not formed");
    }
    Ok(())
}
