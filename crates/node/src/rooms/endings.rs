//! Tells users of ended joins: their own, once they can be reached (contract J3), and those of
//! others that no room announces (J5).

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::join::{Join, JoinPhase};
use super::presence::{Occupant, RoomNotice};
use super::state::Rooms;

/// The departures that one occupant can be told of.
const MAX_MISSED: usize = 256;
/// Lets the room's response to a replay reach the user before the departures.
const MISSED_DELAY: Duration = Duration::from_millis(500);

impl Rooms {
    /// What the user must get at once in place of a `notice` that may not have arrived. `rejoins`
    /// is true if its sender is known to have `rejoin`.
    pub(super) fn replace_lost_notice(
        &mut self,
        (occupant, notice): (Arc<Occupant>, RoomNotice),
        rejoins: bool,
        now: Instant,
    ) -> Option<Bytes> {
        let is_known =
            self.domains.contains_key(&occupant.domain) || self.notices.has_ended(&occupant);
        match notice.bounces {
            _ if !notice.is_exit() => {}
            Some(bounces) => {
                self.notices
                    .keep(self.own, occupant, &notice, bounces.saturating_add(1), now)
            }
            None if !rejoins && !is_known => {}
            None if !self.is_in_room(&occupant) => return Some(notice.removal(0)),
            // The room's node may have yet to report the end.
            None if !rejoins => self.notices.keep(self.own, occupant, &notice, 0, now),
            None => {}
        }
        None
    }

    /// Sends the removals that are due, unless their users are back. Returns when the next is.
    pub(crate) fn resend_removals(&mut self, now: Instant) -> Option<Instant> {
        while let Some((occupant, removal)) = self.notices.take_due(now) {
            if !self.is_in_room(&occupant) {
                self.output.to_users.push(removal);
            }
        }
        self.notices.next_due()
    }

    /// Whether `occupant` has a join that was not refused.
    pub(super) fn is_in_room(&self, occupant: &Occupant) -> bool {
        let join = self.record.find(occupant);
        join.is_some_and(|it| it.phase != JoinPhase::Refused)
    }

    /// Queues the new departures for the occupants who remain.
    pub(super) fn share_departures(&mut self, now: Instant) {
        for (room, nicks) in self.notices.take_departures() {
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
