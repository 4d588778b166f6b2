//! Functions that see each change of the table as it is applied. Most changes concern none of them,
//! and then no task is woken.

use std::fmt;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::table::Delta;

/// Gets a delta, and whether log entries were skipped before it.
type Callback = Mutex<dyn FnMut(&Arc<Delta>, bool) + Send>;

/// The function is called for as long as this exists.
#[must_use]
pub struct TableObserver {
    _callback: Arc<Callback>,
}

/// What an observer of the table sees.
#[derive(Debug)]
pub enum TableUpdate {
    /// The difference from an empty table: the first item, and the next after a snapshot.
    Whole(Delta),
    /// The effects of one log entry.
    Entry(Arc<Delta>),
}

#[derive(Debug, Default)]
pub(super) struct Observers(Vec<Weak<Callback>>);

impl Observers {
    pub(super) fn add(
        &mut self,
        callback: impl FnMut(&Arc<Delta>, bool) + Send + 'static,
    ) -> TableObserver {
        let _callback: Arc<Callback> = Arc::new(Mutex::new(callback));
        self.0.retain(|it| it.strong_count() > 0);
        self.0.push(Arc::downgrade(&_callback));
        TableObserver { _callback }
    }

    pub(super) fn call(&self, delta: &Arc<Delta>, has_gap: bool) {
        for callback in self.0.iter().filter_map(Weak::upgrade) {
            callback.lock()(delta, has_gap);
        }
    }
}

impl fmt::Debug for TableObserver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TableObserver")
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use openraft::{CommittedLeaderId, LogId};

    use super::*;
    use crate::raft::{Replica, ReplicaState};
    use crate::table::{CommandBatch, TableCommand};
    use crate::{ClusterVersion, NodeId};

    fn join(replica: &Replica, index: u64) {
        let joined = TableCommand::NodeJoined {
            node: NodeId(index),
            name: format!("n{index}"),
            address: "127.0.0.1:1".to_owned(),
            boot: 1,
            hosts: Default::default(),
            secret: Default::default(),
            version: ClusterVersion::CURRENT,
        };
        let log_id = LogId::new(CommittedLeaderId::new(1, 1), index);
        replica.apply(log_id, None, Some(&CommandBatch::from(joined)));
    }

    #[test]
    fn an_observer_sees_the_table_and_each_later_change_until_it_is_dropped() {
        let (replica, ahead) = (Arc::new(Replica::new()), Replica::new());
        join(&replica, 1);
        let ((sender, seen), reader) = (mpsc::channel(), Arc::clone(&replica));
        let observer = replica.observe_table(move |update| {
            let (kind, changes) = match update {
                TableUpdate::Whole(delta) => ("whole", delta.changes.len()),
                TableUpdate::Entry(delta) => ("entry", delta.changes.len()),
            };
            let revision = reader.read(ReplicaState::revision);
            sender.send((kind, changes, revision)).unwrap();
        });
        join(&replica, 2);
        (1..=4).for_each(|index| join(&ahead, index));
        let snapshot = ahead.read(ReplicaState::clone);
        replica.install(snapshot.table, snapshot.applied, snapshot.membership);
        join(&replica, 5);
        drop(observer);
        join(&replica, 6);
        let expected = [
            ("whole", 1, 1),
            ("entry", 1, 2),
            ("whole", 4, 4),
            ("entry", 1, 5),
        ];
        assert_eq!(Vec::from_iter(seen.try_iter()), expected);
        assert_eq!(Arc::strong_count(&replica), 1);
    }
}
