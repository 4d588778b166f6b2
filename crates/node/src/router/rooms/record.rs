//! One node's copy of the joins. Copies that have merged the same changes are equal, in whatever order they got them.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use switchyard_registry::{ConnectionKey, NodeId};

use super::presence::{Occupant, Presence};
use crate::router::uplinks::StreamId;

/// Bound on the joins, with `OVERHEAD` counted for each. The last eighth is kept for joins that grow.
const MAX_BYTES: usize = 32 * 1024 * 1024;
const OVERHEAD: usize = 512;
/// How many ended joins are remembered, so that a node with an old copy cannot bring them back.
const MAX_ENDED: usize = 64 * 1024;

/// Orders the joins of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct JoinId {
    /// Microseconds since 1970, but later than every join that the node knew of.
    pub(crate) time: u64,
    pub(crate) node: NodeId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The instance has the user's join, and has not responded.
    Requested,
    /// The instance has a replayed join, and has not responded.
    Replayed,
    Joined,
    /// The room has refused it, or has responded to an earlier stanza. It is never replayed, but can still be accepted.
    Refused,
}

/// The stream that has a join.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    /// The place with more moves wins.
    pub(crate) moves: u32,
    pub(crate) stream: StreamId,
    /// The connection that received the join.
    pub(crate) connection: ConnectionKey,
    /// The registry revision at that time. A node with an older table leaves the join where it is.
    pub(crate) revision: u64,
    /// The listener's `hold`.
    pub(crate) hold: Duration,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Join {
    pub(crate) id: JoinId,
    pub(crate) occupant: Arc<Occupant>,
    /// The version of `phase` and `presence`, and the node that wrote it.
    pub(crate) edit: (u32, NodeId),
    pub(crate) phase: Phase,
    pub(crate) presence: Presence,
    pub(crate) place: Place,
}

/// What nodes send each other.
#[derive(Clone)]
pub(crate) enum Change {
    Put(Join),
    /// With the stream that needs no `unavailable`.
    End(JoinId, StreamId),
}

/// What a merge did.
pub(super) enum Merged {
    Unchanged,
    Full,
    /// With the occupant's earlier join, or the earlier version of this one.
    Stored(Option<Join>),
    Ended(Join),
}

#[derive(Default)]
pub(super) struct Record {
    /// Each with its position in `log`.
    joins: BTreeMap<JoinId, (Join, u64)>,
    ended: HashMap<JoinId, (StreamId, u64)>,
    ended_order: VecDeque<JoinId>,
    by_occupant: HashMap<Arc<Occupant>, JoinId>,
    /// The latest change of each join.
    log: BTreeMap<u64, JoinId>,
    head: u64,
    bytes: usize,
    latest: u64,
}

impl Join {
    pub(crate) fn size(&self) -> usize {
        let Occupant { room, user, .. } = &*self.occupant;
        OVERHEAD + self.presence.bytes().len() + room.len() + user.len()
    }
}

impl Record {
    pub(super) fn len(&self) -> usize {
        self.joins.len()
    }

    pub(super) fn get(&self, id: JoinId) -> Option<&Join> {
        self.joins.get(&id).map(|(join, _)| join)
    }

    pub(super) fn of(&self, occupant: &Occupant) -> Option<&Join> {
        self.get(*self.by_occupant.get(occupant)?)
    }

    /// The id for a join at wall-clock `time`.
    pub(super) fn next_id(&self, node: NodeId, time: u64) -> JoinId {
        let time = time.max(self.latest.saturating_add(1));
        JoinId { time, node }
    }

    /// The position of the latest change.
    pub(super) const fn head(&self) -> u64 {
        self.head
    }

    /// The changes after position `seen`, each with its position.
    pub(super) fn since(&self, seen: u64) -> impl Iterator<Item = (u64, Change)> {
        self.log.range(seen + 1..).filter_map(|(position, id)| {
            let ended = || Some(Change::End(*id, self.ended.get(id)?.0));
            let change = self.get(*id).cloned().map(Change::Put).or_else(ended)?;
            Some((*position, change))
        })
    }

    pub(super) fn merge(&mut self, change: Change) -> Merged {
        match change {
            Change::Put(join) => self.put(join),
            Change::End(id, stream) => self
                .end(id, stream)
                .map_or(Merged::Unchanged, Merged::Ended),
        }
    }

    fn put(&mut self, mut join: Join) -> Merged {
        self.latest = self.latest.max(join.id.time);
        if self.ended.contains_key(&join.id) {
            return Merged::Unchanged;
        }
        let earlier = self.of(&join.occupant).cloned();
        match &earlier {
            Some(known) if known.id > join.id => {
                self.end(join.id, join.place.stream);
                return Merged::Unchanged;
            }
            Some(known) if known.id == join.id => {
                // A move on one node must not undo a nickname change on another.
                join.place = join.place.max(known.place);
                if join.edit <= known.edit {
                    join = Join {
                        place: join.place,
                        ..known.clone()
                    };
                }
                if join == *known {
                    return Merged::Unchanged;
                }
            }
            _ => {}
        }
        let (freed, limit) = earlier
            .as_ref()
            .map_or((0, MAX_BYTES / 8 * 7), |it| (it.size(), MAX_BYTES));
        if self.bytes - freed + join.size() > limit {
            return Merged::Full;
        }
        match &earlier {
            Some(known) if known.id != join.id => self.end(known.id, known.place.stream),
            _ => self.take(join.id),
        };
        self.bytes += join.size();
        self.by_occupant.insert(Arc::clone(&join.occupant), join.id);
        let position = self.append(join.id);
        self.joins.insert(join.id, (join, position));
        Merged::Stored(earlier)
    }

    fn end(&mut self, id: JoinId, stream: StreamId) -> Option<Join> {
        self.latest = self.latest.max(id.time);
        if self.ended.contains_key(&id) {
            return None;
        }
        let position = self.append(id);
        self.ended.insert(id, (stream, position));
        self.ended_order.push_back(id);
        if self.ended_order.len() > MAX_ENDED
            && let Some(oldest) = self.ended_order.pop_front()
            && let Some((_, position)) = self.ended.remove(&oldest)
        {
            self.log.remove(&position);
        }
        self.take(id)
    }

    fn take(&mut self, id: JoinId) -> Option<Join> {
        let (join, position) = self.joins.remove(&id)?;
        self.log.remove(&position);
        self.by_occupant.remove(&join.occupant);
        self.bytes -= join.size();
        Some(join)
    }

    fn append(&mut self, id: JoinId) -> u64 {
        self.head += 1;
        self.log.insert(self.head, id);
        self.head
    }
}
