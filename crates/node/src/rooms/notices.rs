//! Tells users of ended joins: their own, once they can be reached (contract J3), and those of
//! others that no room announces (J5).

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::join::{Join, JoinId, JoinPhase};
use super::presence::{Occupant, RoomNotice};
use super::state::Rooms;
use super::usage::JoinUsage;
use crate::instances::InstanceStreamId;

/// Up to each number of bounces, the delay before a removal is sent again. They add up to a day.
const RESEND_DELAYS: [(u32, Duration); 2] = [
    (120, Duration::from_secs(5)),
    (2980, Duration::from_secs(30)),
];
const MAX_KEPT_BYTES: usize = 8 * 1024 * 1024;
const KEPT_OVERHEAD: usize = 256;
const MAX_ENDED: usize = 4096;
/// The departures that one occupant can be told of.
const MAX_MISSED: usize = 256;
/// Lets the room's response to a replay reach the user before the departures.
const MISSED_DELAY: Duration = Duration::from_millis(500);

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
    /// By room: the nicknames that have gone since the last [`Rooms::trim`].
    departures: HashMap<Box<str>, Vec<Arc<str>>>,
}

struct EndedJoin {
    id: JoinId,
    /// Present while the other occupants may still list it.
    nick: Option<String>,
    /// The stream whose room had accepted it, and announces its leave.
    stream: Option<InstanceStreamId>,
}

impl Notices {
    /// `was_listed` is true if a room had once accepted `join`.
    pub(super) fn ended(&mut self, join: &Join, was_listed: bool) {
        let ended = EndedJoin {
            id: join.id,
            nick: was_listed.then(|| join.presence.nick()).flatten(),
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
            self.unanswered.truncate(MAX_MISSED - 1);
            self.unanswered.push_front((stream, Arc::clone(occupant)));
        } else if let Some(nick) = ended.nick.take() {
            self.departed(occupant, &nick);
        }
    }

    /// The room has responded to the leave of `occupant`.
    pub(super) fn announced(&mut self, occupant: &Occupant) {
        if let Some(ended) = self.ended.get_mut(occupant) {
            ended.nick = None;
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

    /// No room announces that `occupant` has gone.
    pub(super) fn departed(&mut self, occupant: &Occupant, nick: &str) {
        let nicks = self.departures.entry(occupant.room.clone()).or_default();
        nicks.push(nick.into());
    }

    fn take(&mut self, id: JoinId) -> Option<(Arc<Occupant>, Bytes)> {
        self.usage.remove(id);
        let (due, occupant, removal) = self.kept.remove(&id)?;
        self.due.remove(&(due, id));
        Some((occupant, removal))
    }
}

impl Rooms {
    /// What the user must get at once in place of a `notice` that may not have arrived. `rejoins`
    /// is true if its sender is known to have `rejoin`.
    pub(super) fn replace_lost_notice(
        &mut self,
        (occupant, notice): (Arc<Occupant>, RoomNotice),
        rejoins: bool,
        now: Instant,
    ) -> Option<Bytes> {
        let is_known = self.domains.contains_key(&occupant.domain)
            || self.notices.ended.contains_key(&occupant);
        match notice.bounces {
            _ if !notice.is_exit() => {}
            Some(bounces) => self.keep(occupant, &notice, bounces.saturating_add(1), now),
            None if !rejoins && !is_known => {}
            None if !self.is_in_room(&occupant) => return Some(notice.removal(0)),
            // The room's node may have yet to report the end.
            None if !rejoins => self.keep(occupant, &notice, 0, now),
            None => {}
        }
        None
    }

    fn keep(&mut self, occupant: Arc<Occupant>, notice: &RoomNotice, bounces: u32, now: Instant) {
        let Some((_, delay)) = RESEND_DELAYS.into_iter().find(|it| bounces <= it.0) else {
            return;
        };
        let (notices, removal) = (&mut self.notices, notice.removal(bounces));
        notices.count += 1;
        let (time, node) = (notices.count, self.own);
        let (id, size) = (JoinId { time, node }, 2 * removal.len() + KEPT_OVERHEAD);
        notices.usage.add(id, &occupant, size);
        notices.due.insert((now + delay, id));
        notices.kept.insert(id, (now + delay, occupant, removal));
        while let Some(id) = notices.usage.newest_over(MAX_KEPT_BYTES) {
            notices.take(id);
        }
    }

    /// Sends the removals that are due, unless their users are back. Returns when the next is.
    pub(crate) fn resend_removals(&mut self, now: Instant) -> Option<Instant> {
        loop {
            let (due, id) = *self.notices.due.first()?;
            if now < due {
                return Some(due);
            }
            let (occupant, removal) = self.notices.take(id)?;
            if !self.is_in_room(&occupant) {
                self.output.to_users.push(removal);
            }
        }
    }

    /// Whether `occupant` has a join that was not refused.
    pub(super) fn is_in_room(&self, occupant: &Occupant) -> bool {
        let join = self.record.find(occupant);
        join.is_some_and(|it| it.phase != JoinPhase::Refused)
    }

    /// Queues the new departures for the occupants who remain.
    pub(super) fn share_departures(&mut self, now: Instant) {
        for (room, nicks) in std::mem::take(&mut self.notices.departures) {
            let others = self.record.in_room(&room);
            let others = others.filter(|it| self.record.is_confirmed(it.id));
            for join in Vec::from_iter(others.cloned()) {
                self.update_progress(join.id, |it| {
                    let room = MAX_MISSED.saturating_sub(it.missed.len());
                    it.missed.extend(nicks.iter().take(room).cloned());
                });
                self.check_soon(&join, now);
            }
        }
    }

    /// Tells the user of a confirmed `join` who has gone, or returns when to do so.
    pub(super) fn tell_departures(&mut self, join: &Join, now: Instant) -> Option<Instant> {
        let (due, missed) = self.update_progress(join.id, |it| {
            let has_missed = !it.missed.is_empty();
            let due = has_missed.then(|| *it.missed_due.get_or_insert(now + MISSED_DELAY));
            match it.missed_due.take_if(|at| *at <= now) {
                Some(_) => (None, std::mem::take(&mut it.missed)),
                None => (due, Vec::new()),
            }
        });
        let mut told = HashSet::new();
        for nick in missed {
            // Another client can have the same nickname, or the user can be back.
            if !self.record.has_nick(&join.occupant.room, &nick) && told.insert(Arc::clone(&nick)) {
                self.output.to_users.push(join.occupant.departure(&nick));
            }
        }
        due
    }
}
