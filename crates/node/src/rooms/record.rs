//! One node's copy of the joins. Copies that have merged the same changes are equal, in whatever
//! order they got them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use switchyard_listener::Domain;
use switchyard_listener::system::HashMap;
use switchyard_registry::NodeId;

use super::join::{Join, JoinChange, JoinId, NO_STREAM};
use super::proto::join::Affiliation;
use super::usage::JoinUsage;
use super::xml::Occupant;
use crate::instances::InstanceStreamId;

/// At least this many ended joins are remembered, so that a node with an old copy cannot bring them
/// back.
const MIN_ENDED: usize = 64 * 1024;

#[derive(Default)]
pub(crate) struct Record {
    /// Each with its position in `log`.
    joins: BTreeMap<JoinId, (Join, u64)>,
    /// The leaves that resumable streams have missed, likewise. Each has an id of its own.
    owed: HashMap<JoinId, (Join, u64)>,
    by_occupant: BTreeMap<Occupant, JoinId>,
    by_domain: HashMap<Domain, DomainJoins>,
    /// How many admins and owners have each nickname.
    pub(crate) admin_nicks: HashMap<Arc<str>, usize>,
    /// Each with the stream that needs no leave.
    ended: HashMap<JoinId, InstanceStreamId>,
    /// The positions of the ends in `log`, oldest first, with their occupants if the joins were known.
    ends: VecDeque<(u64, Option<Occupant>)>,
    /// The newest of those joins for each occupant.
    last_ended: HashMap<Occupant, JoinId>,
    /// The newest join whose end is no longer remembered.
    forgotten: Option<JoinId>,
    /// The most joins that it has held. They can all end before another node hears of one.
    most_joins: usize,
    /// The latest change of each join.
    log: BTreeMap<u64, JoinId>,
    /// The position of the latest change.
    pub(crate) head: u64,
    /// The highest time in an id so far.
    latest: u64,
    pub(crate) usage: JoinUsage,
    pub(crate) events: VecDeque<(Join, JoinEvent)>,
}

#[derive(Clone, Copy)]
pub(crate) enum JoinEvent {
    /// The join is new at its place.
    Placed,
    /// It has left its place. The given stream needs no leave.
    Left(InstanceStreamId),
    /// Its stream is owed a leave.
    Owed,
}

#[derive(Default)]
struct DomainJoins {
    ids: BTreeSet<JoinId>,
    /// How many each stream has.
    streams: BTreeMap<InstanceStreamId, usize>,
    unconfirmed: usize,
}

impl Record {
    pub(crate) fn len(&self) -> usize {
        self.joins.len()
    }

    pub(crate) fn get(&self, id: JoinId) -> Option<&Join> {
        self.joins.get(&id).map(|(join, _)| join)
    }

    pub(crate) fn find(&self, occupant: &Occupant) -> Option<&Join> {
        self.get(*self.by_occupant.get(occupant)?)
    }

    /// The joins of a room, or those of a user's clients in it if `scope` is `ROOM/BARE-JID`.
    pub(crate) fn within(&self, scope: &str) -> impl Iterator<Item = &Join> {
        let first = Occupant::new(scope, "");
        let ids = self.by_occupant.range(&first..);
        let ids = ids.take_while(move |(it, _)| it.as_str().starts_with(first.as_str()));
        ids.filter_map(|(_, id)| self.get(*id))
    }

    /// The joins of `domain` from `first` on, oldest first.
    pub(crate) fn of_domain(&self, domain: &Domain, first: JoinId) -> impl Iterator<Item = &Join> {
        let joins = self.by_domain.get(domain).into_iter();
        let ids = joins.flat_map(move |joins| joins.ids.range(first..));
        ids.filter_map(|id| self.get(*id))
    }

    /// The streams that have joins of `domain`.
    pub(crate) fn streams(&self, domain: &Domain) -> impl Iterator<Item = &InstanceStreamId> {
        let joins = self.by_domain.get(domain).into_iter();
        joins.flat_map(|joins| joins.streams.keys())
    }

    /// Each domain that has joins, with the number that have moved and are not confirmed yet.
    pub(crate) fn domains(&self) -> Vec<(Domain, usize)> {
        let domains = self.by_domain.iter();
        Vec::from_iter(domains.map(|(domain, joins)| (domain.clone(), joins.unconfirmed)))
    }

    /// The id for a join that `node` sees at the wall-clock `time`.
    pub(crate) fn new_id(&mut self, node: NodeId, time: u64) -> JoinId {
        self.latest = time.max(self.latest.saturating_add(1));
        JoinId(self.latest, node)
    }

