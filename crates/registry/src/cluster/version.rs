//! Checks and waits for a cluster version.

use super::compatibility::{check_version, older_members};
use super::core::Core;
use crate::{ClusterVersion, UpgradeRequired};

impl Core {
    /// Whether the features of `needed` are available.
    pub(crate) fn supports(&self, needed: ClusterVersion) -> bool {
        self.replica.cluster_version() >= needed
            || self
                .replica
                .read(|state| older_members(state, needed).next().is_none())
    }

    /// Like [`Self::supports`], with an error that names `feature` and the members to upgrade.
    pub(crate) fn check_version(
        &self,
        needed: ClusterVersion,
        feature: &str,
    ) -> Result<(), UpgradeRequired> {
        self.replica
            .read(|state| check_version(state, needed, feature))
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
