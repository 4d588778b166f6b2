//! Publishes and reads the records of an uplink in the registry. See docs/internals/uplinks.md.

use std::sync::Arc;

use switchyard_registry::{
    Claim, Incarnation, Name, RecordRow, Registration, RegistrationError, RegistrationId,
    UplinkTopic,
};
use tokio::time::Instant;

use super::context::UplinkContext;
use super::holder_watch::{Observer, Verdict};
use super::machine::{
    HolderFailure, ListedRecord, RecordOwner, RowError, UplinkRecord, UplinkView,
};
use super::table::Uplink;
use crate::instances::millis;

/// An exclusive registration of this node. Dropping it restores the node's earlier row of that
/// name, if any.
pub(super) struct OwnedRow {
    cx: UplinkContext,
    row: RecordRow,
    pub(super) id: RegistrationId,
}

impl OwnedRow {
    pub(super) fn new(cx: &UplinkContext, uplink: &Uplink, record: UplinkRecord) -> Self {
        Self {
            cx: cx.clone(),
            row: RecordRow::uplink(&uplink.name, record),
            id: cx.cluster.locals.next_registration(),
        }
    }

    /// See [`UplinkRecord::loss_age`].
    pub(super) fn with_loss_since(mut self, since: Option<Instant>) -> Self {
        if let Some(since) = since {
            self.row.set_loss_age(millis(since.elapsed()));
        }
        self
    }

    /// The future must not be polled after the row is dropped.
    pub(super) fn register(
        &self,
        claim: Claim,
    ) -> impl Future<Output = Result<(), RowError>> + use<> {
        let (cx, name, id) = (self.cx.clone(), self.row.name().clone(), self.id);
        let new = self.row.registration(id, claim);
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
        self.cx.registry.unregister(self.row.name(), self.id);
    }
}

/// The records of one uplink in this node's copy of the registry.
pub(super) struct UplinkRows {
    pub(super) cx: UplinkContext,
    pub(super) uplink: Arc<Uplink>,
}

impl UplinkRows {
    /// Watches the holder, if that is another node, until the result is dropped.
    pub(super) fn watch_holder(&self) -> Option<Arc<Verdict>> {
        let cx = &self.cx;
        let row = find(cx, &self.uplink.name).filter(|row| !is_own(cx, row))?;
        Some(cx.table.holders.watch(row, || Observer {
            registry: cx.registry.clone(),
            cluster: Arc::clone(&cx.cluster),
            meters: Arc::clone(&cx.meters),
        }))
    }

    fn listed(&self, name: &Name) -> Option<ListedRecord> {
        let row = find(&self.cx, name)?;
        Some(ListedRecord {
            record: UplinkRecord::decode(&row)?,
            owner: (row.node, row.incarnation),
            is_own: is_own(&self.cx, &row),
            is_reachable: self.cx.cluster.is_connected(&row),
        })
    }

    fn at_server(&self) -> Arc<[Arc<Uplink>]> {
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
            row.is_some_and(|row| UplinkRecord::is_open(&row) && self.cx.cluster.is_connected(&row))
        };
        let group = self.cx.table.group_of(&self.uplink.domain);
        group.is_some_and(|group| group.all.iter().any(is_open))
    }

    fn failure_of(&self, holder: RecordOwner) -> Option<HolderFailure> {
        self.cx.table.holders.verdict(holder)
    }

    fn is_joined(&self, (node, incarnation): RecordOwner) -> bool {
        let node = self.cx.registry.routes().node(node);
        node.is_some_and(|it| it.incarnation == incarnation)
    }

    fn serves_without_lease(&self) -> bool {
        let (cluster, domain) = (&self.cx.cluster, self.uplink.domain.as_str());
        cluster.locals.serves_without_lease(domain) || cluster.is_last_to_stop(&self.cx.registry)
    }

    fn is_last_node(&self) -> bool {
        self.cx.cluster.topology.is_last_node()
    }

    fn is_in_own_share(&self) -> bool {
        let (topology, holder) = (
            &self.cx.cluster.topology,
            self.holder().map(|it| it.owner.0),
        );
        let joined = self.cx.registry.routes().nodes().into_iter();
        let mut nodes = Vec::from_iter(joined.map(|(id, _)| id));
        nodes.retain(|id| Some(*id) != holder && topology.is_reachable(*id));
        nodes.sort_unstable();
        let position = self.cx.table.position(&self.uplink);
        let turn = position.and_then(|it| it.checked_rem(nodes.len()));
        turn.is_none_or(|turn| nodes[turn] == topology.own_node())
    }

    fn holder(&self) -> Option<ListedRecord> {
        self.listed(&self.uplink.name)
    }

    fn offer(&self) -> Option<ListedRecord> {
        self.listed(&self.uplink.row_name(UplinkTopic::Offer))
    }

    fn successor(&self) -> Option<ListedRecord> {
        self.listed(&self.uplink.row_name(UplinkTopic::Successor))
    }

    fn unreachable(&self) -> Option<ListedRecord> {
        self.listed(&self.uplink.row_name(UplinkTopic::Unreachable))
    }

    fn has_privileges(&self) -> bool {
        let is_privileged = |uplink: &Arc<Uplink>| {
            find(&self.cx, &uplink.row_name(UplinkTopic::Privileged)).is_some()
        };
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
