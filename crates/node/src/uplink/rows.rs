//! Encodes the records of an uplink as registry rows that all releases understand. See
//! docs/internals/uplinks.md.

use std::sync::Arc;
use std::time::Duration;

use switchyard_registry::{
    Claim, ClusterVersion, Incarnation, Name, NewRegistration, Registration, RegistrationError,
    RegistrationId,
};
use tokio::time::Instant;

use super::context::UplinkContext;
use super::machine::{Epoch, ListedRecord, RecordOwner, RowError, UplinkRecord, UplinkView};
use super::table::Uplink;
use crate::instances::millis;

/// The name, the `hidden` flag and the epoch of a record's row.
fn encode(uplink: &Uplink, record: UplinkRecord) -> (Name, bool, Option<Epoch>) {
    match record {
        UplinkRecord::Turn => (uplink.name.clone(), true, None),
        UplinkRecord::Open(epoch) => (uplink.name.clone(), false, epoch),
        UplinkRecord::Reconnecting => (uplink.offer_name(), true, None),
        UplinkRecord::Offer(epoch) => (uplink.offer_name(), false, epoch),
        UplinkRecord::Elected => (uplink.successor_name(), true, None),
        UplinkRecord::Ready => (uplink.successor_name(), false, None),
        UplinkRecord::Privileged => (uplink.privileged_name(), true, None),
        UplinkRecord::Lossy => (uplink.lossy_name(), true, None),
        UplinkRecord::Silent => (uplink.silent_name(), true, None),
        UplinkRecord::Unreachable => (uplink.unreachable_name(), true, None),
    }
}

/// The epoch travels in `hold_ms`, which has no other meaning for these rows.
pub(super) fn epoch_of(row: &Registration) -> Option<Epoch> {
    Epoch::new(row.hold_ms)
}

/// How long the first missing probe preceded the `Lossy` row. It also travels in `hold_ms`.
pub(super) fn loss_age(row: &Registration) -> Duration {
    Duration::from_millis(row.hold_ms.into())
}

/// An exclusive registration of this node. Dropping it restores the node's earlier row of that
/// name, if any.
pub(super) struct OwnedRow {
    cx: UplinkContext,
    name: Name,
    is_hidden: bool,
    epoch: Option<Epoch>,
    pub(super) id: RegistrationId,
}

impl OwnedRow {
    pub(super) fn new(cx: &UplinkContext, uplink: &Uplink, record: UplinkRecord) -> Self {
        let (name, is_hidden, epoch) = encode(uplink, record);
        Self {
            cx: cx.clone(),
            name,
            is_hidden,
            epoch,
            id: cx.cluster.locals.next_registration(),
        }
    }

    /// A row that the state machine does not read.
    pub(super) fn hidden(cx: &UplinkContext, name: Name) -> Self {
        Self {
            cx: cx.clone(),
            name,
            is_hidden: true,
            epoch: None,
            id: cx.cluster.locals.next_registration(),
        }
    }

    /// See [`loss_age`].
    pub(super) fn with_loss_since(mut self, since: Option<Instant>) -> Self {
        self.epoch = since.and_then(|it| Epoch::new(millis(it.elapsed())));
        self
    }

    /// The future must not be polled after the row is dropped.
    pub(super) fn register(
        &self,
        claim: Claim,
    ) -> impl Future<Output = Result<(), RowError>> + use<> {
        let (cx, name, id) = (self.cx.clone(), self.name.clone(), self.id);
        let new = NewRegistration {
            name: name.clone(),
            id,
            hidden: self.is_hidden,
            internal: true,
            hold_ms: self.epoch.map_or(0, Epoch::get),
            claim,
        };
        async move {
            match cx.registry.register(new).await {
                // Under `accept_local` a name can be registered on this node only, and other nodes
                // would connect too.
                Ok(()) => match find(&cx, &name) {
                    Some(row) if is_own(&cx, &row) && row.id == id => Ok(()),
                    _ => Err(RowError::Refused("no cluster quorum".to_owned())),
                },
                Err(RegistrationError::Taken | RegistrationError::Superseded) => {
                    Err(RowError::Taken)
                }
                Err(error) => Err(RowError::Refused(error.to_string())),
            }
        }
    }
}

impl Drop for OwnedRow {
    fn drop(&mut self) {
        self.cx.registry.unregister(&self.name, self.id);
    }
}