    /// The changes after position `seen`, each with its position.
    pub(crate) fn since(&self, seen: u64) -> impl Iterator<Item = (u64, JoinChange)> {
        let later = self.log.range(seen.saturating_add(1)..);
        later.filter_map(|(position, id)| {
            let ended = || Some(JoinChange::End(*id, *self.ended.get(id)?));
            let put = self.get(*id).cloned().map(JoinChange::Put);
            let owed = || Some(JoinChange::Owe(self.owed.get(id)?.0.clone()));
            Some((*position, put.or_else(ended).or_else(owed)?))
        })
    }

    /// Keeps the leave for `join` until its id ends.
    pub(crate) fn owe(&mut self, join: Join) {
        if !self.is_owed(join.id) && !self.ended.contains_key(&join.id) {
            self.events.push_back((join.clone(), JoinEvent::Owed));
            let position = self.append(join.id);
            self.owed.insert(join.id, (join, position));
        }
    }

    pub(crate) fn is_owed(&self, id: JoinId) -> bool {
        self.owed.contains_key(&id)
    }

    pub(crate) fn put(&mut self, mut join: Join) {
        let (id, place, known) = (join.id, join.place, self.get(join.id).cloned());
        self.latest = self.latest.max(id.0);
        if let Some(known) = &known {
            // A node that lacks the last two fields passes a version on without them.
            let rank = |it: &Join| (it.edit, it.had_password, it.affiliation);
            if rank(&join) <= rank(known) || join.occupant != known.occupant {
                join = known.clone();
            }
            // A move on one node must not undo a change of nickname on another.
            join.place = place.max(known.place);
            if join == *known {
                return;
            } else if join.place.stream != known.place.stream {
                (self.events).push_back((known.clone(), JoinEvent::Left(place.stream)));
            }
            self.count(known, -1);
        } else {
            // The older of a client's two joins ends. Only the stream of the newer one needs no leave.
            match self.find(&join.occupant).map(|it| (it.id, it.place.stream)) {
                _ if self.ended.contains_key(&id) => return,
                Some((other, stream)) if other > id => return self.end(id, stream),
                Some((other, _)) => self.end(other, place.stream),
                // A node that was frozen or cut off can report a join late.
                None if self.last_ended.get(&join.occupant) > Some(&id) => {
                    return self.end(id, NO_STREAM);
                }
                None => {}
            }
            self.by_occupant.insert(join.occupant.clone(), id);
        }
        if known.as_ref().map(Join::size) != Some(join.size()) {
            self.usage.remove(id);
            self.usage.add(id, &join.occupant, join.size());
        }
        if known.is_none_or(|known| known.place != join.place) {
            self.events.push_back((join.clone(), JoinEvent::Placed));
        }
        self.count(&join, 1);
        let position = self.append(id);
        if let Some((_, outdated)) = self.joins.insert(id, (join, position)) {
            self.log.remove(&outdated);
        }
        self.most_joins = self.most_joins.max(self.joins.len());
    }

    /// Ends a join. `stream` needs no leave.
    pub(crate) fn end(&mut self, id: JoinId, stream: InstanceStreamId) {
        let occupant = self.get(id).map(|join| join.occupant.clone());
        self.end_as(occupant, id, stream);
    }

    /// Like [`Self::end`]. The joins of `occupant` before `id` end too if they are reported later.
    pub(crate) fn end_as(
        &mut self,
        occupant: Option<Occupant>,
        id: JoinId,
        stream: InstanceStreamId,
    ) {
        self.latest = self.latest.max(id.0);
        self.last_ended.extend(occupant.clone().map(|it| (it, id)));
        if let Some((join, position)) = self.joins.remove(&id) {
            self.log.remove(&position);
            self.by_occupant.remove(&join.occupant);
            self.usage.remove(id);
            self.count(&join, -1);
            self.events.push_back((join, JoinEvent::Left(stream)));
        } else if let Some((_, position)) = self.owed.remove(&id) {
            self.log.remove(&position);
        } else if self.ended.contains_key(&id) || Some(id) <= self.forgotten {
            // An end that this node may have forgotten would circulate for ever.
            return;
        }
        self.ended.insert(id, stream);
        let position = self.append(id);
        self.ends.push_back((position, occupant));
        if self.ends.len() > MIN_ENDED.max(self.most_joins)
            && let Some((position, occupant)) = self.ends.pop_front()
            && let Some(oldest) = self.log.remove(&position)
        {
            if let Some(it) = occupant.filter(|it| self.last_ended.get(it) == Some(&oldest)) {
                self.last_ended.remove(&it);
            }
            self.ended.remove(&oldest);
            self.forgotten = self.forgotten.max(Some(oldest));
        }
    }

