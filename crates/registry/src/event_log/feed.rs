//! The changes of the table, from which the node derives the events of its components.

use std::sync::Arc;

use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;

use crate::raft::{Replica, ReplicaState};
use crate::table::{Delta, RegistryTable};

/// A subscription to the table.
#[derive(Debug)]
pub struct TableFeed {
    replica: Arc<Replica>,
    deltas: Receiver<Arc<Delta>>,
    /// The table at the start, until it is taken.
    whole: Option<Delta>,
    /// Its revision.
    start: u64,
}

/// One item of a [`TableFeed`].
#[derive(Debug)]
pub enum TableUpdate {
    /// The difference from an empty table: the first item, and the next after missed entries.
    Whole(Delta),
    /// The effects of one log entry.
    Entry(Arc<Delta>),
}

impl TableFeed {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        let read = |state: &ReplicaState| {
            RegistryTable::default().difference(&state.table, state.revision())
        };
        let (whole, deltas) = replica.read_and_subscribe(read);
        Self {
            replica,
            deltas,
            start: whole.revision,
            whole: Some(whole),
        }
    }

    /// `None` when the table is closed. Cancel safe.
    pub async fn next(&mut self) -> Option<TableUpdate> {
        if self.whole.is_none() {
            match self.deltas.recv().await {
                Ok(delta) if !self.replica.has_gap_after(self.start) => {
                    return Some(TableUpdate::Entry(delta));
                }
                Ok(_) | Err(RecvError::Lagged(_)) => *self = Self::new(Arc::clone(&self.replica)),
                Err(RecvError::Closed) => return None,
            }
        }
        self.whole.take().map(TableUpdate::Whole)
    }
}
