//! Finds members that do not respond at their stored addresses, while there is no quorum.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use super::core::Core;
use super::hello::probe_identity;
use super::leader_search::poll_members;
use crate::NodeId;
use crate::pb::peer as pb;
use crate::progress::Progress;

const SEARCH_INTERVAL: Duration = Duration::from_millis(500);

/// Searches while the quorum is lost, or a member is dialled at an address that is not stored yet.
/// Never returns.
pub(crate) async fn find_moved_members(core: Core) {
    let has_found = |member: &pb::Member| core.addresses.found(member.id).is_some();
    loop {
        core.quorum.until_lost().await;
        let mut progress = Progress::new("members_not_found", "Searching for members");
        while core.quorum.is_lost() || core.members().iter().any(has_found) {
            let tried = search(&core).await;
            if !tried.is_empty() {
                progress.report(&format!("no response from {}", tried.join("; ")));
            }
            sleep(SEARCH_INTERVAL).await;
        }
    }
}

/// Searches once. Returns the members that are still missing, each with the addresses tried.
async fn search(core: &Core) -> Vec<String> {
    let mut others = core.members();
    others.retain(|member| member.id != core.id().0 && !core.is_removed(NodeId(member.id)));
    let probes = others.iter().map(|member| async move {
        let response = core.probe_member(member.id).await;
        response.is_err().then_some(member)
    });
    let missing: Vec<_> = join_all(probes).await.into_iter().flatten().collect();
    if missing.is_empty() {
        return Vec::new();
    }
    let mut reported = Vec::new();
    poll_members(core, |response| {
        reported.extend(response.addresses);
        reported.push(pb::Member {
            id: response.id,
            name: response.name,
            address: response.address,
        });
    })
    .await;
    let searches = missing.iter().map(|it| search_for(core, it, &reported));
    let mut tried: Vec<_> = join_all(searches).await.into_iter().flatten().collect();
    if let Some(seeds) = core.config.seeds.as_ref().filter(|it| !it.is_empty())
        && !tried.is_empty()
    {
        tried.push(format!("also asked the seeds {}", seeds.join(", ")));
    }
    tried
}

/// Tries the other addresses that the configuration, the member itself or other members give for
/// `member`. Returns all its addresses if it responds at none.
async fn search_for(core: &Core, member: &pb::Member, reported: &[pb::Member]) -> Option<String> {
    let configured = core.config.members.iter();
    let configured = configured.filter(|initial| initial.name == member.name);
    let reported = reported.iter().filter(|other| other.id == member.id);
    let mut candidates: BTreeSet<String> = configured
        .map(|initial| initial.address.clone())
        .chain(reported.map(|other| other.address.clone()))
        .chain(core.addresses.claimed(member.id))
        .collect();
    core.addresses.forget_found(member.id);
    candidates.remove(&member.address);
    let probes = candidates.iter().map(|address| async move {
        let moved = pb::Member {
            address: address.clone(),
            ..member.clone()
        };
        let response = probe_identity(core, &moved).await?;
        core.addresses
            .note_found(member.id, address, response.last_boot);
        // A later announcement takes precedence.
        core.addresses.found(member.id)?;
        tracing::info!(
            event = "member_found",
            node = member.name,
            address,
            "Found a member at another address"
        );
        Some(())
    });
    if join_all(probes).await.contains(&Some(())) {
        return None;
    }
    let tried: Vec<_> = [member.address.clone()]
        .into_iter()
        .chain(candidates)
        .collect();
    Some(format!("{} at {}", member.name, tried.join(", ")))
}
