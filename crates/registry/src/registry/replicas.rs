//! The state of this node's instances among the replicas of a component.

use super::Registry;
use crate::pb::registry::Component;
use crate::raft::State;
use crate::service::convert;
use crate::{
    ClusterVersion, DomainKey, InstanceRole, Name, Registration, RegistrationError, RegistrationId,
};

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
        self.supports(ClusterVersion::V3)
    }

    pub(super) fn require_replicas(&self, feature: &str) -> Result<(), RegistrationError> {
        let supported = self.core.check_version(ClusterVersion::V3, feature);
        supported.map_err(|error| RegistrationError::Refused(error.to_string()))
    }

    /// The API's row for an instance of this node, once it is committed.
    #[must_use]
    pub fn component(&self, name: &Name, id: RegistrationId) -> Option<Component> {
        self.core.replica.read(|state| {
            let rows = state.table.rows_on(name, self.node_id());
            let row = rows.iter().find(|it| it.id == id)?;
            Some(convert::component(&state.table.full_row(name, row)))
        })
    }

    /// The API's rows for the connected and the awaited instances that are reached at `domain`.
    #[must_use]
    pub fn components_at(&self, domain: &DomainKey) -> Vec<Component> {
        self.core.replica.read(|State { table, .. }| {
            let (connected, awaited) = (table.instances(domain), table.awaited_at(domain));
            let connected = connected.iter().map(|(name, it)| table.full_row(name, it));
            let awaited = awaited.iter().map(|(name, it)| table.awaited_row(name, it));
            let rows = connected.chain(awaited);
            rows.map(|it| convert::component(&it)).collect()
        })
    }

    /// The API's rows for all awaited instances.
    #[must_use]
    pub fn awaited_components(&self) -> Vec<Component> {
        self.core.replica.read(|State { table, .. }| {
            let awaited = table.vacancies.all_awaited();
            let rows = awaited.map(|(name, it)| table.awaited_row(name, it));
            rows.map(|it| convert::component(&it)).collect()
        })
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
