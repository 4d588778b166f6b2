//! One node's copy of the joins. Copies that have merged the same changes are equal, in whatever
//! order they got them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use switchyard_listener::Domain;
use switchyard_listener::internal::system::HashMap;
use switchyard_registry::NodeId;

use super::join::{Join, JoinChange, JoinId, size_of_join};
use super::usage::JoinUsage;
use super::xml::Occupant;
use crate::instances::InstanceStreamId;

/// At least this many ended joins are remembered, so that a node with an old copy cannot bring them
/// back.
const MIN_ENDED: usize = 64 * 1024;

/// What a change means for the instances.
pub(super) enum RecordEvent {
    /// The join has ended or moved away from its place. The given stream needs no leave.
    Left(Join, InstanceStreamId),
    /// The join is new, or its place has changed.
    Placed(JoinId),
}

#[derive(Default)]
pub(super) struct Record {
    /// Each with its position in `log`.
    joins: BTreeMap<JoinId, (Join, u64)>,
    by_occupant: BTreeMap<Occupant, JoinId>,
    by_domain: HashMap<Domain, DomainJoins>,
    /// Each with the stream that needs no leave.
    ended: HashMap<JoinId, InstanceStreamId>,
    /// The positions of the ends in `log`, oldest first.
    ends: VecDeque<u64>,
    /// The newest join whose end is no longer remembered.
    forgotten: Option<JoinId>,
    /// The most joins that it has held. They can all end before another node hears of one.
    most_joins: usize,
    /// The latest change of each join.
    log: BTreeMap<u64, JoinId>,
    head: u64,
    /// The highest [`JoinId::time`] so far.
    latest: u64,
    pub(super) usage: JoinUsage,
    pub(super) events: VecDeque<RecordEvent>,
}

#[derive(Default)]
struct DomainJoins {
    ids: BTreeSet<JoinId>,
    /// How many each stream has.
    streams: BTreeMap<InstanceStreamId, usize>,
    unconfirmed: usize,
}

impl Record {
    pub(super) fn len(&self) -> usize {
        self.joins.len()
    }

    pub(super) fn get(&self, id: JoinId) -> Option<&Join> {
        self.joins.get(&id).map(|(join, _)| join)
    }

    pub(super) fn find(&self, occupant: &Occupant) -> Option<&Join> {
        self.get(*self.by_occupant.get(occupant)?)
    }

    /// The joins of a room, or those of a user's clients in it if `scope` is `ROOM/BARE-JID`.
    pub(super) fn within(&self, scope: &str) -> impl Iterator<Item = &Join> {
        // `0` is the character after `/`.
        let (first, end) = (format!("{scope}/"), format!("{scope}0"));
        let range = (Bound::Included(&*first), Bound::Excluded(&*end));
        let ids = self.by_occupant.range::<str, _>(range);
        ids.filter_map(|(_, id)| self.get(*id))
    }

    /// The joins of `domain` from `first` on, oldest first.
    pub(super) fn of_domain(&self, domain: &Domain, first: JoinId) -> impl Iterator<Item = &Join> {
        let joins = self.by_domain.get(domain).into_iter();
        let ids = joins.flat_map(move |joins| joins.ids.range(first..));
        ids.filter_map(|id| self.get(*id))
    }

    pub(super) fn has_domain(&self, domain: &Domain) -> bool {
        self.by_domain.contains_key(domain)
    }

    /// Whether no other stream has a join of `domain`.
    pub(super) fn is_all_at(&self, domain: &Domain, stream: InstanceStreamId) -> bool {
        let joins = self.by_domain.get(domain);
        joins.is_none_or(|joins| joins.streams.keys().all(|it| *it == stream))
    }