/// The records of one uplink in this node's copy of the registry.
pub(super) struct UplinkRows {
    pub(super) cx: UplinkContext,
    pub(super) uplink: Arc<Uplink>,
}

impl UplinkRows {
    fn decode(
        &self,
        name: &Name,
        hidden: UplinkRecord,
        visible: fn(Option<Epoch>) -> UplinkRecord,
    ) -> Option<ListedRecord> {
        let row = find(&self.cx, name)?;
        Some(ListedRecord {
            record: if row.hidden {
                hidden
            } else {
                visible(epoch_of(&row))
            },
            owner: (row.node, row.incarnation),
            is_own: is_own(&self.cx, &row),
            is_reachable: self.cx.cluster.is_connected(&row),
        })
    }

    fn at_server(&self) -> Vec<Arc<Uplink>> {
        self.cx.table.at_server(&self.uplink.server)
    }
}

impl UplinkView for UplinkRows {
    fn incarnation(&self) -> Option<Incarnation> {
        self.cx.incarnation()
    }

    fn has_quorum(&self) -> bool {
        !*self.cx.registry.quorum_lost().borrow()
    }

    fn is_open_at_other_address(&self) -> bool {
        let is_open = |other: &Arc<Uplink>| {
            let row = find(&self.cx, &other.name).filter(|_| !other.is_configured);
            row.is_some_and(|row| !row.hidden && self.cx.cluster.is_connected(&row))
        };
        let group = self.cx.table.group_of(&self.uplink.domain);
        group.is_some_and(|group| group.all.iter().any(is_open))
    }

    fn is_joined(&self, (node, incarnation): RecordOwner) -> bool {
        let node = self.cx.registry.routes().node(node);
        node.is_some_and(|it| it.incarnation == incarnation)
    }

    fn serves_without_lease(&self) -> bool {
        self.cx
            .cluster
            .locals
            .serves_without_lease(self.uplink.domain.as_str())
    }

    fn supports_handover(&self) -> bool {
        supports_handover(&self.cx)
    }

    fn is_last_node(&self) -> bool {
        self.cx.cluster.topology.is_last_node()
    }

    fn holder(&self) -> Option<ListedRecord> {
        self.decode(&self.uplink.name, UplinkRecord::Turn, UplinkRecord::Open)
    }

    fn offer(&self) -> Option<ListedRecord> {
        self.decode(
            &self.uplink.offer_name(),
            UplinkRecord::Reconnecting,
            UplinkRecord::Offer,
        )
    }

    fn successor(&self) -> Option<ListedRecord> {
        self.decode(&self.uplink.successor_name(), UplinkRecord::Elected, |_| {
            UplinkRecord::Ready
        })
    }

    fn unreachable(&self) -> Option<ListedRecord> {
        let name = self.uplink.unreachable_name();
        self.decode(&name, UplinkRecord::Unreachable, |_| {
            UplinkRecord::Unreachable
        })
    }

    fn has_privileges(&self) -> bool {
        let is_privileged = |it: &Arc<Uplink>| find(&self.cx, &it.privileged_name()).is_some();
        self.at_server().iter().any(is_privileged)
    }

    fn has_announcements(&self) -> bool {
        !self
            .cx
            .table
            .announcements(self.uplink.domain.as_str())
            .is_empty()
    }

    fn siblings(&self) -> usize {
        self.at_server().len().saturating_sub(1)
    }

    fn forwards_probes(&self) -> bool {
        self.cx.registry.supports(ClusterVersion::V4)
    }
}

/// Whether all members act on offers and notice when their uplink is taken over.
pub(super) fn supports_handover(cx: &UplinkContext) -> bool {
    cx.registry.supports(ClusterVersion::V3)
}

pub(super) fn find(cx: &UplinkContext, name: &Name) -> Option<Registration> {
    let rows = cx.registry.routes().lookup(name.domain.as_str())?;
    rows.first().cloned()
}

fn is_own(cx: &UplinkContext, row: &Registration) -> bool {
    row.node == cx.registry.node_id()
}

/// Repeats `is_reached` whenever the table or a link changes, until it is true.
pub(super) async fn wait_until(cx: &UplinkContext, is_reached: impl Fn() -> bool) {
    let cluster = &cx.cluster;
    loop {
        let seen = cluster.generation();
        if is_reached() {
            return;
        }
        cluster.changed(seen).await;
    }
}
