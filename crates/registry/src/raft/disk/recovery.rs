//! Turns a stopped node's data directory into that of a new single-node cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use openraft::CommittedLeaderId;

use super::data_dir::{
    DataDir, IDENTITY, LOG, OpenError, SNAPSHOT, activate_first_snapshot, corrupted,
    first_snapshot, io_error, log_error, snapshot_error,
};
use super::environment::{OsEnvironment, RegistryEnvironment};
use super::log_error::LogDbError;
use super::snapshot::SnapshotFile;
use super::{private_file, snapshot};
use crate::NodeId;
use crate::raft::replica::{Replica, ReplicaState};
use crate::raft::type_config::{LogId, RaftMember, RaftMembership, StoredMembership};
use crate::table::{Delta, RegistryTable, TableCommand};

/// The data directory of a stopped node, from which a new cluster can be started.
#[derive(Debug)]
pub(crate) struct RecoveryDir {
    path: PathBuf,
    dir: DataDir,
    pub(crate) cluster: u64,
    /// The table after the whole log. Entries that this node has not seen committed may have been
    /// committed nevertheless.
    pub(crate) state: ReplicaState,
}

/// How far the new cluster's revisions jump ahead. The lost nodes may have been ahead of this one,
/// and a watcher that resumes from one of their revisions must be told to start over.
const REVISION_GAP: u64 = 1_000_000;

impl RecoveryDir {
    /// Locks and reads the directory. `None` if the node has never been a member of a cluster.
    pub(crate) fn open(path: &Path, cluster: &str, node: &str) -> Result<Option<Self>, OpenError> {
        let has_log = path.join(LOG).try_exists();
        if !has_log.map_err(|error| io_error(path, error))? {
            return Ok(None);
        }
        let dir = DataDir::open(path, cluster, node, Arc::new(OsEnvironment))?;
        let state = replay(path, &dir)?;
        let cluster = dir.log.cluster().map_err(in_log(path))?;
        let cluster = cluster.filter(|_| state.applied.is_some());
        Ok(cluster.map(|cluster| Self {
            path: path.to_owned(),
            dir,
            cluster,
            state,
        }))
    }

    pub(crate) fn id(&self) -> NodeId {
        self.dir.node
    }

    /// The directory for the backup of the files from before the recovery.
    pub(crate) fn backup_dir(&self) -> PathBuf {
        let name = format!("before-recovery-{:016x}", self.cluster);
        self.path.join(name)
    }

    /// Makes the node, as `member`, the sole member of a new cluster, and returns that cluster's
    /// id.
    ///
    /// One log transaction is the commit point: after a crash, the directory belongs to either the
    /// old cluster or the new one.
    pub(crate) fn begin_cluster(mut self, member: RaftMember) -> Result<u64, OpenError> {
        let (cluster, first) = self.prepare(member)?;
        let begun = self.dir.log.begin_cluster(cluster, first);
        begun.map_err(in_log(&self.path))?;
        activate_first_snapshot(&self.path, cluster)?;
        Ok(cluster)
    }

    /// Writes the backup and stages the first snapshot. Neither takes effect yet.
    fn prepare(&self, member: RaftMember) -> Result<(u64, LogId), OpenError> {
        let failed = |error| io_error(&self.path, error);
        self.back_up().map_err(failed)?;
        let cluster = OsEnvironment.random().map_err(failed)?.max(1);
        let id = self.id().0;
        let term = self.state.applied.map_or(0, |last| last.leader_id.term) + 1;
        let index = self.state.revision() + REVISION_GAP;
        let first = LogId::new(CommittedLeaderId::new(term, id), index);
        let alone = RaftMembership::new(vec![BTreeSet::from([id])], BTreeMap::from([(id, member)]));
        let state = ReplicaState {
            table: without_nodes(&self.state),
            applied: Some(first),
            membership: StoredMembership::new(Some(first), alone),
        };
        let (_, bytes) = snapshot::encode(cluster, &state);
        let file = SnapshotFile::new(first_snapshot(&self.path, cluster));
        file.store(Some(first), &bytes).map_err(failed)?;
        Ok((cluster, first))
    }

