//! The state of this node's instances among the replicas of a component.

use super::Registry;
use crate::{ClusterVersion, InstanceRole, Name, Registration, RegistrationError, RegistrationId};

impl Registry {
    /// Marks an instance of this node as draining. Returns before the change is committed.
    ///
    /// # Errors
    ///
    /// Without a quorum, or if the cluster does not [support](Self::supports_replicas) it.
    pub fn drain_instance(&self, name: &Name, id: RegistrationId) -> Result<(), RegistrationError> {
        self.require_replicas("draining an instance")?;
        if *self.quorum_lost().borrow() {
            return Err(RegistrationError::NoQuorum);
        }
        self.names.drain(name, id);
        Ok(())
    }

    /// Whether every member that has ever joined supports [`ClusterVersion::V3`].
    #[must_use]
    pub fn supports_replicas(&self) -> bool {
        self.cluster_version() >= ClusterVersion::V3
            || !self.core.has_joined_member_below(ClusterVersion::V3)
    }

    pub(super) fn require_replicas(&self, feature: &str) -> Result<(), RegistrationError> {
        match self.core.check_version(ClusterVersion::V3, feature) {
            Err(error) if !self.supports_replicas() => {
                Err(RegistrationError::Refused(error.to_string()))
            }
            _ => Ok(()),
        }
    }

    /// The row and the role of an instance of this node, once it is committed.
    #[must_use]
    pub fn instance(
        &self,
        name: &Name,
        id: RegistrationId,
    ) -> Option<(Registration, InstanceRole)> {
        self.core.replica.read(|state| {
            let row = state
                .table
                .rows_on(name, self.node_id())
                .iter()
                .find(|it| it.id == id)?;
            Some((
                state.table.registration(name, row),
                state.table.role(name, row),
            ))
        })
    }
}
