//! Implements openraft's state machine and snapshot builder.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::storage::RaftStateMachine;
use openraft::{AnyError, OptionalSend, RaftSnapshotBuilder, RaftTypeConfig, StorageIOError};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::environment::{RegistryEnvironment, run_blocking};
use super::snapshot;
use super::snapshot::{SnapshotContent, SnapshotError, SnapshotFile};
use crate::raft::replica::Replica;
use crate::raft::type_config::{
    LogEntry, LogId, RaftSnapshot, SnapshotMeta, StorageError, StoredMembership, TypeConfig,
};

/// How long a snapshot is postponed while the table is ahead of the log.
const SNAPSHOT_DELAY: Duration = Duration::from_millis(100);

/// openraft's state machine: applies the log to the [`Replica`] and stores snapshots of it.
///
/// The table lives in memory. A restart rebuilds it from the latest snapshot and the log after it.
#[derive(Debug, Clone)]
pub(crate) struct StateMachine {
    replica: Arc<Replica>,
    /// The last entry that openraft has passed on. The replica can be [ahead](Self::apply_ahead) of
    /// it. The lock orders all changes to the replica.
    logged: Arc<Mutex<Option<LogId>>>,
    file: SnapshotFile,
    /// The stored snapshot.
    current: Arc<Mutex<Option<(SnapshotMeta, Bytes)>>>,
    /// 0 until the node belongs to a cluster.
    cluster: Arc<AtomicU64>,
    environment: Arc<dyn RegistryEnvironment>,
}

impl StateMachine {
    /// Loads the stored snapshot, if any, into `replica`.
    pub(crate) fn open(
        replica: Arc<Replica>,
        file: SnapshotFile,
        cluster: Arc<AtomicU64>,
        environment: Arc<dyn RegistryEnvironment>,
    ) -> Result<Self, SnapshotError> {
        let machine = Self {
            replica,
            logged: Arc::default(),
            file,
            current: Arc::default(),
            cluster,
            environment,
        };
        if let Some((content, bytes)) = machine.file.load()? {
            machine.accept(content, bytes)?;
        }
        Ok(machine)
    }

    #[cfg(test)]
    pub(super) fn state(&self) -> crate::raft::replica::ReplicaState {
        self.replica.read(Clone::clone)
    }

    fn accept(&self, content: SnapshotContent, bytes: Bytes) -> Result<(), SnapshotError> {
        if content.cluster != self.cluster.load(Ordering::Acquire) {
            return Err(SnapshotError::ForeignCluster);
        }
        self.set_current(content.meta(), bytes);
        let mut logged = self.logged.lock();
        let applied = self.applied();
        if applied == *logged || applied < content.last_log_id {
            self.replica
                .install(content.table, content.last_log_id, content.membership);
        }
        *logged = content.last_log_id;
        self.replica.announce_applied();
        Ok(())
    }

    /// Applies committed `entries` that this node's log may lack. They are skipped when openraft
    /// passes them on.
    pub(crate) fn apply_ahead(&self, entries: Vec<LogEntry>) {
        let _ordered = self.logged.lock();
        for entry in entries {
            if Some(entry.log_id.index) == self.applied().map(|applied| applied.index + 1) {
                self.replica.apply_entry(entry);
            }
        }
        self.replica.announce_applied();
    }

    fn applied(&self) -> Option<LogId> {
        self.replica.read(|state| state.applied)
    }

    /// Writes a snapshot of the table. `None` while the table is ahead of the log, because openraft
    /// would take the snapshot for proof that it has those entries.
    fn save_snapshot(&self) -> io::Result<Option<(SnapshotMeta, Bytes)>> {
        let (cluster, start) = (self.cluster.load(Ordering::Acquire), Instant::now());
        // Blocks the state machine while it encodes, but cloning the table would take longer.
        let logged = self.logged.lock();
        if *logged != self.applied() {
            return Ok(None);
        }
        let (meta, bytes) = self.replica.read(|state| snapshot::encode(cluster, state));
        drop(logged);
        let blocked = start.elapsed();
        self.environment.check_disk()?;
        self.file.store(meta.last_log_id, &bytes)?;
        let revision = meta.last_log_id.map_or(0, |log_id| log_id.index);
        let (size, took) = (bytes.len(), start.elapsed());
        tracing::info!(
            event = "snapshot_saved",
            revision,
            size,
            held_up = ?blocked,
            ?took,
            "Saved a snapshot of the component table"
        );
        Ok(Some((meta, bytes)))
    }

    fn set_current(&self, meta: SnapshotMeta, bytes: Bytes) {
        let mut current = self.current.lock();
        let newer = current
            .as_ref()
            .is_some_and(|(stored, _)| stored.last_log_id > meta.last_log_id);
        if !newer {
            *current = Some((meta, bytes));
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), StorageError> {
        Ok(self
            .replica
            .read(|state| (state.applied, state.membership.clone())))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<()>, StorageError>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut responses = Vec::new();
        let mut logged = self.logged.lock();
        for entry in entries {
            let applied = self.applied();
            let is_ahead = logged.replace(entry.log_id) != applied;
            if !is_ahead || applied < *logged {
                self.replica.apply_entry(entry);
            }
            responses.push(());
        }
        self.replica.announce_applied();
        Ok(responses)
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(
        &mut self,
    ) -> Result<Box<<TypeConfig as RaftTypeConfig>::SnapshotData>, StorageError> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: Box<Bytes>,
    ) -> Result<(), StorageError> {
        let failed = |error: AnyError| {
            self.file.fail(error.to_string());
            StorageIOError::write_snapshot(Some(meta.signature()), error)
        };
        let (file, bytes) = (self.file.clone(), *snapshot);
        self.environment.disk_ready().await;
        let environment = Arc::clone(&self.environment);
        let stored = run_blocking(&*self.environment, move || {
            let content = SnapshotContent::decode(&bytes)?;
            environment.check_disk()?;
            file.store(content.last_log_id, &bytes)?;
            Ok::<_, SnapshotError>((content, bytes))
        });
        let (content, bytes) = match stored.await {
            Ok(stored) => stored.map_err(|error| failed(AnyError::new(&error)))?,
            Err(error) => return Err(failed(AnyError::new(&error)).into()),
        };
        self.accept(content, bytes)
            .map_err(|error| failed(AnyError::new(&error)).into())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, StorageError> {
        let current = self.current.lock().clone();
        Ok(current.map(|(meta, bytes)| RaftSnapshot {
            meta,
            snapshot: Box::new(bytes),
        }))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    async fn build_snapshot(&mut self) -> Result<RaftSnapshot, StorageError> {
        let failed = |error: AnyError| StorageIOError::write_snapshot(None, error);
        let (meta, bytes) = loop {
            let machine = self.clone();
            self.environment.disk_ready().await;
            let saved = run_blocking(&*self.environment, move || machine.save_snapshot()).await;
            let saved = saved.map_err(|error| failed(AnyError::new(&error)))?;
            match saved.map_err(|error| failed(AnyError::new(&error)))? {
                Some(saved) => break saved,
                None => sleep(SNAPSHOT_DELAY).await,
            }
        };
        self.set_current(meta.clone(), bytes.clone());
        Ok(RaftSnapshot {
            meta,
            snapshot: Box::new(bytes),
        })
    }
}
