use std::time::Duration;

use tokio::time::Instant;
use tonic::Status;

use super::membership::Membership;
use super::roster::Upkeep;
use crate::table::Command;

const HOUR: Duration = Duration::from_secs(3600);

/// Keeps the membership as it should be, whenever this node leads: enough voters, nobody who was
/// removed, no change left unfinished. Never ends.
pub(crate) async fn keep_membership(membership: Membership) {
    let mut hour = Instant::now();
    loop {
        if !membership.core.is_leader() {
            hour = Instant::now();
        } else if hour.elapsed() >= HOUR {
            hour = Instant::now();
            count_hour(&membership).await;
        }
        if let Some(upkeep) = next(&membership)
            && let Err(status) = attend(&membership, upkeep).await
        {
            tracing::debug!(%status, "Membership not changed");
        }
        membership.core.tasks.next_tick(membership.period()).await;
    }
}

/// Who is away is forgotten in time (contract P1). A new leader begins anew: that takes longer then.
async fn count_hour(membership: &Membership) {
    if membership
        .core
        .replica
        .read(|state| state.table.away.is_empty())
    {
        return;
    }
    let counted = membership.core.write(Command::HourPassed.into()).await;
    if let Err(error) = counted {
        tracing::debug!(%error, "Failed to expire absent domains");
    }
}

fn next(membership: &Membership) -> Option<Upkeep> {
    if !membership.core.is_leader() {
        return None;
    }
    membership.roster().upkeep(membership.core.config.voters)
}

async fn attend(membership: &Membership, seen: Upkeep) -> Result<(), Status> {
    let turn = membership.turn().await?;
    let roster = membership.roster();
    let name = |id: &u64| roster.members.get(id).map(|entry| entry.name.clone());
    // Another change may have come first.
    let Some(upkeep) = roster.upkeep(membership.core.config.voters) else {
        return Ok(());
    };
    if upkeep != seen {
        return Ok(());
    }
    match upkeep {
        Upkeep::FinishChange => {
            tracing::info!(
                event = "voter_change_resumed",
                "Completing a voter change started by a previous leader"
            );
            membership.finish_change(&turn).await
        }
        Upkeep::Remove(id) => {
            membership.remove(&turn, id).await?;
            tracing::debug!(node = name(&id), id, "Removed");
            Ok(())
        }
        Upkeep::Promote(id) => {
            membership.promote(&turn, id).await?;
            tracing::debug!(
                node = name(&id),
                id,
                "Promoted a learner to reach cluster.voters"
            );
            Ok(())
        }
    }
}
