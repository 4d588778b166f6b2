//! Refuses to start on a copy of a running node's data directory.
//!
//! Two processes with one identity could vote twice in a term, or both lead in it. A starting
//! process therefore looks for another at its node's addresses, and asks a member to do the same:
//! the directory may be older than the node's last move, or on another network.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{sleep, timeout};

use super::join_error::JoinError;
use crate::NodeId;
use crate::cluster::{Core, is_sole_voter, is_trusted, probe_identity};
use crate::dialer::PeerAddress;
use crate::pb::peer as pb;
use crate::progress::Progress;
use crate::raft::wire::Permission;
use crate::timers::{HELLO_TIMEOUT, REACH_TIMEOUT};

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Lets this process take part in Raft, unless another runs with its identity. Waits until a member
/// responds, without which the node could not join either.
pub(crate) async fn refuse_if_copy(core: &Core) -> Result<(), JoinError> {
    let is_member = core.members().iter().any(|it| it.id == core.id().0);
    if is_member && !core.clearance.has(Permission::Request) {
        Box::pin(check(core)).await?;
    }
    core.clearance.grant(Permission::Request);
    Ok(())
}

async fn check(core: &Core) -> Result<(), JoinError> {
    let mut probed = pin!(probe_own_addresses(core));
    if is_sole_voter(&core.raft.metrics().borrow()) {
        return probed.await;
    }
    let mut asked = pin!(ask_members(core));
    let response = tokio::select! {
        biased;
        probed = &mut probed => {
            probed?;
            // The members may reach this node although it cannot reach them.
            core.clearance.grant(Permission::Respond);
            return asked.await.occupant.map_or(Ok(()), |it| check_occupant(core, it));
        }
        response = &mut asked => response,
    };
    let leads = response.leader.is_some_and(|it| it.id == response.id);
    match response.occupant {
        Some(occupant) => check_occupant(core, occupant),
        // A node that has moved does not wait for its old address, which may drop packets.
        None if leads => {
            let probed = timeout(core.config.timings.heartbeat, probed).await;
            probed.unwrap_or(Ok(()))
        }
        None => probed.await,
    }
}

fn check_occupant(core: &Core, occupant: pb::Occupant) -> Result<(), JoinError> {
    match occupant.process == core.process {
        true => Ok(()),
        false => Err(JoinError::Copied {
            node: core.config.node.clone(),
            address: occupant.address,
        }),
    }
}

/// Probes this node's stored address and its advertised one.
async fn probe_own_addresses(core: &Core) -> Result<(), JoinError> {
    // A node without `[cluster]` has no peer port.
    if core.config.advertise.is_empty() {
        return Ok(());
    }
    let stored = core.members().into_iter().filter(|it| it.id == core.id().0);
    let addresses = stored.map(|it| it.address).filter(|it| !it.is_empty());
    let addresses: BTreeSet<_> = addresses.chain([core.config.advertise.clone()]).collect();
    let probes = addresses.into_iter().map(|address| {
        let (id, name) = (core.id().0, core.config.node.clone());
        probe_occupant(core, pb::Member { id, name, address })
    });
    let mut probes: FuturesUnordered<_> = probes.collect();
    while let Some(occupant) = probes.next().await {
        occupant.map_or(Ok(()), |it| check_occupant(core, it))?;
    }
    Ok(())
}

/// The first response of a member to the question of who runs as this node.
async fn ask_members(core: &Core) -> pb::HelloResponse {
    let mut progress = Progress::new("waiting_for_cluster", "Waiting for the cluster");
    let mut requests = FuturesUnordered::new();
    let mut pending = BTreeSet::new();
    loop {
        let members = core.members().into_iter().map(|it| (it.name, it.address));
        let initial = core.config.members.iter().cloned();
        let contacts = members.chain(initial.map(|it| (it.name, it.address)));
        for contact in contacts.filter(|(name, _)| *name != core.config.node) {
            // A silent address must not delay the next attempt at the others.
            if is_trusted(core, &contact.0) && pending.insert(contact.clone()) {
                requests.push(async move {
                    let response = timeout(REACH_TIMEOUT, ask(core, contact.clone())).await;
                    (contact, response.ok().flatten())
                });
            }
        }
        let mut pause = pin!(sleep(RETRY_DELAY));
        loop {
            tokio::select! {
                biased;
                Some((contact, response)) = requests.next() => match response {
                    Some(response) => return response,
                    None => _ = pending.remove(&contact),
                },
                () = &mut pause => break,
            }
        }
        progress.report(&core.why_no_quorum());
    }
}

async fn ask(core: &Core, (name, address): (String, String)) -> Option<pb::HelloResponse> {
    let request = pb::HelloRequest {
        asks_for_occupant: true,
        ..core.hello()
    };
    let cluster = request.cluster_id;
    let name = Some(name);
    let mut client = core.client(PeerAddress { address, name }).ok()?;
    let response = client.hello(request).await.ok()?.into_inner();
    (response.cluster_id == cluster && response.id != core.id().0).then_some(response)
}

/// The process that this node reaches as the member `id`, which is starting.
pub(crate) async fn find_occupant(core: &Core, id: u64) -> Option<pb::Occupant> {
    let has_left = core.replica.read(|state| {
        let row = state.table.node(NodeId(id));
        row.is_some_and(|row| row.incarnation.is_none())
    });
    // The leader knows without waiting for a silent address.
    if has_left && core.is_leader() {
        return None;
    }
    let member = core.members().into_iter().find(|it| it.id == id)?;
    probe_occupant(core, member).await
}

async fn probe_occupant(core: &Core, member: pb::Member) -> Option<pb::Occupant> {
    let response = timeout(HELLO_TIMEOUT, probe_identity(core, &member)).await;
    Some(pb::Occupant {
        process: response.ok()??.process,
        address: member.address,
    })
}
