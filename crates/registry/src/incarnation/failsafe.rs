//! Keeps this node's lease while stalled disks leave the cluster without a leader (contract R8).
//!
//! Only a leader ends a lease. If every member promises to start all leases again should it lead,
//! this node's lease can count from its request, as after a renewal. One silent member prevents
//! that, because it may be leading the others.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::lease::OwnLease;
use crate::cluster::Core;
use crate::leader::lease_ms;
use crate::pb::peer as pb;
use crate::raft::StoredMembership;
use crate::timers::STALL_LIMIT;

/// Never returns.
pub(crate) async fn keep_lease_through_stalls(core: Core, own: OwnLease) {
    let timings = core.config.timings;
    loop {
        core.tasks.next_tick(timings.heartbeat).await;
        let sent_at = Instant::now();
        let contact = core.quorum.leader_contact();
        let has_leader = contact.is_some_and(|at| sent_at < at + timings.election_max);
        if has_leader || !own.is_valid() || core.fitness.is_withdrawn() {
            continue;
        }
        if let Ok(Ok(Some(stall))) = timeout(timings.election_max, ask_all_members(&core)).await
            && own.prolong(sent_at, timings.lease)
        {
            core.quorum
                .note_stalled_cluster(sent_at, stall < STALL_LIMIT);
        }
        sleep(timings.election_min).await;
    }
}

/// If the disk of a voter has stalled, gets the promise of every member and returns the longest stall.
async fn ask_all_members(core: &Core) -> Result<Option<Duration>, Status> {
    let members = core.membership();
    // Learners come last, so that an ordinary election does not make every node call every other.
    let stall = ask(core, &members, members.voter_ids().collect()).await?;
    if stall < core.config.timings.election_min {
        return Ok(None);
    }
    ask(core, &members, members.membership().learner_ids().collect()).await?;
    Ok(Some(stall))
}

/// Gets the promises of the members `ids`, and returns the longest stall among them.
async fn ask(core: &Core, members: &StoredMembership, ids: Vec<u64>) -> Result<Duration, Status> {
    let chosen = members.nodes().filter(|(id, _)| ids.contains(id));
    let promises = chosen.map(|(id, _)| async move {
        if *id == core.id().0 {
            return restart_leases(core);
        }
        let mut client = core.member_client(*id)?;
        let header = Some(core.identity.header(*id));
        let promise = client
            .restart_leases(pb::RestartLeasesRequest { header })
            .await?;
        Ok(promise.into_inner())
    });
    let promises = try_join_all(promises).await?;
    let asked = members.log_id().map(Into::into);
    if promises.iter().any(|promise| promise.membership != asked) {
        return Err(Status::unavailable("the members have changed"));
    }
    let longest = promises.iter().map(|promise| promise.stall_ms).max();
    Ok(Duration::from_millis(longest.unwrap_or(0)))
}

/// Gives this node's promise, unless it can renew leases in the usual way.
pub(crate) fn restart_leases(core: &Core) -> Result<pb::RestartLeasesResponse, Status> {
    if core.is_leader() {
        return Err(Status::failed_precondition("this node leads the cluster"));
    }
    core.lease_restarts.fetch_add(1, Ordering::SeqCst);
    let members = core.membership();
    Ok(pb::RestartLeasesResponse {
        stall_ms: lease_ms(core.store.stall.age()),
        membership: members.log_id().map(Into::into),
    })
}
