//! The methods of [`Registry`] for individual instances: their roles, draining, holds and
//! resumption.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::Registry;
use crate::pb::registry::Component;
use crate::raft::ReplicaState;
use crate::raft::{TableObserver, TableUpdate};
use crate::service::convert;
use crate::table::{NodeView, TableCommand};
use crate::{
    ConnectionKey, DomainKey, Hold, Name, NoQuorum, NodeId, RegistrationError, RegistrationId,
    TokenDigest,
};

/// The number of registration ids that one process may use.
const IDS_PER_PROCESS: u64 = 1_000_000_000;

// === logins ===

impl Registry {
    /// Waits until a registration would not queue behind many others, so that its deadline measures
    /// the cluster and not that queue. Callers proceed in order, unless one `is_urgent`.
    ///
    /// # Errors
    ///
    /// When the cluster has committed nothing for as long as a registration may take.
    pub async fn until_room(&self, is_urgent: bool) -> Result<(), RegistrationError> {
        self.reconciler.until_room(is_urgent).await
    }
}

// === replicas ===

impl Registry {
    /// Fails without a quorum, when a drain could not be committed.
    pub fn check_drain(&self) -> Result<(), RegistrationError> {
        match self.core.quorum.is_lost() {
            true => Err(RegistrationError::NoQuorum),
            false => Ok(()),
        }
    }

    /// Marks an instance of this node as draining. The change may wait for a quorum.
    pub fn mark_draining(&self, name: &Name, id: RegistrationId) {
        self.reconciler.change(|rows| rows.drain(name, id));
    }

    /// Lists a row that has an instance record as draining, or returns it to service with its share.
    /// [`Self::unregister_with_hold`] returns it too. The change may wait for a quorum.
    pub fn set_aside(&self, name: &Name, id: RegistrationId, is_aside: bool) {
        self.reconciler
            .change(|rows| rows.set_aside(name, id, is_aside));
    }

    /// Changes the hold of a row that has an instance record. The change may wait for a quorum.
    pub fn set_hold(&self, name: &Name, id: RegistrationId, hold_ms: u32) {
        self.reconciler
            .change(|rows| rows.set_hold(name, id, hold_ms));
    }

    /// Reads this node's copy of the table, which does not change meanwhile.
    pub fn view<T>(&self, read: impl FnOnce(NodeView<'_>) -> T) -> T {
        let (lease_end, has_quorum) = (self.lease.end_time(), !self.core.quorum.is_lost());
        let leader_contact = self.core.quorum.leader_contact();
        self.core.replica.read(|state| {
            read(NodeView {
                table: &state.table,
                node: self.node_id(),
                lease_end,
                leader_contact,
                timings: self.core.config.timings,
                has_quorum,
            })
        })
    }

    /// Passes this node's copy of the table to `observer`, and then each change. The next change waits
    /// for `observer`, which must therefore be short.
    pub fn observe_table(
        &self,
        observer: impl FnMut(TableUpdate) + Send + 'static,
    ) -> TableObserver {
        self.core.replica.observe_table(observer)
    }

    /// The API's row for an instance of this node, once it is committed.
    #[must_use]
    pub fn component(&self, name: &Name, id: RegistrationId) -> Option<Component> {
        self.core.replica.read(|state| {
            let row = state.table.row(name, (self.node_id(), id))?;
            convert::component(&state.table.full_row(name, row))
        })
    }

    /// The fields `instance` and `resumptions` of [`Self::component`].
    #[must_use]
    pub fn instance_of(&self, name: &Name, id: RegistrationId) -> Option<(String, u32)> {
        self.core.replica.read(|ReplicaState { table, .. }| {
            let row = table.row(name, (self.node_id(), id))?;
            Some((
                table.instance_name(row),
                row.record.map_or(0, |it| it.resumptions),
            ))
        })
    }

    /// The API's rows for the connected and the awaited instances that are reached at `domain`.
    #[must_use]
    pub fn components_at(&self, domain: &DomainKey) -> Vec<Component> {
        self.core.replica.read(|ReplicaState { table, .. }| {
            let (connected, awaited) = (table.instances(domain), table.awaited_at(domain));
            let connected = connected.iter().map(|(name, it)| table.full_row(name, it));
            let awaited = awaited.iter().map(|(name, it)| table.awaited_row(name, it));
            let rows = connected.chain(awaited);
            rows.filter_map(|it| convert::component(&it)).collect()
        })
    }

    /// The API's rows for all awaited instances.
    #[must_use]
    pub fn awaited_components(&self) -> Vec<Component> {
        self.core.replica.read(|ReplicaState { table, .. }| {
            let awaited = table.absent.all_awaited();
            let rows = awaited.map(|(name, it)| table.awaited_row(name, it));
            rows.filter_map(|it| convert::component(&it)).collect()
        })
    }
}

// === instances that outlive their connections ===

impl Registry {
    /// A registration id above all that earlier processes of this node have used. Count upwards
    /// from it.
    #[must_use]
    pub fn first_registration(&self) -> RegistrationId {
        RegistrationId(
            self.core
                .last_boot
                .saturating_mul(IDS_PER_PROCESS)
                .saturating_add(1),
        )
    }

    /// Like [`Self::unregister`], but an instance with a record is awaited for `hold`. Returns
    /// before the change is committed.
    pub fn unregister_with_hold(&self, name: &Name, id: RegistrationId, hold: Hold) {
        self.reconciler
            .change(|rows| rows.release_with_hold(name, id, hold));
    }

    /// Turns a [pending successor](crate::Succession::HeirTo) into an independent instance, because
    /// its predecessor is alive after all.
    pub fn cancel_succession(&self, name: &Name, id: RegistrationId) {
        self.reconciler
            .change(|rows| rows.cancel_succession(name, id));
    }

    /// The present or last connection of the instance of `name` that has `token`, according to this
    /// node's table.
    #[must_use]
    pub fn find_token(&self, name: &Name, token: &TokenDigest) -> Option<ConnectionKey> {
        let read = |state: &ReplicaState| state.table.find_token(name, token);
        self.core.replica.read(read)
    }

    /// The last connections of the instances of `name` that are not connected, and are awaited or
    /// could still resume.
    #[must_use]
    pub fn absent_instances(&self, name: &Name) -> Vec<ConnectionKey> {
        let read = |state: &ReplicaState| state.table.absent.returning(name);
        self.core.replica.read(read)
    }

    /// Ends the [absent instances](Self::absent_instances) whose last connections were `keys`.
    /// Their roles pass on, and they cannot resume.
    ///
    /// # Errors
    ///
    /// When the change is not committed in time.
    pub async fn dismiss(&self, name: &Name, keys: &[ConnectionKey]) -> Result<(), NoQuorum> {
        if keys.is_empty() {
            return Ok(());
        }
        let batch = TableCommand::dismissal(name, keys).into();
        let deadline = Instant::now() + self.core.config.timings.propose;
        let committed = self.core.submit(&batch, deadline).await;
        committed.map(drop).map_err(|_| NoQuorum)
    }

    /// Whether the member `node` responds to a request within `limit`.
    pub async fn responds(&self, node: NodeId, limit: Duration) -> bool {
        matches!(
            timeout(limit, self.core.probe_member(node.0)).await,
            Ok(Ok(_))
        )
    }

    /// Whether the member `node` fails to respond to a majority of the voters.
    pub async fn is_silent_to_majority(&self, node: NodeId) -> bool {
        self.core.majority_misses(node.0).await
    }
}
