//! Makes the log and the snapshot fit together after a crash between their two writes.

use super::log_db::LogDb;
use super::log_error::LogDbError;
use super::snapshot::{SnapshotError, SnapshotFile};
use crate::NodeId;

#[derive(Debug, thiserror::Error)]
pub(super) enum RepairError {
    #[error(transparent)]
    Log(#[from] LogDbError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}

/// Completes or undoes the install of a received snapshot. Leaves any other mismatch as it is.
pub(super) fn repair(
    log: &mut LogDb,
    snapshot: &SnapshotFile,
    cluster: u64,
    node: NodeId,
) -> Result<(), RepairError> {
    let stored = match snapshot.load()? {
        Some((content, _)) if content.cluster != cluster => return Ok(()),
        Some((content, _)) => content.last_log_id,
        None => None,
    };
    if stored >= log.purged() {
        // The snapshot was stored, and the entries that it replaces are still there.
        if let Some(stored) =
            stored.filter(|it| log.last().is_none_or(|last| last.index < it.index))
        {
            log.purge(stored)?;
        }
        return Ok(());
    }
    // Releases up to 0.4.0 could purge the log first.
    let received = snapshot.temporary().load().ok().flatten();
    if received.is_some_and(|(it, _)| it.cluster == cluster && it.last_log_id >= log.purged()) {
        snapshot.commit_temporary().map_err(SnapshotError::from)?;
        return Ok(());
    }
    // An install leaves no entries, and only another node can send the snapshot again.
    let leader = log
        .read_vote()?
        .and_then(|vote| vote.leader_id().voted_for());
    if log.last() == log.purged() && leader.is_some_and(|leader| leader != node.0) {
        log.rewind(stored)?;
    }
    Ok(())
}
