//! One node's copy of the joins. Copies that have merged the same changes are equal, in whatever
//! order they got them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::BuildHasher;
use std::num::NonZeroU64;
use std::sync::Arc;

use switchyard_listener::Domain;
use switchyard_listener::internal::system::{HashMap, RandomState};
use switchyard_registry::NodeId;

use super::join::{Join, JoinChange, JoinId, JoinPhase};
use super::presence::{Occupant, PasswordUse, Protection};
use super::usage::JoinUsage;
use crate::instances::InstanceStreamId;

/// At least this many ended joins are remembered, so that a node with an old copy cannot bring them
/// back.
const MIN_ENDED: usize = 64 * 1024;
/// How many *late* ends are remembered besides. An end is late if its join is unknown, and no newer
/// than a join whose end the node has already forgotten.
const MAX_LATE_ENDS: usize = 16 * 1024;
/// The same for the ends of leaves in transit. A forgotten one can only cause a second leave.
const MAX_TRANSIT_ENDS: usize = 16 * 1024;
/// A record counts as full with less than this part of its limit free.
const FULL_PART: usize = 100;

type Nicknames = BTreeSet<(Option<Arc<str>>, JoinId)>;

/// What a merge did.
pub(super) enum MergeResult {
    Unchanged,
    /// Holds the occupant's earlier join, or the earlier version of this one.
    Stored(Option<Join>),
    Ended(Join),
}

#[derive(Clone, Copy)]
struct EndedJoin {
    stream: InstanceStreamId,
    /// Its position in the log, if this node passes it on.
    position: Option<NonZeroU64>,
    /// See [`JoinRecord::accepted_moves`].
    accepted_moves: u32,
}

#[derive(Default)]
pub(super) struct JoinRecord {
    /// Each with its position in `log`.
    joins: BTreeMap<JoinId, (Join, u64)>,
    ended: HashMap<JoinId, EndedJoin>,
    ended_order: VecDeque<JoinId>,
    /// The [late ends](MAX_LATE_ENDS). An old file is full of them, and in `ended_order` they would
    /// push out all recent ends.
    late_order: VecDeque<JoinId>,
    transit_order: VecDeque<JoinId>,
    /// How many of `joins` only stand for a leave in transit.
    in_transit: usize,
    /// The newest join whose end is no longer remembered.
    forgotten: Option<JoinId>,
    /// The highest position in `log` that such an end had.
    forgotten_position: u64,
    by_occupant: HashMap<Arc<Occupant>, JoinId>,
    /// The joins of each room, with their nicknames.
    by_room: HashMap<Box<str>, Nicknames>,
    /// For the rooms of `by_room` about which anything is known.
    protections: HashMap<Box<str>, Protection>,
    /// The joins that wait for a response, by the hash of their room and bare JID.
    unanswered: BTreeSet<(u64, JoinId)>,
    hasher: RandomState,
    /// How many joins of each domain each stream has. Those being replayed count under `None`, and
    /// refused ones do not count.
    places: HashMap<Domain, HashMap<Option<InstanceStreamId>, usize>>,
    /// The latest change of each join.
    log: BTreeMap<u64, JoinId>,
    head: u64,
    confirmed: JoinUsage,
    unconfirmed: JoinUsage,
    latest: u64,
    /// The most joins that it has held. They can all end before another node hears of one.
    most_joins: usize,
}

impl JoinRecord {
    /// The sum of [`Join::size`].
    pub(super) const fn bytes(&self) -> usize {
        self.confirmed.bytes() + self.unconfirmed.bytes()
    }

    /// Whether further joins are about to be evicted under `limit`.
    pub(super) const fn is_full(&self, limit: usize) -> bool {
        let margin = limit / FULL_PART;
        self.bytes() + margin > limit || self.confirmed.bytes() + margin > confirmed_limit(limit)
    }

    pub(super) fn len(&self) -> usize {
        self.joins.len() - self.in_transit
    }

    pub(super) fn get(&self, id: JoinId) -> Option<&Join> {
        self.joins.get(&id).map(|(join, _)| join)
    }

    /// Whether it has neither the join nor its end.
    pub(super) fn is_unknown(&self, id: JoinId) -> bool {
        !self.joins.contains_key(&id) && !self.ended.contains_key(&id)
    }

