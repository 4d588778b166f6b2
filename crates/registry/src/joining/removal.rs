//! The end of a node that was removed.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::cluster::{Core, find_leader};
use crate::leader;
use crate::pb::peer as pb;
use crate::progress::Progress;

const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long a node that may go stays: whoever has asked it for its removal is told first.
const EXIT_DELAY: Duration = Duration::from_millis(500);
/// Longest wait for one answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits, in a node that was removed, until the cluster can do without its vote: a change of the
/// voters takes a majority of the former ones too, so of two, one would wait for the other for ever.
/// Ready at once in any other node.
///
/// It votes, and stands for election no more: whoever knows that it was removed refuses it, and the others
/// would vote for it again and again, and for nobody who can win.
pub(crate) async fn until_vote_unneeded(core: &Core) {
    core.was_removed.store(true, Ordering::Relaxed);
    core.may_stand.store(false, Ordering::Relaxed);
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
        // Whoever leads no longer cannot tell, and says that it may be needed.
        let _ = timeout(REQUEST_TIMEOUT, find_leader(core)).await;
        sleep(RETRY_DELAY).await;
    }
}

/// Whether its vote may be needed, as far as this node knows: until a membership in which it has none
/// is committed. Nobody need tell it of that last step.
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
            // Of no life.
            incarnation: 0,
            lease_ms: leader::lease_ms(core.config.timings.lease),
            drained: false,
        };
        Ok(client.renew(request).await?.into_inner())
    })
    .await
}
