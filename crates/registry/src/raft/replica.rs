//! This node's copy of the table, and the subscriptions to its changes.

use std::collections::VecDeque;
use std::sync::Arc;

use openraft::{EntryPayload, LogId, StoredMembership};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{broadcast, watch};

use super::observers::{Observers, TableObserver, TableUpdate};
use super::type_config::{LogEntry, RaftMember};
use crate::table::{CommandBatch, Delta, RegistryTable, Routes, ServedHosts, TableCommand};
use crate::{ClusterVersion, NodeId};

/// Number of deltas kept for watchers that resume from a revision. Also the maximum lag of a
/// watcher.
pub(crate) const MAX_HISTORY_DELTAS: usize = 8192;
/// Maximum number of changes in the kept deltas, each of which may have hundreds. The latest delta
/// is always kept.
pub(crate) const MAX_HISTORY_CHANGES: usize = 8 * MAX_HISTORY_DELTAS;

/// This node's copy of the table, with its subscribers.
///
/// The state machine writes it; the API, the leases and the routing index read it. A delta becomes
/// visible to all of them under one lock, so a snapshot and the deltas after it are consistent.
#[derive(Debug)]
pub(crate) struct Replica {
    /// Held from before a change until they have seen it. They can read `inner` meanwhile.
    observers: Mutex<Observers>,
    inner: RwLock<Inner>,
    routes: Arc<Routes>,
    applied: watch::Sender<u64>,
    deltas: broadcast::Sender<Arc<Delta>>,
    /// Log index of the latest membership change.
    membership_changes: watch::Sender<u64>,
    /// Signalled when the members or their declarations may have changed.
    declaration_changes: watch::Sender<()>,
    /// This node's `general.hosts`; see [`RegistryTable::assume_hosts`].
    hosts: ServedHosts,
}

/// The table at one log index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ReplicaState {
    pub(crate) table: RegistryTable,
    pub(crate) applied: Option<LogId<u64>>,
    pub(crate) membership: StoredMembership<u64, RaftMember>,
}

#[derive(Debug, Default)]
struct Inner {
    state: ReplicaState,
    history: DeltaHistory,
    /// Revision of the last installed snapshot.
    installed: u64,
}

/// The latest deltas, without gaps.
#[derive(Debug, Default)]
struct DeltaHistory {
    deltas: VecDeque<Arc<Delta>>,
    /// Total number of changes in `deltas`.
    changes: usize,
    /// Revision after which the history is complete.
    complete_after: u64,
}

/// The requested revision is older than the history, or has not been applied yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutOfRange {
    TooOld,
    Future,
}

impl Replica {
    pub(crate) fn new() -> Self {
        Self::with_hosts(ServedHosts::default())
    }

    pub(crate) fn with_hosts(hosts: ServedHosts) -> Self {
        Self {
            hosts,
            observers: Mutex::default(),
            inner: RwLock::default(),
            routes: Arc::default(),
            applied: watch::Sender::new(0),
            deltas: broadcast::Sender::new(MAX_HISTORY_DELTAS),
            membership_changes: watch::Sender::new(0),
            declaration_changes: watch::Sender::default(),
        }
    }

    pub(crate) fn cluster_version(&self) -> ClusterVersion {
        let lowest = self.read(|state| {
            // The table has no record of a removed member.
            let members = state.membership.nodes();
            members
                .filter_map(|(id, _)| Some(state.table.node(NodeId(*id))?.version))
                .min()
        });
        // A member that is recorded with less can only return upgraded.
        lowest.map_or(ClusterVersion::V4, |it| it.max(ClusterVersion::V4))
    }

    pub(crate) fn routes(&self) -> &Arc<Routes> {
        &self.routes
    }

    /// Subscribes to the applied log index.
    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Subscribes to membership changes.
    pub(crate) fn membership_changes(&self) -> watch::Receiver<u64> {
        self.membership_changes.subscribe()
    }