    /// How often the ended join `id` had moved, if the room had accepted it after that. Otherwise 0.
    pub(super) fn accepted_moves(&self, id: JoinId) -> u32 {
        self.ended.get(&id).map_or(0, |end| end.accepted_moves)
    }

    pub(super) fn find(&self, occupant: &Occupant) -> Option<&Join> {
        self.entry_of(occupant)
            .filter(|join| !join.id.is_leave_in_transit())
    }

    /// The join of `occupant`, or its leave in transit.
    pub(super) fn entry_of(&self, occupant: &Occupant) -> Option<&Join> {
        self.get(*self.by_occupant.get(occupant)?)
    }

    pub(super) fn in_room(&self, room: &str) -> impl Iterator<Item = &Join> {
        let joins = self.by_room.get(room).into_iter().flatten();
        joins.filter_map(|it| self.get(it.1))
    }

    /// The joins of all clients of the user of `occupant` at its domain.
    pub(super) fn of_user(&self, occupant: &Occupant) -> impl Iterator<Item = &Join> {
        let ids = self
            .confirmed
            .of_user(occupant)
            .chain(self.unconfirmed.of_user(occupant));
        ids.filter_map(|id| self.get(id))
    }

    /// Whether a confirmed join has `nick` in `room`.
    pub(super) fn has_nick(&self, room: &str, nick: &Arc<str>) -> bool {
        let [first, last] = id_range().map(|id| (Some(Arc::clone(nick)), id));
        let joins = self.by_room.get(room);
        joins.is_some_and(|it| it.range(first..=last).any(|it| self.is_confirmed(it.1)))
    }

    /// The joins of all clients of the user of `occupant` that wait for its room's response.
    pub(super) fn unanswered_of(&self, occupant: &Occupant) -> impl Iterator<Item = &Join> {
        let key = (&occupant.room, occupant.bare_user());
        let [first, last] = id_range().map(|id| (self.hasher.hash_one(key), id));
        let joins = self
            .unanswered
            .range(first..=last)
            .filter_map(|(_, id)| self.get(*id));
        joins.filter(move |join| (&join.occupant.room, join.occupant.bare_user()) == key)
    }

    /// The streams that have yet to respond to a join.
    pub(super) fn owing_streams(&self) -> BTreeSet<InstanceStreamId> {
        let joins = self.unanswered.iter().filter_map(|(_, id)| self.get(*id));
        joins.map(|join| join.location.stream).collect()
    }

    pub(super) fn protection(&self, room: &str) -> Protection {
        self.protections.get(room).copied().unwrap_or_default()
    }

    /// Stores what this node has learnt about `room`.
    pub(super) fn protect(&mut self, room: &str, mut protection: Protection) {
        protection.version = self
            .protection(room)
            .version
            .max(self.latest)
            .saturating_add(1);
        self.merge_protection(room, protection);
    }

    fn merge_protection(&mut self, room: &str, protection: Protection) {
        if protection > Protection::default()
            && protection > self.protection(room)
            && self.announce_room(room)
        {
            self.protections.insert(room.into(), protection);
        }
    }

    /// Passes the first join of `room` on again, which carries its protection. False if it has none.
    fn announce_room(&mut self, room: &str) -> bool {
        let first = self.in_room(room).next().map(|join| join.id);
        first.is_some_and(|id| self.announce(id))
    }

    /// Passes a join on again. False if it has ended.
    pub(super) fn announce(&mut self, id: JoinId) -> bool {
        if self.get(id).is_none() {
            return false;
        }
        let position = self.append(id);
        if let Some((_, logged)) = self.joins.get_mut(&id) {
            self.log.remove(&std::mem::replace(logged, position));
        }
        true
    }

    /// Whether a room has accepted the join, and none has refused it since.
    pub(super) fn is_confirmed(&self, id: JoinId) -> bool {
        self.confirmed.contains(id)
    }

    /// Whether each join of `domain` is refused, or at `stream` and not being replayed.
    pub(super) fn is_steady(&self, domain: &Domain, stream: InstanceStreamId) -> bool {
        let mut places = self.places.get(domain).into_iter().flat_map(HashMap::keys);
        places.all(|it| *it == Some(stream))
    }