    fn back_up(&self) -> io::Result<()> {
        let copy = self.backup_dir();
        private_file::make_directory(&copy)?;
        let [journal, mark] = ["journal", "mark"].map(|it| Path::new(LOG).with_extension(it));
        for name in [
            IDENTITY.as_ref(),
            LOG.as_ref(),
            &*journal,
            &*mark,
            SNAPSHOT.as_ref(),
        ] {
            let (from, to) = (self.path.join(name), copy.join(name));
            if from.try_exists()? {
                fs::copy(from, &to)?;
                File::open(to)?.sync_all()?;
            }
        }
        File::open(copy)?.sync_all()
    }
}

fn in_log(path: &Path) -> impl Fn(LogDbError) -> OpenError {
    move |error| log_error(&path.join(LOG), error)
}

fn replay(path: &Path, dir: &DataDir) -> Result<ReplicaState, OpenError> {
    let replica = Replica::new();
    let stored = dir.snapshot.load();
    if let Some((stored, _)) = stored.map_err(|error| snapshot_error(path, error))? {
        replica.install(stored.table, stored.last_log_id, stored.membership);
    }
    let applied = replica.read(|state| state.applied);
    if dir.log.purged() > applied {
        let detail = "it is older than the log, or missing";
        return Err(corrupted(&path.join(SNAPSHOT), detail));
    }
    let next = applied.map_or(0, |applied| applied.index + 1);
    for entry in dir.log.entries(next..).map_err(in_log(path))? {
        replica.apply_entry(entry);
    }
    Ok(replica.read(ReplicaState::clone))
}

/// The table with all nodes dropped: their domains are away, and removed nodes stay banned.
fn without_nodes(state: &ReplicaState) -> RegistryTable {
    let mut old = state.table.clone();
    for (node, row) in state.table.nodes() {
        if let Some(incarnation) = row.incarnation {
            let ended = TableCommand::NodeExpired { node, incarnation };
            old.apply(0, &ended, &mut Delta::new(0));
        }
    }
    // A replaced node's former id must not ban its name, because that node has to join again.
    let is_in_use = |name: &str| old.nodes().any(|(_, row)| *row.name == *name);
    let removed = old.removed().filter(|(_, name)| !is_in_use(name));
    let mut table = RegistryTable::default();
    table.restore_removed(removed.map(|(id, name)| (id, name.clone())));
    table.away = old.away;
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry_test::{config, registration};
    use crate::{ClusterId, Registry};

    #[tokio::test]
    async fn a_recovery_that_is_cut_short_leaves_the_old_cluster_or_the_new_one() {
        for is_decided in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let mut config = config(&dir);
            config.timings.snapshot_entries = 2;
            let (registry, _services) = Registry::open(config.clone()).await.unwrap();
            registry.join().await.unwrap();
            let gateway = registration("a.example", 1);
            registry.register(gateway.clone()).await.unwrap();
            registry.shutdown().await;

            let recovery = RecoveryDir::open(&config.data_dir, &config.cluster, &config.node);
            let mut recovery = recovery.unwrap().unwrap();
            let member = RaftMember {
                name: config.node.clone(),
                address: config.advertise.clone(),
            };
            let (new, first) = recovery.prepare(member).unwrap();
            let mut expected = recovery.cluster;
            if is_decided {
                recovery.dir.log.begin_cluster(new, first).unwrap();
                expected = new;
            }
            drop(recovery);

            let (registry, _services) = Registry::open(config).await.unwrap();
            registry.join().await.unwrap();
            assert_eq!(registry.cluster_id(), Some(ClusterId(expected)));
            assert!(registry.absence(&gateway.name.domain).is_some());
            registry.register(gateway).await.unwrap();
            registry.shutdown().await;
        }
    }
}
