//! Tells users of ended joins: their own, once they can be reached (contract J3), and those of
//! others that no room announces (J5). Also finds the sessions that have ended unnoticed.

use std::sync::Arc;

use bytes::Bytes;
use switchyard_listener::Domain;
use tokio::time::Instant;

use super::departures::DELAY;
use super::guards::sessions::{CheckSender, checkable_at};
use super::join::{Join, JoinPhase};
use super::presence::{Occupant, Presence, RoomNotice};
use super::state::Rooms;
use crate::instances::InstanceStreamId;
use crate::stanzas::stanzas_in;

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
                let bounces = bounces.saturating_add(1);
                self.notices
                    .keep(self.own, occupant, notice.removal(bounces), bounces, now);
            }
            None if !rejoins && !is_known => {}
            None if !self.is_in_room(&occupant) => return Some(notice.removal(0)),
            // The room's node may have yet to report the end.
            None if !rejoins => self
                .notices
                .keep(self.own, occupant, notice.removal(0), 0, now),
            None => {}
        }
        None
    }

    /// Whether `domain` has joins, or has had some lately. Its instances then have `rejoin`.
    pub(super) fn has_recorded(&self, domain: &Domain) -> bool {
        self.domains.contains_key(domain) || self.notices.has_ended_at(domain)
    }

    /// No room gets this join. Its user is told once the record has had time to catch up, unless it
    /// then shows a later join.
    pub(super) fn join_dropped(&mut self, occupant: Arc<Occupant>, join: &Presence, now: Instant) {
        self.notices
            .keep(self.own, occupant, join.removal(), 0, now);
    }

    /// Ends the joins that this node has recorded after `copied_until`, and returns their removals.
    /// Their instances may reconnect to nodes that could neither replay them nor tell their users.
    /// The joins of an instance that has already resumed elsewhere stay: its cookie has taken them along.
    pub(super) fn end_uncopied(
        &mut self,
        domain: &Domain,
        copied_until: u64,
        now: Instant,
    ) -> Vec<Bytes> {
        let state = self.domains.get(domain);
        let ended = state.and_then(|state| Some(state.last_end.as_ref()?.stream));
        let ids = state.into_iter().flat_map(|state| state.joins.keys().rev());
        let joins = ids
            .take_while(|id| id.time > copied_until)
            .filter_map(|id| self.record.get(*id))
            .filter(|join| {
                let plain = InstanceStreamId(self.own.0, join.location.connection.1.0);
                let stream = join.location.stream;
                (stream == plain || Some(stream) == ended || self.is_local(join))
                    && (join.id.node == self.own || join.location.moves == 0)
                    && join.phase != JoinPhase::Refused
            });
        let mut removals = Vec::new();
        for join in Vec::from_iter(joins.cloned()) {
            self.inject_leave(&join, now);
            self.end_and_notify(&join, now);
            removals.append(&mut self.output.to_users);
        }
        removals
    }

    /// `join` has ended. If no room had it, a node may have ended it and sent a notice.
    pub(super) fn keep_notice(&mut self, join: &Join, now: Instant) {
        let is_lost = match join.phase {
            JoinPhase::Refused => false,
            JoinPhase::Replayed => true,
            _ => self.update_progress(join.id, |it| it.lost_at.is_some()),
        };
        if is_lost && let Some(domain) = self.domains.get_mut(&join.occupant.domain) {
            let removal = || join.presence.removal();
            domain.recent_notices.add(&join.occupant, removal, now);
        }
    }

    /// The notices that a failing uplink can still have lost.
    pub(super) fn recent_notices(&self) -> impl Iterator<Item = &Bytes> {
        let domains = self.domains.values();
        domains.flat_map(|domain| domain.recent_notices.iter())
    }

    /// Keeps a `removal` that a node could not send before it stopped.
    pub(super) fn restore_removal(&mut self, removal: Bytes, now: Instant) {
        let stanzas = stanzas_in(&removal);
        let notice = stanzas
            .first()
            .and_then(|it| RoomNotice::parse(&removal, it));
        if let Some((occupant, _)) = notice {
            self.notices.keep(self.own, occupant, removal, 0, now);
        }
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

    /// This node has filled its record. It `has_missed_gap` if no node was serving, or if the others
    /// [owe session checks](Self::owes_session_checks).
    pub(super) fn note_start(&mut self, has_missed_gap: bool) {
        for domain in self.domains.values_mut() {
            domain.sessions.note_start(has_missed_gap);
        }
    }

    /// Also during a gap, which can end before a starting node has seen it.
    pub(super) fn owes_session_checks(&self) -> bool {
        self.domains
            .values()
            .any(|domain| domain.is_cut_off || domain.sessions.is_owed())
    }

    /// The bounces that show the sessions of `occupants` gone may not have reached their instance.
    ///
    /// If one has ended its join, that instance still needs the leave. Any other may be outdated, so
    /// its check is repeated.
    pub(super) fn session_ends_lost(&mut self, occupants: &[Arc<Occupant>], now: Instant) {
        for occupant in occupants {
            if let Some(nick) = self.notices.last_nick(occupant) {
                self.keep_leave(Arc::clone(occupant), &occupant.leave(nick), now);
            }
        }
        for same in occupants.chunk_by(|a, b| a.domain == b.domain) {
            if let Some(domain) = self.domains.get_mut(&same[0].domain) {
                let joins = same
                    .iter()
                    .filter_map(|occupant| self.record.find(occupant));
                domain.sessions.request(joins.map(|join| join.id), now);
            }
        }
    }

    /// Sends some of the session checks that are due, and returns when to continue. `is_clear` is as
    /// for [`Self::tell_departures`].
    pub(crate) fn check_sessions(
        &mut self,
        is_clear: &mut dyn FnMut(&Occupant) -> bool,
        now: Instant,
    ) -> Option<Instant> {
        let steps = self.domains.values_mut().filter_map(|domain| {
            let check = |id, sender| {
                let Some(join) = self
                    .record
                    .get(id)
                    .filter(|join| join.phase != JoinPhase::Refused)
                else {
                    return true;
                };
                let Some(instance) = checkable_at(join, &domain.members) else {
                    return false;
                };
                let is_sender = sender == CheckSender::Holder(self.own)
                    || sender == CheckSender::InstanceNode && instance.is_local;
                if is_sender {
                    if !is_clear(&join.occupant) {
                        return false;
                    }
                    self.output.to_users.push(join.occupant.session_check());
                }
                true
            };
            domain.sessions.step(check, now)
        });
        steps.min()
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
