//! Waits for a cluster version.

use std::time::Duration;

use tokio::time::timeout;

use super::core::Core;
use crate::{ClusterVersion, UpgradeRequired};

/// How long a version check waits for a new member to record its version.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);

impl Core {
    /// Whether a member has joined with a version below `needed`. Members that never joined do not count.
    pub(crate) fn has_joined_member_below(&self, needed: ClusterVersion) -> bool {
        self.replica.read(|state| {
            let mut versions = state.member_versions().filter_map(|(_, version)| version);
            versions.any(|version| version < needed)
        })
    }

    /// Like [`Self::check_version`], but waits briefly for members that are just joining.
    pub(crate) async fn require_version(
        &self,
        needed: ClusterVersion,
        feature: &str,
    ) -> Result<(), UpgradeRequired> {
        if !self.has_joined_member_below(needed) {
            // The check below reports a timeout.
            let _ = timeout(JOIN_TIMEOUT, self.until_version(needed)).await;
        }
        self.check_version(needed, feature)
    }

    /// Waits until the cluster version is at least `needed`.
    pub(crate) async fn until_version(&self, needed: ClusterVersion) {
        let mut applied = self.replica.applied();
        // Cannot fail: the replica holds the sender.
        let _ = applied
            .wait_for(|_| self.replica.cluster_version() >= needed)
            .await;
    }
}