    /// Subscribes to changes of the members and of what they declare.
    pub(crate) fn declaration_changes(&self) -> watch::Receiver<()> {
        self.declaration_changes.subscribe()
    }

    /// Reads the table. `read` must be short, because it blocks the state machine.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&ReplicaState) -> T) -> T {
        // Overtakes a writer that is waiting for a snapshot to be encoded, because leases and
        // heartbeats read too.
        read(&self.inner.read_recursive().state)
    }

    /// The name of node `id`, if known.
    pub(crate) fn name_of(&self, id: NodeId) -> Option<String> {
        self.read(|state| {
            let row = state.table.node(id).map(|row| row.name.to_string());
            let membership = state.membership.membership();
            row.or_else(|| Some(membership.get_node(&id.0)?.name.clone()))
        })
    }

    /// Passes each future delta to `observer`. That of a snapshot has all entries that it replaces.
    pub(crate) fn observe_deltas(
        &self,
        mut observer: impl FnMut(&Arc<Delta>) + Send + 'static,
    ) -> TableObserver {
        self.observers.lock().add(move |delta, _| observer(delta))
    }

    /// See [`crate::Registry::observe_table`].
    pub(crate) fn observe_table(
        self: &Arc<Self>,
        mut observer: impl FnMut(TableUpdate) + Send + 'static,
    ) -> TableObserver {
        let (replica, mut observers) = (Arc::clone(self), self.observers.lock());
        let whole = move || {
            replica.read(|it| RegistryTable::default().difference(&it.table, it.revision()))
        };
        observer(TableUpdate::Whole(whole()));
        observers.add(move |delta, has_gap| match has_gap {
            true => observer(TableUpdate::Whole(whole())),
            false => observer(TableUpdate::Entry(Arc::clone(delta))),
        })
    }

    /// Subscribes to future deltas for a watcher that has seen `revision`. Also returns the current
    /// revision; the deltas in between are in the [history](Self::history).
    pub(crate) fn subscribe_after(
        &self,
        revision: u64,
    ) -> Result<(u64, broadcast::Receiver<Arc<Delta>>), OutOfRange> {
        let inner = self.inner.read();
        if revision > inner.state.revision() {
            return Err(OutOfRange::Future);
        }
        inner.history.after(revision, 0).ok_or(OutOfRange::TooOld)?;
        Ok((inner.state.revision(), self.deltas.subscribe()))
    }

    /// Up to `limit` deltas after `revision`. `None` if the history does not reach back that far.
    pub(crate) fn history(&self, revision: u64, limit: usize) -> Option<Vec<Arc<Delta>>> {
        self.inner.read().history.after(revision, limit)
    }

    /// Whether a snapshot replaced entries after `revision`. Rows that were both added and removed
    /// in those entries appear in no delta.
    pub(crate) fn has_gap_after(&self, revision: u64) -> bool {
        self.inner.read_recursive().installed > revision
    }

    /// Applies one log entry.
    pub(crate) fn apply_entry(&self, LogEntry { log_id, payload }: LogEntry) {
        match payload {
            EntryPayload::Blank => self.apply(log_id, None, None),
            EntryPayload::Normal(batch) => self.apply(log_id, None, Some(&batch)),
            EntryPayload::Membership(membership) => self.apply(log_id, Some(membership), None),
        }
    }

    /// Applies the parts of one log entry. `batch` is `None` for entries without commands.
    pub(crate) fn apply(
        &self,
        log_id: LogId<u64>,
        membership: Option<openraft::Membership<u64, RaftMember>>,
        batch: Option<&CommandBatch>,
    ) {
        let (observers, mut inner) = (self.observers.lock(), self.inner.write());
        let Inner { state, history, .. } = &mut *inner;
        if membership.is_some() || batch.is_some_and(removes_node) {
            // Woken readers block on the lock until the entry is applied.
            self.membership_changes.send_replace(log_id.index);
            self.declaration_changes.send_replace(());
        }
        let mut delta = Delta::new(log_id.index);
        for command in batch.map_or(&[][..], |batch| &*batch.0) {
            state.table.apply(log_id.index, command, &mut delta);
            if matches!(command, TableCommand::NodeJoined { .. }) {
                state.table.assume_hosts(&self.hosts);
            }
            if command.affects_declarations() {
                self.declaration_changes.send_replace(());
            }
            if matches!(command, TableCommand::Expected(_)) {
                // Readers of the away domains block on the lock until the entry is applied.
                self.routes.invalidate();
            }
        }
        if let Some(membership) = membership {
            state.membership = StoredMembership::new(Some(log_id), membership);
        }
        state.applied = Some(log_id);
        if delta.changes.is_empty() {
            return;
        }
        self.routes.apply(&state.table, &delta);
        delta.changes.shrink_to_fit();
        let delta = Arc::new(delta);
        history.push(Arc::clone(&delta));
        // Fails only if there are no subscribers.
        let _ = self.deltas.send(Arc::clone(&delta));
        drop(inner);
        observers.call(&delta, false);
    }

    /// Replaces the table with that of a snapshot.
    pub(crate) fn install(
        &self,
        mut table: RegistryTable,
        applied: Option<LogId<u64>>,
        membership: StoredMembership<u64, RaftMember>,
    ) {
        let (observers, mut inner) = (self.observers.lock(), self.inner.write());
        table.assume_hosts(&self.hosts);
        let revision = applied.map_or(0, |log_id| log_id.index);
        let delta = Arc::new(inner.state.table.difference(&table, revision));
        if inner.state.table.away != table.away {
            self.routes.invalidate();
        }
        inner.state = ReplicaState {
            table,
            applied,
            membership,
        };
        // The skipped entries are unknown, and their combined delta has a single revision.
        inner.history = DeltaHistory {
            complete_after: revision,
            ..DeltaHistory::default()
        };
        inner.installed = revision;
        self.membership_changes.send_replace(revision);
        self.declaration_changes.send_replace(());
        self.routes.apply(&inner.state.table, &delta);
        if !delta.changes.is_empty() {
            let _ = self.deltas.send(Arc::clone(&delta));
        }
        drop(inner);
        observers.call(&delta, true);
    }

    /// Wakes the tasks that wait for a log index to be applied.
    pub(crate) fn announce_applied(&self) {
        let revision = self.read(ReplicaState::revision);
        self.applied.send_if_modified(|applied| {
            let advanced = revision > *applied;
            *applied = (*applied).max(revision);
            advanced
        });
    }
}

fn removes_node(batch: &CommandBatch) -> bool {
    let mut commands = batch.0.iter();
    commands.any(|command| matches!(command, TableCommand::NodeRemoved { .. }))
}

impl ReplicaState {
    /// The applied log index, or 0.
    pub(crate) fn revision(&self) -> u64 {
        self.applied.map_or(0, |log_id| log_id.index)
    }
}

impl DeltaHistory {
    fn push(&mut self, delta: Arc<Delta>) {
        self.changes += delta.changes.len();
        self.deltas.push_back(delta);
        while self.deltas.len() > 1
            && (self.deltas.len() > MAX_HISTORY_DELTAS || self.changes > MAX_HISTORY_CHANGES)
            && let Some(oldest) = self.deltas.pop_front()
        {
            self.complete_after = oldest.revision;
            self.changes -= oldest.changes.len();
        }
    }

    fn after(&self, revision: u64, limit: usize) -> Option<Vec<Arc<Delta>>> {
        if revision < self.complete_after {
            return None;
        }
        let from = self
            .deltas
            .partition_point(|delta| delta.revision <= revision);
        Some(self.deltas.range(from..).take(limit).cloned().collect())
    }
}
