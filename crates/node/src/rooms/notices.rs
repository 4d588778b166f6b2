//! Remembers ended joins until the users concerned have been told (contract J3, J5).

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::Domain;
use switchyard_listener::internal::system::{HashMap, HashSet};
use switchyard_registry::NodeId;
use tokio::time::Instant;

use super::departures::Departures;
use super::join::{Join, JoinId, JoinLocation, JoinPhase};
use super::presence::{Occupant, Presence};
use super::usage::JoinUsage;
use crate::instances::InstanceStreamId;

/// Up to each number of bounces, the delay before a removal is sent again. They add up to a day. The
/// first bounce can come from a link that has only just recovered.
const RESEND_DELAYS: [(u32, Duration); 3] = [
    (1, Duration::from_millis(250)),
    (120, Duration::from_secs(5)),
    (2980, Duration::from_secs(30)),
];
const MAX_KEPT_BYTES: usize = 8 * 1024 * 1024;
const KEPT_OVERHEAD: usize = 256;
const MAX_ENDED: usize = 4096;
const MAX_UNANSWERED: usize = 256;
/// A leave that arrives this soon after the end of a join has caused that end on its way.
const LEAVE_TRANSIT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Notices {
    /// The removals to send again, under ids of their own.
    kept: HashMap<JoinId, (Instant, Arc<Occupant>, Bytes)>,
    due: BTreeSet<(Instant, JoinId)>,
    usage: JoinUsage,
    count: u64,
    /// The latest ended joins.
    ended: HashMap<Arc<Occupant>, EndedJoin>,
    ended_order: VecDeque<(JoinId, Arc<Occupant>)>,
    /// The latest leaves that have reached the room that knew the user, newest first.
    unanswered: VecDeque<(InstanceStreamId, Arc<Occupant>)>,
    pub(super) departures: Departures,
}

struct EndedJoin {
    id: JoinId,
    at: Instant,
    location: JoinLocation,
    nick: Option<Arc<str>>,
    /// Of its presence, unless the room had refused that.
    checksum: Option<u32>,
    /// The other occupants may still list it.
    is_listed: bool,
    /// The stream whose room had accepted it, and announces its leave.
    stream: Option<InstanceStreamId>,
}

impl Notices {
    /// `was_listed` is true if a room had once accepted `join`.
    pub(super) fn ended(&mut self, join: &Join, was_listed: bool, now: Instant) {
        let ended = EndedJoin {
            id: join.id,
            at: now,
            location: join.location,
            nick: join.presence.nick.clone(),
            checksum: (join.phase != JoinPhase::Refused)
                .then(|| crc32fast::hash(join.presence.bytes())),
            is_listed: was_listed,
            stream: (join.phase != JoinPhase::Replayed).then_some(join.location.stream),
        };
        self.ended.insert(Arc::clone(&join.occupant), ended);
        self.ended_order
            .push_back((join.id, Arc::clone(&join.occupant)));
        if self.ended_order.len() > MAX_ENDED
            && let Some((id, oldest)) = self.ended_order.pop_front()
            && self.ended.get(&oldest).is_some_and(|it| it.id == id)
        {
            self.ended.remove(&oldest);
        }
    }

    /// The join of `occupant` has ended, and the leave has reached `stream` or no instance.
    pub(super) fn left(&mut self, occupant: &Arc<Occupant>, stream: Option<InstanceStreamId>) {
        let Some(ended) = self.ended.get_mut(occupant) else {
            return;
        };
        if let Some(stream) = stream.filter(|it| ended.stream == Some(*it)) {
            self.unanswered.truncate(MAX_UNANSWERED - 1);
            self.unanswered.push_front((stream, Arc::clone(occupant)));
        } else if std::mem::take(&mut ended.is_listed)
            && let Some(nick) = &ended.nick
        {
            self.departures.add(&occupant.room, nick);
        }
    }

    /// The room has responded to the leave of `occupant`.
    pub(super) fn announced(&mut self, occupant: &Occupant) {
        if let Some(ended) = self.ended.get_mut(occupant) {
            ended.is_listed = false;
        }
    }

    /// A join has moved away from `stream`, which may have hung or died with leaves in its input.
    pub(super) fn replaced(&mut self, stream: InstanceStreamId) {
        for (reached, occupant) in std::mem::take(&mut self.unanswered) {
            match reached == stream {
                true => self.left(&occupant, None),
                false => self.unanswered.push_back((reached, occupant)),
            }
        }
    }

    pub(super) fn has_just_ended(&self, occupant: &Occupant, now: Instant) -> bool {
        let ended = self.ended.get(occupant);
        ended.is_some_and(|ended| now < ended.at + LEAVE_TRANSIT)
    }

    /// The last join of `occupant`, if it has ended recently.
    pub(super) fn last_join(&self, occupant: &Occupant) -> Option<(JoinId, JoinLocation)> {
        self.ended
            .get(occupant)
            .map(|ended| (ended.id, ended.location))
    }

    /// The nickname of the [last join](Self::last_join) of `occupant`.
    pub(super) fn last_nick(&self, occupant: &Occupant) -> Option<&str> {
        self.ended.get(occupant)?.nick.as_deref()
    }

    /// Whether `join` was the [last join](Self::last_join) of `occupant`, and was not refused.
    pub(super) fn was_last(&self, occupant: &Occupant, join: &Presence) -> bool {
        let ended = self.ended.get(occupant);
        ended.is_some_and(|ended| ended.checksum == Some(crc32fast::hash(join.bytes())))
    }

    pub(super) fn has_ended(&self, occupant: &Occupant) -> bool {
        self.ended.contains_key(occupant)
    }

    pub(super) fn has_ended_at(&self, domain: &Domain) -> bool {
        self.ended.keys().any(|occupant| occupant.domain == *domain)
    }

    /// Keeps `removal`, which has bounced that often. `node` is this node.
    pub(super) fn keep(
        &mut self,
        node: NodeId,
        occupant: Arc<Occupant>,
        removal: Bytes,
        bounces: u32,
        now: Instant,
    ) {
        let Some((_, delay)) = RESEND_DELAYS.into_iter().find(|it| bounces <= it.0) else {
            return;
        };
        self.count += 1;
        let time = self.count;
        let (id, size) = (JoinId { time, node }, 2 * removal.len() + KEPT_OVERHEAD);
        self.usage.add(id, &occupant, size);
        self.due.insert((now + delay, id));
        self.kept.insert(id, (now + delay, occupant, removal));
        while let Some(id) = self.usage.newest_over(MAX_KEPT_BYTES) {
            self.take(id);
        }
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.due.first().map(|it| it.0)
    }

    pub(super) fn take_due(&mut self, now: Instant) -> Option<(Arc<Occupant>, Bytes)> {
        let (_, id) = *self.due.first().filter(|it| it.0 <= now)?;
        self.take(id)
    }

    /// The removals that are kept, the next one first. Each occupant has one, so that restarts
    /// do not multiply them.
    pub(super) fn removals(&self) -> impl Iterator<Item = &Bytes> {
        let kept = self.due.iter().filter_map(|(_, id)| self.kept.get(id));
        let mut seen = HashSet::default();
        kept.filter_map(move |(_, occupant, removal)| seen.insert(occupant).then_some(removal))
    }

    fn take(&mut self, id: JoinId) -> Option<(Arc<Occupant>, Bytes)> {
        self.usage.remove(id);
        let (due, occupant, removal) = self.kept.remove(&id)?;
        self.due.remove(&(due, id));
        Some((occupant, removal))
    }
}
