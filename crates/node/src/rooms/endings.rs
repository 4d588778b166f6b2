//! Tells users of ended joins: their own, once they can be reached (contract J3), and those of
//! others that no room announces (J5).

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::departures::DELAY;
use super::join::{Join, JoinPhase};
use super::presence::{Occupant, RoomNotice};
use super::state::Rooms;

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

    /// Tells some occupants who has gone, and returns when to continue. `is_clear` says whether a
    /// stanza for an occupant would be sent without waiting.
    pub(crate) fn tell_departures(
        &mut self,
        is_clear: &mut dyn FnMut(&Occupant) -> bool,
        now: Instant,
    ) -> Option<Instant> {
        let mut is_ready = |join: &Join| {
            let domain = self.domains.get(&join.occupant.domain);
            let is_back = domain
                .filter(|_| join.phase == JoinPhase::Joined)
                .is_some_and(|domain| {
                    let mut connected = domain.members.iter().filter(|member| member.is_connected);
                    // The room's response to a replay must reach the user first.
                    domain
                        .joins
                        .get(&join.id)
                        .is_some_and(|since| *since + DELAY <= now)
                        && !domain.is_cut_off
                        && connected.any(|member| member.is_at(&join.location))
                });
            is_back && is_clear(&join.occupant)
        };
        let departures = &mut self.notices.departures;
        self.output
            .to_users
            .extend(departures.step(&self.record, &mut is_ready, now));
        departures.next_due()
    }
}
