use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock};

use super::convert;
use crate::pb::registry as pb;
use crate::raft::{Replica, State};
use crate::table::FullRow;

/// Copies of the table that there may be at once, however many watchers read them.
pub(super) const MOST: usize = 4;

/// The copies of the table that watchers are being shown (contract G3).
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// The latest last.
    shown: Mutex<Vec<Weak<Snapshot>>>,
}

/// The table at one revision.
#[derive(Debug)]
pub(super) struct Snapshot {
    pub(super) revision: u64,
    /// Rows in all.
    pub(super) length: usize,
    /// None once the history no longer reaches back to it: who still reads it then could not go on
    /// behind it.
    rows: RwLock<Option<Vec<FullRow>>>,
}

impl Snapshots {
    /// The table as it is; or, where that would be one copy too many, as it was when the last copy was
    /// made, from where the history goes on.
    pub(super) fn take(&self, replica: &Replica) -> Arc<Snapshot> {
        let mut shown = self.shown.lock();
        let mut alive = Vec::with_capacity(MOST);
        for snapshot in shown.iter().filter_map(Weak::upgrade) {
            match replica.history(snapshot.revision, 0) {
                Some(_) => alive.push(snapshot),
                None => *snapshot.rows.write() = None,
            }
        }
        let is_latest = |last: &&Arc<Snapshot>| last.revision == replica.read(State::revision);
        if let Some(last) = alive
            .last()
            .filter(|last| alive.len() == MOST || is_latest(last))
        {
            return Arc::clone(last);
        }
        let taken = Arc::new(replica.read(Snapshot::new));
        alive.push(Arc::clone(&taken));
        *shown = alive.iter().map(Arc::downgrade).collect();
        taken
    }
}

#[cfg(test)]
impl Snapshots {
    /// Copies that somebody reads.
    pub(super) fn alive(&self) -> usize {
        let shown = self.shown.lock();
        shown.iter().filter_map(Weak::upgrade).count()
    }
}

impl Snapshot {
    fn new(state: &State) -> Self {
        let table = &state.table;
        let rows = table
            .components()
            .flat_map(|(name, rows)| rows.iter().map(move |row| (name, row)));
        let rows: Vec<_> = rows.map(|(name, row)| table.full_row(name, row)).collect();
        Self {
            revision: state.revision(),
            length: rows.len(),
            rows: RwLock::new(Some(rows)),
        }
    }

    /// At most `most` rows from the one with the number `start` on. `None` when it has been given up.
    pub(super) fn rows(&self, start: usize, most: usize) -> Option<Vec<pb::Change>> {
        let rows = self.rows.read();
        let rows = rows.as_ref()?.iter().skip(start).take(most);
        Some(rows.map(convert::component).map(convert::added).collect())
    }
}
