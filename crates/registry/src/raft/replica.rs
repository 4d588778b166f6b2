use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use openraft::{EntryPayload, LogId, StoredMembership};
use parking_lot::RwLock;
use tokio::sync::{broadcast, watch};

use super::type_config::{Entry, Member};
use crate::table::{Batch, Command, Delta, Routes, ServedHosts, Table};
use crate::{ClusterVersion, NodeId};

/// Deltas kept for watchers that come back with a revision, and how far a watcher may fall behind.
pub(crate) const HISTORY: usize = 8192;
/// Changes in the deltas kept: one delta may have hundreds. The last delta is kept in any case.
pub(crate) const HISTORY_CHANGES: usize = 8 * HISTORY;

/// This node's copy of the table, with everybody who follows it.
///
/// The state machine writes it; the API, the leases and the routing index read it. A delta becomes
/// visible to all of them under one lock, so that a snapshot and what follows it fit together.
#[derive(Debug)]
pub(crate) struct Replica {
    inner: RwLock<Inner>,
    routes: Arc<Routes>,
    applied: watch::Sender<u64>,
    deltas: broadcast::Sender<Arc<Delta>>,
    /// Log index at which somebody became a member last, or ceased to be one.
    membership_changes: watch::Sender<u64>,
    /// Derived from the state, for reading without the lock.
    cluster_version: AtomicU32,
    /// This node's `general.hosts`; see [`Table::assume_hosts`].
    hosts: ServedHosts,
}

/// The table at one log index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct State {
    pub(crate) table: Table,
    pub(crate) applied: Option<LogId<u64>>,
    pub(crate) membership: StoredMembership<u64, Member>,
}

#[derive(Debug, Default)]
struct Inner {
    state: State,
    history: DeltaHistory,
    /// Revision of the last snapshot that has replaced the table.
    installed: u64,
}

/// The last deltas, without gaps.
#[derive(Debug, Default)]
struct DeltaHistory {
    deltas: VecDeque<Arc<Delta>>,
    /// Changes in all of them.
    changes: usize,
    /// Revision after which the history is complete.
    complete_after: u64,
}

