//! Keeps this node's version and secret in every member's table during a rolling upgrade.
//!
//! A released node drops the fields of `NodeJoined` that it does not know: as leader for the whole cluster, as follower
//! for its own log. Repeating the command restores them on upgraded nodes and has no effect on released ones.

use std::collections::BTreeSet;

use tokio::time::Instant;

use crate::cluster::Core;
use crate::raft::State;
use crate::table::{Batch, Command};
use crate::{ClusterVersion, NodeId};

/// The `NodeJoined` command of this node's incarnation number `boot`.
pub(super) fn announcement(core: &Core, boot: u64) -> Batch {
    Batch::from(Command::NodeJoined {
        node: core.id(),
        name: core.config.node.clone(),
        address: core.config.advertise.clone(),
        boot,
        hosts: core.config.hosts.clone(),
        secret: core.config.secret.clone(),
        version: ClusterVersion::CURRENT,
    })
}

/// Repeats the announcement when an older member is upgraded or removed, and once per leader while this node's own
/// record is incomplete. `own_boot` gives the incarnation number while this process is joined. Never returns.
pub(super) async fn repeat_during_upgrades(core: &Core, own_boot: impl Fn() -> Option<u64>) {
    let timings = core.config.timings;
    let mut older = BTreeSet::new();
    let mut announced = None;
    let mut is_due = false;
    loop {
        core.tasks.next_tick(timings.heartbeat).await;
        let before = std::mem::replace(&mut older, core.replica.read(older_nodes));
        is_due |= before.difference(&older).any(|id| *id != core.id());
        let Some(boot) = own_boot() else { continue };
        let occasion = Some((boot, core.raft.metrics().borrow().vote));
        is_due |= older.contains(&core.id()) && announced != occasion;
        if !is_due {
            continue;
        }
        let deadline = Instant::now() + timings.propose;
        match core.submit(&announcement(core, boot), deadline).await {
            Ok(_) => (is_due, announced) = (false, occasion),
            Err(error) => tracing::debug!(%error, "Failed to record this node's version"),
        }
    }
}

fn older_nodes(state: &State) -> BTreeSet<NodeId> {
    let older = state
        .table
        .nodes()
        .filter(|(_, row)| row.version < ClusterVersion::CURRENT);
    older.map(|(id, _)| id).collect()
}
