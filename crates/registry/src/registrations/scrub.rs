//! Removes from the disk the fingerprints without a key that releases up to 0.4.0 write (contract L4).

use std::sync::Arc;

use openraft::AnyError;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::cluster::Core;

/// Whether the table has fingerprints without a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum UnkeyedMarks {
    Present,
    /// This node is not current, or a node is still replacing its marks.
    #[default]
    Unknown,
    Absent,
}

/// Rewrites the snapshot and the log each time that the last one has left the table.
pub(super) async fn scrub(core: &Core, marks: watch::Receiver<UnkeyedMarks>) {
    if let Err(error) = follow(core, marks).await {
        core.fail(core.storage_failure(error));
    }
}

/// Returns if Raft or the registry has stopped.
async fn follow(core: &Core, mut marks: watch::Receiver<UnkeyedMarks>) -> Result<(), AnyError> {
    loop {
        if core.store.read(|db| db.is_scrubbed()).await? {
            if marks
                .wait_for(|it| *it == UnkeyedMarks::Present)
                .await
                .is_err()
            {
                return Ok(());
            }
            core.store.call(|db| db.mark_unscrubbed()).await?;
        }
        let is_absent = marks
            .wait_for(|it| *it == UnkeyedMarks::Absent)
            .await
            .is_ok();
        if !is_absent || purge_applied(core).await.is_none() {
            return Ok(());
        }
        let (dir, environment) = (core.config.data_dir.clone(), Arc::clone(&core.environment));
        core.store.scrub(&dir, environment).await?;
    }
}

/// Replaces the entries that have been applied by a snapshot. `None` if Raft has stopped.
async fn purge_applied(core: &Core) -> Option<()> {
    let applied = core.replica.read(|state| state.applied)?;
    let mut metrics = core.raft.metrics();
    // Raft ignores a request for a snapshot while it builds one.
    while metrics.borrow().purged < Some(applied) {
        let has_snapshot = metrics.borrow().snapshot >= Some(applied);
        match has_snapshot {
            true => core.raft.trigger().purge_log(applied.index).await.ok()?,
            false => core.raft.trigger().snapshot().await.ok()?,
        }
        let done = metrics
            .wait_for(|it| Some(applied) <= if has_snapshot { it.purged } else { it.snapshot });
        if timeout(core.config.timings.propose, done)
            .await
            .is_ok_and(|done| done.is_err())
        {
            return None;
        }
    }
    Some(())
}
