//! Refuses to share a cluster with a node that is older than 0.4.0.
//!
//! Only a node's report names its release. The leader asks before it lets a node join. An older
//! leader does not, so each node also asks the joined ones, and exits if it finds an old one.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use tonic::Code;

use super::core::Core;
use crate::{NodeEvent, NodeId};

/// The major and minor version of the oldest release that may be in the cluster.
const OLDEST: (u32, u32) = (0, 4);
/// A node that takes longer to respond is not refused.
const REPORT_TIMEOUT: Duration = Duration::from_millis(500);

/// A member runs a release that this one cannot work with.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{node} runs a release older than 0.4.0, which cannot be in a cluster with this one: upgrade \
     every node to 0.4.0 first, or stop all nodes and upgrade them together"
)]
pub struct OldRelease {
    node: String,
}

impl Core {
    /// Fails if the member `id` reports an old release.
    pub(crate) async fn check_release(&self, id: NodeId) -> Result<(), OldRelease> {
        let member = self.member(id.0).filter(|_| id != self.id());
        let Some(member) = member else { return Ok(()) };
        let is_old = match timeout(REPORT_TIMEOUT, self.request_report(id.0, &[])).await {
            Ok(Ok(report)) => is_old(&report.version),
            // The first release has no report.
            Ok(Err(status)) => status.code() == Code::Unimplemented,
            Err(_) => false,
        };
        match is_old {
            true => Err(OldRelease { node: member.name }),
            false => Ok(()),
        }
    }

    /// Fails if a joined node reports an old release.
    pub(crate) async fn check_releases(&self) -> Result<(), OldRelease> {
        let nodes = self.replica.routes().nodes();
        let checks = nodes.iter().map(|(id, _)| self.check_release(*id));
        join_all(checks).await.into_iter().collect()
    }
}

/// Stops this node when an older leader has let an old release join.
pub(crate) async fn fail_beside_old_release(core: Core) {
    let mut events = core.replica.routes().subscribe_nodes();
    while let Some(event) = events.recv().await {
        if let NodeEvent::Joined { id, .. } = event
            && let Err(error) = core.check_release(id).await
        {
            return core.fail(error.to_string());
        }
    }
}

/// `version` is as in a report, such as `0.3.0 (ebfac46fd8)`.
fn is_old(version: &str) -> bool {
    let mut numbers = version.split('.').map_while(|it| it.parse::<u32>().ok());
    let release = numbers.next().zip(numbers.next());
    release.is_some_and(|release| release < OLDEST)
}
