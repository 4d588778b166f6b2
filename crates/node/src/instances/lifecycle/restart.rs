//! Lets commands outlast a restart of all nodes (contract C7).
//!
//! A node without a quorum can grant only what the table has already promised, and any node that
//! stops may take the quorum with it. It therefore announces its stop with a row, and waits until
//! each lease row has a longer hold. A crash announces nothing, so takeovers stay fast.
//!
//! Nodes that stop together also take turns, in the order of these rows (contract S12). Each then
//! finds a successor for its uplinks, and the last one bounces what waits before it closes them.

use switchyard_registry::{
    Claim, DomainKey, Name, NewRegistration, NodeId, NodeView, RecordKey, RecordRow,
};

use super::action::{Context, millis};
use crate::timers::LEASE_EXTENSION;

/// The row of a node that is about to stop. `None` if nobody would use it.
pub(crate) fn announcement(cx: Context<'_>, has_peers: bool) -> Option<NewRegistration> {
    let has_leases = cx.table.leases().next().is_some();
    (has_peers || has_leases)
        .then(|| RecordRow::stopping().registration(cx.locals.next_registration(), Claim::Shared))
}

/// Whether every node that announced its stop before `own` has left, or cannot.
pub(crate) fn has_turn(table: NodeView<'_>, own: NodeId) -> bool {
    let rows = table.rows(&RecordKey::Stopping.name()).into_iter();
    let first = rows
        .map(|row| row.registration)
        .min_by_key(|row| row.rank.order);
    !table.has_quorum || first.is_some_and(|row| row.node == own)
}

/// The nodes that have announced their stop.
pub(crate) fn stopping_nodes(table: NodeView<'_>) -> Vec<NodeId> {
    let rows = table.rows(&RecordKey::Stopping.name()).into_iter();
    rows.map(|row| row.registration.node).collect()
}

/// Whether each lease row has its [`LEASE_EXTENSION`] beyond the hold of its instance.
pub(crate) fn is_prepared(table: NodeView<'_>) -> bool {
    let longest_hold = |name: &Name| {
        let rows = table.rows(name).into_iter();
        rows.map(|row| row.registration.hold_ms).max().unwrap_or(0)
    };
    table.leases().all(|(lease, domain)| {
        let instances = longest_hold(&Name::of_domain(DomainKey::prepared(domain)));
        longest_hold(lease) >= instances.saturating_add(millis(LEASE_EXTENSION))
    })
}
