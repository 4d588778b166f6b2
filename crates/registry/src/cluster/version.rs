//! Checks and waits for a cluster version.

use std::time::Duration;

use tokio::time::timeout;

use super::compatibility::{check_version, older_members};
use super::core::Core;
use crate::{ClusterVersion, UpgradeRequired};

/// How long a version check waits for a new member to record its version.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);

impl Core {
    /// Whether the features of `needed` are available.
    pub(crate) fn supports(&self, needed: ClusterVersion) -> bool {
        self.replica.cluster_version() >= needed
            || needed >= ClusterVersion::V3
                && self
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

    /// Whether a member has joined with a version below `needed`. Members that never joined do not
    /// count.
    pub(crate) fn has_joined_member_below(&self, needed: ClusterVersion) -> bool {
        self.replica.read(|state| {
            let mut versions = state.member_versions().filter_map(|(_, version)| version);
            versions.any(|version| version < needed)
        })
    }

    /// Like [`Self::check_version`], but counts members that have never joined, and waits briefly
    /// for them.
    pub(crate) async fn require_version(
        &self,
        needed: ClusterVersion,
        feature: &str,
    ) -> Result<(), UpgradeRequired> {
        if !self.has_joined_member_below(needed) {
            // The check below reports a timeout.
            let _ = timeout(JOIN_TIMEOUT, self.until_version(needed)).await;
        }
        if self.replica.cluster_version() >= needed {
            return Ok(());
        }
        let members = self.replica.read(|state| {
            let versions = state.member_versions();
            let older = versions.filter(|(_, version)| *version < Some(needed));
            older.map(|(name, _)| name.to_owned()).collect()
        });
        Err(UpgradeRequired {
            feature: feature.to_owned(),
            needed,
            members,
        })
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