    /// Whether a join of `domain` is being replayed.
    pub(super) fn has_replays(&self, domain: &Domain) -> bool {
        self.places
            .get(domain)
            .is_some_and(|places| places.contains_key(&None))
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
        self.log.range(seen + 1..).filter_map(|(position, id)| {
            let ended = || Some(JoinChange::End(*id, self.ended.get(id)?.stream));
            let put =
                |join: &Join| JoinChange::Put(join.clone(), self.protection(&join.occupant.room));
            let change = self.get(*id).map(put).or_else(ended)?;
            Some((*position, change))
        })
    }

    /// False if [`Self::since`] lacks an end after position `seen`, because it is forgotten.
    pub(super) const fn has_all_after(&self, seen: u64) -> bool {
        self.forgotten_position <= seen
    }

    /// The join to evict next, while the record is above `limit`.
    pub(super) fn excess(&self, limit: usize) -> Option<&Join> {
        let rest = limit.saturating_sub(self.confirmed.bytes());
        let confirmed = self.confirmed.newest_over(confirmed_limit(limit));
        self.get(confirmed.or_else(|| self.unconfirmed.oldest_over(rest))?)
    }

    pub(super) fn merge(&mut self, change: JoinChange) -> MergeResult {
        match change {
            JoinChange::Put(join, protection) => {
                let (occupant, result) = (Arc::clone(&join.occupant), self.put(join));
                self.merge_protection(&occupant.room, protection);
                result
            }
            JoinChange::End(id, stream) => {
                let Some(join) = self.end(id, stream) else {
                    return MergeResult::Unchanged;
                };
                // This join may have been about to carry the protection to the other nodes.
                let room = &join.occupant.room;
                if self.protections.contains_key(room) && !self.announce_room(room) {
                    self.protections.remove(room);
                }
                MergeResult::Ended(join)
            }
        }
    }

    fn put(&mut self, mut join: Join) -> MergeResult {
        self.latest = self.latest.max(join.id.time);
        if let Some(mut end) = self.ended.get(&join.id).copied() {
            // The sender has missed the end.
            end.position = (end.position).or_else(|| NonZeroU64::new(self.append(join.id)));
            self.ended.insert(join.id, end);
            return MergeResult::Unchanged;
        }
        let same = self
            .get(join.id)
            .filter(|known| known.occupant == join.occupant);
        let earlier = same.or_else(|| self.entry_of(&join.occupant)).cloned();
        // The older of a user's two joins ends. Only the stream of the newer one needs no leave.
        match &earlier {
            Some(known) if known.id > join.id => {
                self.end(join.id, known.location.stream);
                return MergeResult::Unchanged;
            }
            Some(known) if known.id == join.id => {
                // A move on one node must not undo a nickname change on another.
                join.location = join.location.max(known.location);
                // Releases before 0.4.0 pass a join on without its exposure.
                if (join.edit, join.exposure) <= (known.edit, known.exposure) {
                    join = Join {
                        location: join.location,
                        ..known.clone()
                    };
                }
                if join == *known {
                    return MergeResult::Unchanged;
                }
            }
            _ => {}
        }
        let is_confirmed = match join.phase {
            JoinPhase::Joined => true,
            JoinPhase::Refused => false,
            JoinPhase::Requested => self.confirmed.contains(join.id),
            JoinPhase::Replayed => !self.unconfirmed.contains(join.id),
        };
        match &earlier {
            // A takeover changes each join twice in this way, so it leaves the indexes alone.
            Some(known)
                if (known.id, &known.presence) == (join.id, &join.presence)
                    && is_confirmed == self.is_confirmed(join.id) =>
            {
                self.count_place(known, -1);
                join.occupant = Arc::clone(&known.occupant);
                join.presence = known.presence.clone();
            }
            Some(known) if known.id != join.id => {
                self.end(known.id, join.location.stream);
                self.index(&join, is_confirmed);
            }
            _ => {
                self.take(join.id);
                self.index(&join, is_confirmed);
            }
        }
        self.count_place(&join, 1);
        let position = self.append(join.id);
        if let Some((_, outdated)) = self.joins.insert(join.id, (join, position)) {
            self.log.remove(&outdated);
        }
        self.most_joins = self.most_joins.max(self.joins.len());
        MergeResult::Stored(earlier)
    }

