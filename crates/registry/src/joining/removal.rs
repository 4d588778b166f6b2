//! Keeps a removed node running until its vote is no longer needed.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::cluster::{Core, find_leader};
use crate::leader;
use crate::pb::peer as pb;
use crate::progress::Progress;

const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Delay before exiting, so that a client that requested the removal here gets its response.
const EXIT_DELAY: Duration = Duration::from_millis(500);
/// Maximum wait for one response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits until the cluster no longer needs the vote of this removed node. A voter change also needs
/// a majority of the old voters, so with two voters the other would otherwise wait for ever.
/// Returns at once if this node is not a voter.
///
/// The node keeps voting but stops campaigning. Peers that know of the removal refuse it, and the
/// rest would keep voting for it instead of a candidate that can win.
pub(crate) async fn until_vote_unneeded(core: &Core) {
    core.was_removed.store(true, Ordering::Relaxed);
    core.may_campaign.store(false, Ordering::Relaxed);
    let mut progress = Progress::new(
        "waiting_for_removal",
        "Waiting until the cluster no longer needs this node's vote",
    );
    while may_be_needed(core) {
        match query_removal(core).await {
            Ok(pb::RenewResponse {
                still_votes: false, ..
            }) => return sleep(EXIT_DELAY).await,
            Ok(_) => progress.report("the voter change is not finished"),
            Err(status) => progress.report(status.message()),
        }
        // A former leader cannot tell, and responds that the vote may be needed.
        let _ = timeout(REQUEST_TIMEOUT, find_leader(core)).await;
        sleep(RETRY_DELAY).await;
    }
}

/// True until a membership without this node's vote is committed locally. The node may never
/// receive that last entry.
fn may_be_needed(core: &Core) -> bool {
    let metrics = core.raft.metrics();
    let metrics = metrics.borrow();
    let membership = &metrics.membership_config;
    let is_committed = metrics.last_applied >= *membership.log_id();
    !is_committed || membership.voter_ids().any(|id| id == core.id().0)
}

async fn query_removal(core: &Core) -> Result<pb::RenewResponse, Status> {
    let local = async {
        Ok(pb::RenewResponse {
            still_votes: true,
            ..pb::RenewResponse::default()
        })
    };
    core.call_leader(REQUEST_TIMEOUT, local, |mut client, header| async move {
        let request = pb::RenewRequest {
            header: Some(header),
            // Matches no incarnation.
            incarnation: 0,
            lease_ms: leader::lease_ms(core.config.timings.lease),
            drained: false,
        };
        Ok(client.renew(request).await?.into_inner())
    })
    .await
}
