//! Forms a new cluster or requests admission to a running one: the I/O around `step.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt;
use futures::future::{BoxFuture, join_all};
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};

use super::join_error::JoinError;
use super::step::{
    JoinStep, check_initial_member, check_single_cluster, step_as_initial_member, step_from_seeds,
};
use crate::ClusterId;
use crate::cluster::{self, Core, HelloResult, Leader};
use crate::config::InitialMember;
use crate::dialer::PeerAddress;
use crate::pb::peer as pb;
use crate::progress::Progress;
use crate::raft::{RaftMember, RaftMembership, StoredMembership};

/// The delay between attempts grows from this to [`MAX_RETRY_DELAY`].
const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Makes this node a member: forms the cluster with the other initial members, or joins a running
/// one.
pub(crate) fn become_member(core: &Core) -> BoxFuture<'_, Result<(), JoinError>> {
    Box::pin(async move {
        let mut progress = Progress::new(
            "waiting_for_membership",
            "Waiting to become a member of the cluster",
        );
        let mut requester = JoinRequester::new(core.config.timings.lease);
        let mut pause = MIN_RETRY_DELAY;
        while !is_member(core).await? {
            match decide(core).await? {
                JoinStep::Initialise(members) => initialise(core, members).await?,
                JoinStep::RequestJoin(leader) => {
                    match requester.classify(request_join(core, leader).await)? {
                        None => {
                            tracing::info!(event = "admitted", "The cluster admitted this node")
                        }
                        Some(reason) => progress.report(&reason),
                    }
                }
                JoinStep::Wait(reason) => progress.report(&reason),
            }
            tokio::time::sleep(pause).await;
            pause = MAX_RETRY_DELAY.min(pause * 5 / 4);
        }
        Ok(())
    })
}

/// True once Raft has a log or a vote, and the cluster id is known.
pub(crate) async fn is_member(core: &Core) -> Result<bool, JoinError> {
    let initialised = core.raft.is_initialized().await;
    let initialised =
        initialised.map_err(|error| JoinError::Storage(core.storage_failure(error)))?;
    Ok(initialised && core.cluster().is_some())
}

async fn hello_initial_members(core: &Core) -> Vec<(InitialMember, HelloResult)> {
    let others = core.config.initial_members().into_iter();
    let others = others.filter(|initial| initial.name != core.config.node);
    join_all(others.map(|initial| async {
        let peer = PeerAddress {
            address: initial.address.clone(),
            name: Some(initial.name.clone()),
        };
        let response = match core.config.dialer.resolve(&peer.address).await {
            Ok(_) => cluster::send_hello(core, peer).await,
            Err(error) => Err(error.to_string()),
        };
        (initial, response)
    }))
    .await
}

async fn hello_seeds(
    core: &Core,
    addresses: impl IntoIterator<Item = String>,
) -> Vec<(String, HelloResult)> {
    let seeds = addresses.into_iter().map(|address| {
        let name = None;
        cluster::send_hellos(core, PeerAddress { address, name }).collect::<Vec<_>>()
    });
    let mut responses = join_all(seeds).await.concat();
    responses.sort_by(|first, second| first.0.cmp(&second.0));
    responses
}

async fn decide(core: &Core) -> Result<JoinStep, JoinError> {
    if let Some(configured) = &core.config.seeds {
        let responses = hello_seeds(core, configured.iter().cloned()).await;
        return step_from_seeds(&core.hello(), &responses);
    }
    decide_as_initial_member(core, &hello_initial_members(core).await)
}

fn decide_as_initial_member(
    core: &Core,
    responses: &[(InitialMember, HelloResult)],
) -> Result<JoinStep, JoinError> {
    let own = core.hello();
    let reached = responses
        .iter()
        .filter_map(|(initial, response)| Some((initial, response.as_ref().ok()?)));
    for (initial, response) in reached.clone() {
        check_initial_member(&own, initial, response)?;
    }
    let clusters = reached.map(|(initial, response)| (&*initial.address, response.cluster_id));
    check_single_cluster(clusters)?;
    let is_first = core
        .config
        .initial_members()
        .first()
        .is_some_and(|first| first.name == core.config.node);
    let me = RaftMember {
        name: own.name,
        address: core.config.advertise.clone(),
    };
    Ok(step_as_initial_member((own.id, me), is_first, responses))
}

async fn initialise(core: &Core, members: BTreeMap<u64, RaftMember>) -> Result<(), JoinError> {
    let cluster = match core.cluster() {
        // An earlier attempt stored the id but did not initialise Raft.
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
    // Fails if a leader has contacted this node first, in which case it is a member already.
    if let Err(error) = core.raft.initialize(members).await {
        tracing::debug!(%error, "Cluster not formed");
    }
    Ok(())
}

const JOIN_TIMEOUT: Duration = Duration::from_secs(15);

/// Requests admission, and tells temporary refusals from permanent ones.
#[derive(Debug)]
pub(crate) struct JoinRequester {
    /// Longer than a previous identity of this node can hold its name.
    name_conflict_timeout: Duration,
    name_in_use_since: Option<Instant>,
}

impl JoinRequester {
    pub(crate) fn new(lease: Duration) -> Self {
        Self {
            name_conflict_timeout: lease * 3,
            name_in_use_since: None,
        }
    }

    /// Requests admission from the known leader. Returns `None` if admitted, or else why not yet.
    pub(crate) async fn request(&mut self, core: &Core) -> Result<Option<String>, JoinError> {
        let Some(Leader::Other { id, address }) = core.leader() else {
            return Ok(Some("no other leader is known".to_owned()));
        };
        let leader = pb::Member {
            id,
            name: core.name_of(id).unwrap_or_default(),
            address: address.to_string(),
        };
        self.classify(request_join(core, leader).await)
    }

    /// Returns `None` if admitted, the reason for a temporary refusal, or an error for a permanent
    /// one.
    fn classify(&mut self, response: Result<(), Status>) -> Result<Option<String>, JoinError> {
        let Err(status) = response else {
            return Ok(None);
        };
        let reason = status.message().to_owned();
        match status.code() {
            Code::PermissionDenied => return Err(JoinError::Refused(reason)),
            // The name is held by this node's previous identity until its lease expires, or by
            // another node.
            Code::AlreadyExists => {
                let since = *self.name_in_use_since.get_or_insert_with(Instant::now);
                if since.elapsed() > self.name_conflict_timeout {
                    return Err(JoinError::Refused(reason));
                }
            }
            _ => self.name_in_use_since = None,
        }
        Ok(Some(reason))
    }
}

async fn request_join(core: &Core, leader: pb::Member) -> Result<(), Status> {
    core.note_membership(membership_of_leader(&leader));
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
    let response = timeout(JOIN_TIMEOUT, client.join(request)).await;
    let response = response.map_err(|_| Status::deadline_exceeded("request timed out"))??;
    core.identity
        .adopt(ClusterId(response.into_inner().cluster_id))
        .await
}

/// A placeholder membership with only `leader`, so that the peer gate accepts its Raft calls during
/// admission.
fn membership_of_leader(leader: &pb::Member) -> StoredMembership {
    let member = RaftMember {
        name: leader.name.clone(),
        address: leader.address.clone(),
    };
    let voters = vec![BTreeSet::from([leader.id])];
    StoredMembership::new(
        None,
        RaftMembership::new(voters, BTreeMap::from([(leader.id, member)])),
    )
}