/// The history does not reach back that far, or the table has not got there yet.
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
            cluster_version: AtomicU32::new(ClusterVersion::V1.0),
            inner: RwLock::default(),
            routes: Arc::default(),
            applied: watch::Sender::new(0),
            deltas: broadcast::Sender::new(HISTORY),
            membership_changes: watch::Sender::new(0),
        }
    }

    pub(crate) fn cluster_version(&self) -> ClusterVersion {
        ClusterVersion(self.cluster_version.load(Ordering::Acquire))
    }

    fn update_cluster_version(&self, state: &State) {
        // `None` sorts first: a member that never joined may have any version.
        let lowest = state.member_versions().map(|(_, version)| version).min();
        let version = lowest.flatten().unwrap_or(ClusterVersion::V1);
        self.cluster_version.store(version.0, Ordering::Release);
    }

    pub(crate) fn routes(&self) -> &Arc<Routes> {
        &self.routes
    }

    /// Log index that the table reflects.
    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Follows who is a member.
    pub(crate) fn membership_changes(&self) -> watch::Receiver<u64> {
        self.membership_changes.subscribe()
    }

    /// Reads the table. `read` must be short: it holds up the state machine.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        // Not behind an entry that waits for a snapshot to be read: leases and heartbeats read too.
        read(&self.inner.read_recursive().state)
    }

    /// What a node is called, once this one knows.
    pub(crate) fn name_of(&self, id: NodeId) -> Option<String> {
        self.read(|state| {
            let row = state.table.node(id).map(|row| row.name.to_string());
            let membership = state.membership.membership();
            row.or_else(|| Some(membership.get_node(&id.0)?.name.clone()))
        })
    }

    /// Reads the table and follows what happens to it from there.
    pub(crate) fn read_and_subscribe<T>(
        &self,
        read: impl FnOnce(&State) -> T,
    ) -> (T, broadcast::Receiver<Arc<Delta>>) {
        let inner = self.inner.read();
        (read(&inner.state), self.deltas.subscribe())
    }

    /// Follows what happens to the table from now on.
    pub(crate) fn deltas(&self) -> broadcast::Receiver<Arc<Delta>> {
        self.deltas.subscribe()
    }

    /// Follows what happens to the table from now on, for somebody who has seen `revision`. What he
    /// has missed since, up to the revision that comes back too, is in the [history](Self::history).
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

    /// The first deltas after `revision`, at most `limit`; `None` if that is no longer known.
    pub(crate) fn history(&self, revision: u64, limit: usize) -> Option<Vec<Arc<Delta>>> {
        self.inner.read().history.after(revision, limit)
    }

    /// Whether a snapshot has taken the place of entries after `revision`: what came and went in them is in no delta.
    pub(crate) fn has_gap_after(&self, revision: u64) -> bool {
        self.inner.read_recursive().installed > revision
    }

    /// Applies one log entry.
    pub(crate) fn apply_entry(&self, Entry { log_id, payload }: Entry) {
        match payload {
            EntryPayload::Blank => self.apply(log_id, None, None),
            EntryPayload::Normal(batch) => self.apply(log_id, None, Some(&batch)),
            EntryPayload::Membership(membership) => self.apply(log_id, Some(membership), None),
        }
    }

    /// Applies the parts of one log entry. `batch` is none for entries that do not concern the table.
    pub(crate) fn apply(
        &self,
        log_id: LogId<u64>,
        membership: Option<openraft::Membership<u64, Member>>,
        batch: Option<&Batch>,
    ) {
        let mut inner = self.inner.write();
        let Inner { state, history, .. } = &mut *inner;
        if membership.is_some() || batch.is_some_and(removes_node) {
            // Whoever wakes waits for the table.
            self.membership_changes.send_replace(log_id.index);
        }
        let mut delta = Delta::new(log_id.index);
        for command in batch.map_or(&[][..], |batch| &batch.0) {
            state.table.apply(log_id.index, command, &mut delta);
            if matches!(command, Command::NodeJoined { .. }) {
                state.table.assume_hosts(&self.hosts);
            }
        }
        if let Some(membership) = membership {
            state.membership = StoredMembership::new(Some(log_id), membership);
        }
        state.applied = Some(log_id);
        self.update_cluster_version(state);
        if delta.changes.is_empty() {
            return;
        }
        self.routes.apply(&state.table, &delta);
        delta.changes.shrink_to_fit();
        let delta = Arc::new(delta);
        history.push(Arc::clone(&delta));
        // Fails when nobody watches.
        let _ = self.deltas.send(delta);
    }

    /// Replaces the table by that of a snapshot.
    pub(crate) fn install(
        &self,
        mut table: Table,
        applied: Option<LogId<u64>>,
        membership: StoredMembership<u64, Member>,
    ) {
        let mut inner = self.inner.write();
        table.assume_hosts(&self.hosts);
        let revision = applied.map_or(0, |log_id| log_id.index);
        let delta = inner.state.table.difference(&table, revision);
        inner.state = State {
            table,
            applied,
            membership,
        };
        // What happened in between is unknown: the difference has one revision for all of it.
        inner.history = DeltaHistory {
            complete_after: revision,
            ..DeltaHistory::default()
        };
        inner.installed = revision;
        self.update_cluster_version(&inner.state);
        self.membership_changes.send_replace(revision);
        self.routes.apply(&inner.state.table, &delta);
        if !delta.changes.is_empty() {
            let _ = self.deltas.send(Arc::new(delta));
        }
    }

    /// Tells those who wait for a log index that it has been applied.
    pub(crate) fn announce_applied(&self) {
        let revision = self.read(State::revision);
        self.applied.send_if_modified(|applied| {
            let advanced = revision > *applied;
            *applied = (*applied).max(revision);
            advanced
        });
    }
}

fn removes_node(batch: &Batch) -> bool {
    let mut commands = batch.0.iter();
    commands.any(|command| matches!(command, Command::NodeRemoved { .. }))
}

impl State {
    /// The name and supported cluster version of each member; `None` if it has never joined.
    pub(crate) fn member_versions(&self) -> impl Iterator<Item = (&str, Option<ClusterVersion>)> {
        let members = self
            .membership
            .nodes()
            .filter(|(id, _)| !self.table.is_removed(NodeId(**id)));
        members.map(|(id, member)| {
            (
                &*member.name,
                self.table.node(NodeId(*id)).map(|row| row.version),
            )
        })
    }

    /// Log index that the table reflects; 0: none.
    pub(crate) fn revision(&self) -> u64 {
        self.applied.map_or(0, |log_id| log_id.index)
    }
}

impl DeltaHistory {
    fn push(&mut self, delta: Arc<Delta>) {
        self.changes += delta.changes.len();
        self.deltas.push_back(delta);
        while self.deltas.len() > 1
            && (self.deltas.len() > HISTORY || self.changes > HISTORY_CHANGES)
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
