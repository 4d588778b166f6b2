use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};

use super::join_error::JoinError;
use super::step::{Step, check_answer, one_cluster, step_as_founder, step_from_seeds};
use crate::cluster::{Answer, Core, Leader};
use crate::config::Founder;
use crate::dialer::PeerAddress;
use crate::pb::peer as pb;
use crate::progress::Progress;
use crate::raft::{Member, Membership, StoredMembership};
use crate::{ClusterId, cluster};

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
        return step_from_seeds(&core.hello(), &answers);
    }
    decide_as_founder(core, &ask_founders(core).await)
}

fn decide_as_founder(core: &Core, answers: &[(Founder, Answer)]) -> Result<Step, JoinError> {
    let own = core.hello();
    let reached = answers
        .iter()
        .filter_map(|(founder, answer)| Some((founder, answer.as_ref().ok()?)));
    for (founder, answer) in reached.clone() {
        check_answer(&own, founder, answer)?;
    }
    let clusters = reached.map(|(founder, answer)| (&*founder.address, answer.cluster_id));
    one_cluster(clusters)?;
    let is_first = core
        .config
        .founders()
        .first()
        .is_some_and(|first| first.name == core.config.node);
    let me = Member {
        name: own.name,
        address: core.config.advertise.clone(),
    };
    Ok(step_as_founder((own.id, me), is_first, answers))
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

const JOIN_TIMEOUT: Duration = Duration::from_secs(15);

/// Asks to be taken in, and tells a refusal that may pass from one that stays.
#[derive(Debug)]
pub(crate) struct Asking {
    /// Longer than a former identity of this node may keep its name.
    patience: Duration,
    name_in_use_since: Option<Instant>,
}

impl Asking {
    pub(crate) fn new(lease: Duration) -> Self {
        Self {
            patience: lease * 3,
            name_in_use_since: None,
        }
    }

    /// Asks whoever leads as far as this node knows. Ok: taken in, or why not yet.
    pub(crate) async fn ask(&mut self, core: &Core) -> Result<Option<String>, JoinError> {
        let Some(Leader::Other { id, address }) = core.leader() else {
            return Ok(Some("no other leader is known".to_owned()));
        };
        let leader = pb::Member {
            id,
            name: core.name_of(id).unwrap_or_default(),
            address: address.to_string(),
        };
        self.judge(ask_leader(core, leader).await)
    }

    /// Ok: taken in, or why not yet.
    fn judge(&mut self, answer: Result<(), Status>) -> Result<Option<String>, JoinError> {
        let Err(status) = answer else {
            return Ok(None);
        };
        let reason = status.message().to_owned();
        match status.code() {
            Code::PermissionDenied => return Err(JoinError::Refused(reason)),
            // By this node's former identity, until its lease runs out; or by another node.
            Code::AlreadyExists => {
                let since = *self.name_in_use_since.get_or_insert_with(Instant::now);
                if since.elapsed() > self.patience {
                    return Err(JoinError::Refused(reason));
                }
            }
            _ => self.name_in_use_since = None,
        }
        Ok(Some(reason))
    }
}

async fn ask_leader(core: &Core, leader: pb::Member) -> Result<(), Status> {
    core.hear(led_by(&leader));
    let request = pb::JoinRequest {
        cluster: core.config.cluster.clone(),
        node: Some(pb::Member {
            id: core.id().0,
            name: core.config.node.clone(),
            address: core.config.advertise.clone(),
        }),
        to: leader.id,
    };
    let name = Some(leader.name).filter(|name| !name.is_empty());
    let mut client = core.client_named(leader.id, name, &leader.address)?;
    let answer = timeout(JOIN_TIMEOUT, client.join(request)).await;
    let answer = answer.map_err(|_| Status::deadline_exceeded("request timed out"))??;
    core.identity
        .adopt(ClusterId(answer.into_inner().cluster_id))
        .await
}

/// A membership of which nothing is known but who leads: it is heard when it takes this node in.
fn led_by(leader: &pb::Member) -> StoredMembership {
    let member = Member {
        name: leader.name.clone(),
        address: leader.address.clone(),
    };
    let voters = vec![BTreeSet::from([leader.id])];
    StoredMembership::new(
        None,
        Membership::new(voters, BTreeMap::from([(leader.id, member)])),
    )
}