    fn index(&mut self, join: &Join, is_confirmed: bool) {
        match is_confirmed {
            true => self.confirmed.add(join.id, &join.occupant, join.size()),
            false => self.unconfirmed.add(join.id, &join.occupant, join.size()),
        }
        // Releases before 0.4.0 record nothing else about a room.
        if is_confirmed && join.presence.has_password() {
            let offered = Protection {
                password: PasswordUse::Offered,
                ..Protection::default()
            };
            self.protections
                .entry(join.occupant.room.clone())
                .or_insert(offered);
        }
        self.in_transit += usize::from(join.id.is_leave_in_transit());
        self.by_occupant.insert(Arc::clone(&join.occupant), join.id);
        let room = self.by_room.entry(join.occupant.room.clone()).or_default();
        room.insert((join.presence.nick.clone(), join.id));
    }

    fn count_place(&mut self, join: &Join, change: isize) {
        if join.phase == JoinPhase::Refused {
            return;
        }
        if join.phase != JoinPhase::Joined {
            let hash = self
                .hasher
                .hash_one((&join.occupant.room, join.occupant.bare_user()));
            match change > 0 {
                true => self.unanswered.insert((hash, join.id)),
                false => self.unanswered.remove(&(hash, join.id)),
            };
        }
        let place = (join.phase != JoinPhase::Replayed).then_some(join.location.stream);
        let places = self.places.entry(join.occupant.domain.clone()).or_default();
        let count = places.entry(place).or_default();
        *count = count.saturating_add_signed(change);
        if *count == 0 {
            places.remove(&place);
        }
        if places.is_empty() {
            self.places.remove(&join.occupant.domain);
        }
    }

    fn end(&mut self, id: JoinId, stream: InstanceStreamId) -> Option<Join> {
        self.latest = self.latest.max(id.time);
        if self.ended.contains_key(&id) {
            return None;
        }
        // An end that this node may have forgotten would circulate for ever.
        let is_news =
            self.joins.contains_key(&id) || Some(id) > self.forgotten && !id.is_leave_in_transit();
        let position = is_news.then(|| self.append(id));
        let accepted = self.get(id).filter(|join| join.phase == JoinPhase::Joined);
        let end = EndedJoin {
            stream,
            position: position.and_then(NonZeroU64::new),
            accepted_moves: accepted.map_or(0, |join| join.location.moves),
        };
        self.ended.insert(id, end);
        let (order, limit) = match is_news {
            _ if id.is_leave_in_transit() => (&mut self.transit_order, MAX_TRANSIT_ENDS),
            true => (&mut self.ended_order, MIN_ENDED.max(self.most_joins)),
            false => (&mut self.late_order, MAX_LATE_ENDS),
        };
        order.push_back(id);
        if order.len() > limit
            && let Some(oldest) = order.pop_front()
            && let Some(end) = self.ended.remove(&oldest)
        {
            let position = end.position.map(NonZeroU64::get);
            if let Some(position) = position {
                self.log.remove(&position);
            }
            if !oldest.is_leave_in_transit() {
                self.forgotten = self.forgotten.max(Some(oldest));
                self.forgotten_position = self.forgotten_position.max(position.unwrap_or(0));
            }
        }
        self.take(id)
    }

    fn take(&mut self, id: JoinId) -> Option<Join> {
        let (join, position) = self.joins.remove(&id)?;
        self.log.remove(&position);
        self.count_place(&join, -1);
        self.in_transit -= usize::from(id.is_leave_in_transit());
        self.by_occupant.remove(&join.occupant);
        if let Some(room) = self.by_room.get_mut(&join.occupant.room) {
            room.remove(&(join.presence.nick.clone(), id));
            if room.is_empty() {
                self.by_room.remove(&join.occupant.room);
            }
        }
        self.confirmed.remove(id);
        self.unconfirmed.remove(id);
        Some(join)
    }

    fn append(&mut self, id: JoinId) -> u64 {
        self.head += 1;
        self.log.insert(self.head, id);
        self.head
    }
}

/// The lowest and the highest id.
fn id_range() -> [JoinId; 2] {
    [0, u64::MAX].map(|time| JoinId {
        time,
        node: NodeId(time),
    })
}

/// The part of `limit` for joins that a room has confirmed. Unconfirmed joins get the remaining
/// space, and never evict a confirmed one.
const fn confirmed_limit(limit: usize) -> usize {
    limit / 8 * 7
}
