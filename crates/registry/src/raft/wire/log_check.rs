//! Checks on `AppendEntries` that detect gaps, and data directories restored from an older copy.

use std::collections::BTreeMap;

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use parking_lot::Mutex;

use crate::raft::type_config::{LogId, TypeConfig, Vote};

/// Proof that a node has lost entries that it acknowledged, as happens when its data directory is
/// replaced by an older copy.
///
/// Raft does not tolerate this: openraft panics, or confuses two entries. The node that detects it
/// therefore stops.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LogInconsistency {
    /// This node lost them.
    #[error(
        "the log lacks entries that this node acknowledged, up to {acknowledged}: its data_dir was replaced by \
         an older copy, or a copy of it is in use elsewhere; stop the node and empty its data_dir to rejoin as \
         a new node"
    )]
    EntriesLost { acknowledged: u64 },
    /// Another node lost them, and then voted for a leader that lacks committed entries.
    #[error(
        "the leader's entry {index} differs from the committed one: a node was started on an older copy of its \
         data_dir and has voted; stop this node and empty its data_dir to rejoin as a new node"
    )]
    Overwritten { index: u64 },
}

/// Whether the entries follow `prev_log_id` without a gap.
///
/// A deposed leader may finish a request that it had begun, reading from a log that a snapshot has
/// since replaced. openraft would append the gap, so the call must fail instead.
pub(crate) fn is_consecutive(rpc: &AppendEntriesRequest<TypeConfig>) -> bool {
    let first = rpc.prev_log_id.map_or(0, |previous| previous.index + 1);
    let expected = first..;
    let mut entries = rpc.entries.iter().zip(expected);
    entries.all(|(entry, index)| entry.log_id.index == index)
}

/// Rejects an entry that differs from one already `applied`, which a correct leader never sends.
pub(crate) fn check_request(
    rpc: &AppendEntriesRequest<TypeConfig>,
    applied: Option<LogId>,
) -> Result<(), LogInconsistency> {
    let entries = rpc.entries.iter().map(|entry| entry.log_id);
    let named = rpc.prev_log_id.into_iter().chain(entries);
    // A later leader's log ids compare greater, whatever their index.
    let other = applied.and_then(|applied| {
        let mut named = named;
        named.find(|id| id.index <= applied.index && *id > applied)
    });
    match other {
        Some(id) => Err(LogInconsistency::Overwritten { index: id.index }),
        None => Ok(()),
    }
}

/// Fails if `response` reports `previous` as missing, although this node has `acknowledged` it to
/// the leader in the same term.
pub(crate) fn check_response(
    response: &AppendEntriesResponse<u64>,
    previous: Option<LogId>,
    acknowledged: u64,
) -> Result<(), LogInconsistency> {
    let lacks = matches!(response, AppendEntriesResponse::Conflict);
    if lacks && previous.is_some_and(|previous| previous.index <= acknowledged) {
        return Err(LogInconsistency::EntriesLost { acknowledged });
    }
    Ok(())
}

/// The highest log index that each peer has acknowledged to this leader. Requests carry it, so a
/// peer can detect lost entries with [`check_response`].
#[derive(Debug, Default)]
pub(crate) struct AcknowledgedIndexes {
    /// Valid for one vote only: between two terms of this leader, a peer may have truncated its
    /// log.
    peers: Mutex<BTreeMap<u64, (Vote, u64)>>,
}

impl AcknowledgedIndexes {
    pub(super) fn record(&self, peer: u64, vote: Vote, index: u64) {
        let mut peers = self.peers.lock();
        let known = peers.entry(peer).or_insert((vote, index));
        if known.0 == vote {
            known.1 = known.1.max(index);
        } else {
            *known = (vote, index);
        }
    }

    /// Returns 0 if nothing is known.
    pub(super) fn get(&self, peer: u64, vote: Vote) -> u64 {
        let peers = self.peers.lock();
        let known = peers.get(&peer).filter(|known| known.0 == vote);
        known.map_or(0, |known| known.1)
    }
}

#[cfg(test)]
mod tests {
    use openraft::CommittedLeaderId;

    use super::*;
    use crate::raft::type_config::LogEntry;

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(term, 1), index)
    }

    fn request(previous: LogId, entries: &[LogId]) -> AppendEntriesRequest<TypeConfig> {
        AppendEntriesRequest {
            vote: Vote::new_committed(9, 1),
            prev_log_id: Some(previous),
            entries: entries
                .iter()
                .map(|log_id| LogEntry {
                    log_id: *log_id,
                    payload: openraft::EntryPayload::Blank,
                })
                .collect(),
            leader_commit: None,
        }
    }

    #[test]
    fn an_overwritten_applied_entry_is_detected() {
        let applied = Some(id(3, 10));
        let check =
            |previous, entries: &[LogId]| check_request(&request(previous, entries), applied);
        let overwritten = |index| Err(LogInconsistency::Overwritten { index });
        assert_eq!(check(id(2, 8), &[id(3, 9), id(3, 10), id(5, 11)]), Ok(()));
        assert_eq!(check(id(5, 11), &[]), Ok(()));
        assert_eq!(check(id(2, 8), &[id(3, 9), id(5, 10)]), overwritten(10));
        assert_eq!(check(id(5, 9), &[]), overwritten(9));
        assert_eq!(check_request(&request(id(5, 9), &[]), None), Ok(()));
    }

    #[test]
    fn a_gap_is_detected() {
        assert!(is_consecutive(&request(id(1, 4), &[id(1, 5), id(2, 6)])));
        assert!(is_consecutive(&request(id(1, 4), &[])));
        assert!(!is_consecutive(&request(id(1, 4), &[id(1, 6)])));
        assert!(!is_consecutive(&request(id(1, 4), &[id(1, 5), id(1, 7)])));
        let mut from_the_start = request(id(1, 4), &[id(0, 0), id(1, 1)]);
        from_the_start.prev_log_id = None;
        assert!(is_consecutive(&from_the_start));
        from_the_start.entries.remove(0);
        assert!(!is_consecutive(&from_the_start));
    }

    #[test]
    fn lost_acknowledged_entries_are_detected() {
        let conflict = AppendEntriesResponse::Conflict;
        let lost = Err(LogInconsistency::EntriesLost { acknowledged: 5 });
        assert_eq!(check_response(&conflict, Some(id(1, 5)), 5), lost);
        assert_eq!(check_response(&conflict, Some(id(1, 6)), 5), Ok(()));
        assert_eq!(check_response(&conflict, None, 5), Ok(()));
        let success = AppendEntriesResponse::Success;
        assert_eq!(check_response(&success, Some(id(1, 5)), 5), Ok(()));
    }

    #[test]
    fn acknowledgements_are_scoped_to_one_vote() {
        let (first, second) = (Vote::new_committed(1, 7), Vote::new_committed(2, 7));
        let peers = AcknowledgedIndexes::default();
        assert_eq!(peers.get(8, first), 0);
        peers.record(8, first, 5);
        peers.record(8, first, 3);
        assert_eq!(peers.get(8, first), 5);
        assert_eq!(peers.get(9, first), 0);
        assert_eq!(peers.get(8, second), 0);
        peers.record(8, second, 4);
        assert_eq!(peers.get(8, second), 4);
    }
}