    /// Each domain that has joins, with the number that its rooms have yet to confirm after a move.
    pub(super) fn domains(&self) -> impl Iterator<Item = (&Domain, usize)> {
        self.by_domain
            .iter()
            .map(|(it, joins)| (it, joins.unconfirmed))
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
    pub(super) fn since(&self, seen: u64) -> impl Iterator<Item = (u64, JoinChange)> {
        let later = self.log.range((Bound::Excluded(seen), Bound::Unbounded));
        later.filter_map(|(position, id)| {
            let ended = || Some(JoinChange::End(*id, *self.ended.get(id)?));
            let put = self.get(*id).cloned().map(JoinChange::Put);
            Some((*position, put.or_else(ended)?))
        })
    }

    pub(super) fn merge(&mut self, change: JoinChange) {
        match change {
            JoinChange::Put(join) => self.put(join),
            JoinChange::End(id, stream) => self.end(id, stream),
        }
    }

    pub(super) fn put(&mut self, mut join: Join) {
        self.latest = self.latest.max(join.id.time);
        let place = join.place;
        let Some(known) = self.get(join.id).cloned() else {
            // The older of a client's two joins ends. Only the stream of the newer one needs no leave.
            match self.find(&join.occupant).map(|it| (it.id, it.place.stream)) {
                _ if self.ended.contains_key(&join.id) => return,
                Some((other, stream)) if other > join.id => return self.end(join.id, stream),
                Some((other, _)) => self.end(other, place.stream),
                None => {}
            }
            self.by_occupant.insert(join.occupant.clone(), join.id);
            let joins = self.by_domain.entry(join.domain.clone()).or_default();
            joins.ids.insert(join.id);
            self.charge(&join);
            self.events.push_back(RecordEvent::Placed(join.id));
            return self.store(join);
        };
        if join.rank() <= known.rank() || join.occupant != known.occupant {
            join = known.clone();
        }
        // A move on one node must not undo a change of nickname on another.
        join.place = place.max(known.place);
        if join == known {
            return;
        }
        if join.presence != known.presence {
            self.usage.remove(join.id);
            self.charge(&join);
        }
        self.count(&known, -1);
        if join.place != known.place {
            if join.place.stream != known.place.stream {
                self.events
                    .push_back(RecordEvent::Left(known, place.stream));
            }
            self.events.push_back(RecordEvent::Placed(join.id));
        }
        self.store(join);
    }

    /// Ends a join. `stream` needs no leave.
    pub(super) fn end(&mut self, id: JoinId, stream: InstanceStreamId) {
        self.latest = self.latest.max(id.time);
        match self.joins.remove(&id) {
            Some((join, position)) => {
                self.log.remove(&position);
                self.by_occupant.remove(&join.occupant);
                self.usage.remove(id);
                self.count(&join, -1);
                if let Some(joins) = self.by_domain.get_mut(&join.domain)
                    && joins.ids.remove(&id)
                    && joins.ids.is_empty()
                {
                    self.by_domain.remove(&join.domain);
                }
                self.events.push_back(RecordEvent::Left(join, stream));
            }
            // An end that this node may have forgotten would circulate for ever.
            None if self.ended.contains_key(&id) || Some(id) <= self.forgotten => return,
            None => {}
        }
        self.ended.insert(id, stream);
        let position = self.append(id);
        self.ends.push_back(position);
        if self.ends.len() > MIN_ENDED.max(self.most_joins)
            && let Some(oldest) = self.ends.pop_front().and_then(|it| self.log.remove(&it))
        {
            self.ended.remove(&oldest);
            self.forgotten = self.forgotten.max(Some(oldest));
        }
    }

    fn store(&mut self, join: Join) {
        self.count(&join, 1);
        let position = self.append(join.id);
        if let Some((_, outdated)) = self.joins.insert(join.id, (join, position)) {
            self.log.remove(&outdated);
        }
        self.most_joins = self.most_joins.max(self.joins.len());
    }

    fn charge(&mut self, join: &Join) {
        let size = size_of_join(&join.occupant, &join.presence);
        self.usage.add(join.id, &join.occupant, size);
    }

    fn count(&mut self, join: &Join, change: isize) {
        let Some(joins) = self.by_domain.get_mut(&join.domain) else {
            return;
        };
        if !join.place.is_confirmed {
            joins.unconfirmed = joins.unconfirmed.saturating_add_signed(change);
        }
        let count = joins.streams.entry(join.place.stream).or_default();
        *count = count.saturating_add_signed(change);
        if *count == 0 {
            joins.streams.remove(&join.place.stream);
        }
    }

    fn append(&mut self, id: JoinId) -> u64 {
        self.head += 1;
        self.log.insert(self.head, id);
        self.head
    }
}