    /// Adds `join` to the counts and to its domain, or takes it out.
    fn count(&mut self, join: &Join, change: isize) {
        if join.affiliation >= Affiliation::Admin {
            let nick = Arc::clone(&join.presence.nick);
            let known = self.admin_nicks.remove(&nick).unwrap_or(0);
            if let count @ 1.. = known.saturating_add_signed(change) {
                self.admin_nicks.insert(nick, count);
            }
        }
        let joins = self.by_domain.entry(join.domain.clone()).or_default();
        match change > 0 {
            true => joins.ids.insert(join.id),
            false => joins.ids.remove(&join.id),
        };
        let unconfirmed = change * isize::from(!join.place.is_confirmed);
        joins.unconfirmed = joins.unconfirmed.saturating_add_signed(unconfirmed);
        let count = joins.streams.entry(join.place.stream).or_default();
        *count = count.saturating_add_signed(change);
        if *count == 0 {
            joins.streams.remove(&join.place.stream);
        }
        if joins.ids.is_empty() {
            self.by_domain.remove(&join.domain);
        }
    }

    fn append(&mut self, id: JoinId) -> u64 {
        self.head += 1;
        self.log.insert(self.head, id);
        self.head
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use switchyard_registry::RegistrationId;

    use super::*;
    use crate::rooms::join::Place;
    use crate::rooms::xml::Presence;

    /// Versions of eight joins of four clients, and ends.
    fn random_change(rng: &mut fastrand::Rng) -> JoinChange {
        let (time, stream) = (rng.u64(..8), InstanceStreamId(1, rng.u64(..3)));
        let id = JoinId(time, NodeId(1));
        if rng.u8(..12) == 0 {
            return JoinChange::End(id, stream);
        }
        let place = Place {
            moves: rng.u32(..3),
            revision: 1,
            stream,
            connection: (NodeId(1), RegistrationId(stream.1)),
            hold: Duration::ZERO,
            is_confirmed: rng.bool(),
        };
        let edits = rng.u32(..3);
        let occupant = Occupant::new("room@muc.test", &format!("u@users.test/{}", time % 4));
        let presence = Presence::plain(&occupant, "n".repeat(edits as usize + 1).into());
        let mut join = Join::new(occupant, presence.unwrap(), place).unwrap();
        (join.id, join.edit.0) = (id, edits);
        JoinChange::Put(join)
    }

    fn merge(record: &mut Record, change: JoinChange) {
        match change {
            JoinChange::Put(join) => record.put(join),
            JoinChange::Owe(join) => record.owe(join),
            JoinChange::End(id, stream) => record.end(id, stream),
        }
    }

    #[test]
    fn contract_j1_a_join_that_is_reported_after_a_later_one_has_ended_gets_a_leave() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut join = loop {
            if let JoinChange::Put(join) = random_change(&mut rng) {
                break join;
            }
        };
        let mut record = Record::default();
        join.id.0 = 20;
        record.put(join.clone());
        record.end(join.id, join.place.stream);
        let (seen, late) = (record.head, JoinId(10, NodeId(2)));
        record.put(Join { id: late, ..join });
        assert_eq!(record.len(), 0);
        let (_, change) = record.since(seen).next().unwrap();
        assert!(matches!(change, JoinChange::End(id, NO_STREAM) if id == late));
    }

    #[test]
    fn contract_j1_copies_agree_whatever_the_order_of_the_changes() {
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut records: [Record; 3] = Default::default();
            for _ in 0..30 {
                merge(&mut records[rng.usize(..3)], random_change(&mut rng));
            }
            for (from, to) in [(0, 1), (1, 2), (2, 0), (0, 1), (1, 2)].repeat(2) {
                let mut changes = Vec::from_iter(records[from].since(0).map(|it| it.1));
                rng.shuffle(&mut changes);
                (changes.into_iter()).for_each(|change| merge(&mut records[to], change));
            }
            let joins = |record: &Record| Vec::from_iter(record.within("room@muc.test").cloned());
            let expected = joins(&records[0]);
            let unconfirmed = expected.iter().filter(|it| !it.place.is_confirmed).count();
            for record in &records {
                assert!(joins(record) == expected, "seed {seed}");
                assert_eq!(record.len(), expected.len(), "seed {seed}");
                assert_eq!(
                    record.usage.bytes,
                    expected.iter().map(Join::size).sum::<usize>()
                );
                let counted = record.domains().into_iter().map(|(_, count)| count);
                assert_eq!(counted.sum::<usize>(), unconfirmed, "seed {seed}");
            }
        }
    }
}
