//! The departures that a room's occupants have yet to hear of (contract J5). No I/O.
//!
//! Each goes to every occupant, so a large room can owe millions of stanzas. A room therefore keeps
//! each nickname once, and its stanzas are built only as fast as their receivers take them.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::internal::system::{HashMap, HashSet};
use tokio::time::Instant;

use super::join::{Join, JoinId};
use super::record::JoinRecord;

/// How long departures are collected, and how long a room pauses if no occupant could be told.
pub(super) const DELAY: Duration = Duration::from_millis(500);
/// The stanzas and occupants that one step handles.
const STEP_SIZE: usize = 1024;
const STEP_INTERVAL: Duration = Duration::from_millis(1);
/// The pause after a step that could tell nobody.
const BUSY_INTERVAL: Duration = Duration::from_millis(5);
const MAX_BYTES: usize = 16 * 1024 * 1024;
const NICK_OVERHEAD: usize = 64;

#[derive(Default)]
pub(super) struct Departures {
    rooms: HashMap<Arc<str>, RoomDepartures>,
    /// The rooms that have no time yet.
    unscheduled: Vec<Arc<str>>,
    due: BTreeSet<(Instant, Arc<str>)>,
    next_step: Option<Instant>,
    bytes: usize,
}

#[derive(Default)]
struct RoomDepartures {
    /// Those that wait for the next pass over the occupants.
    new: BTreeSet<Arc<str>>,
    nicks: Vec<Arc<str>>,
    /// Each occupant with the number of `nicks` that it no longer needs.
    occupants: VecDeque<(JoinId, usize)>,
    /// How many of them the current pass has yet to visit.
    unvisited: usize,
    /// When an occupant was last told anything.
    progressed_at: Option<Instant>,
}

impl Departures {
    /// No room announces that `nick` has gone.
    pub(super) fn add(&mut self, room: &str, nick: &Arc<str>) {
        if self.bytes + size(room, nick) > MAX_BYTES {
            return;
        }
        let state = self.rooms.entry(room.into()).or_insert_with_key(|room| {
            self.unscheduled.push(Arc::clone(room));
            RoomDepartures::default()
        });
        if state.new.insert(Arc::clone(nick)) {
            self.bytes += size(room, nick);
        }
    }

    /// Starts the timers of new rooms. False if there were none.
    pub(super) fn schedule(&mut self, now: Instant) -> bool {
        let rooms = std::mem::take(&mut self.unscheduled);
        let has_any = !rooms.is_empty();
        self.due
            .extend(rooms.into_iter().map(|room| (now + DELAY, room)));
        has_any
    }

    /// When [`Self::step`] has work.
    pub(super) fn next_due(&self) -> Option<Instant> {
        Some(self.due.first()?.0).max(self.next_step)
    }

    /// Builds a bounded number of the stanzas that are due, for the occupants who are ready.
    pub(super) fn step(
        &mut self,
        record: &JoinRecord,
        is_ready: &mut dyn FnMut(&Join) -> bool,
        now: Instant,
    ) -> Vec<Bytes> {
        let (mut stanzas, mut budget) = (Vec::new(), STEP_SIZE);
        while budget > 0
            && self.next_due().is_some_and(|at| at <= now)
            && let Some((_, room)) = self.due.pop_first()
            && let Some(state) = self.rooms.get_mut(&room)
        {
            if state.unvisited == 0 {
                state.start_pass(&room, record);
            }
            budget -= 1;
            let pause = state.visit(record, is_ready, &mut budget, &mut stanzas, now);
            if state.unvisited == 0 {
                self.bytes -= state.end_pass(&room);
            }
            match state.nicks.is_empty() && state.new.is_empty() {
                true => drop(self.rooms.remove(&room)),
                false => drop(self.due.insert((now + pause, room))),
            }
        }
        if budget < STEP_SIZE {
            self.next_step = Some(now + STEP_INTERVAL);
        }
        stanzas
    }
}

impl RoomDepartures {
    fn start_pass(&mut self, room: &str, record: &JoinRecord) {
        if !self.new.is_empty() {
            let listed: HashSet<JoinId> = self.occupants.iter().map(|(id, _)| *id).collect();
            let ids = record.in_room(room).map(|join| join.id);
            let others = ids.filter(|id| record.is_confirmed(*id) && !listed.contains(id));
            self.occupants
                .extend(others.map(|id| (id, self.nicks.len())));
            self.nicks.extend(std::mem::take(&mut self.new));
        }
        self.unvisited = self.occupants.len();
    }

    /// Continues the pass within `budget`, and returns the pause before the next call.
    fn visit(
        &mut self,
        record: &JoinRecord,
        is_ready: &mut dyn FnMut(&Join) -> bool,
        budget: &mut usize,
        stanzas: &mut Vec<Bytes>,
        now: Instant,
    ) -> Duration {
        while *budget > 0
            && self.unvisited > 0
            && let Some((id, told)) = self.occupants.front_mut()
        {
            let join = record.get(*id).filter(|_| record.is_confirmed(*id));
            match join.map(|join| (join, is_ready(join))) {
                None => drop(self.occupants.pop_front()),
                Some((_, false)) => self.occupants.rotate_left(1),
                Some((join, true)) => {
                    let nicks = &self.nicks[*told..self.nicks.len().min(*told + *budget)];
                    // Another client can have the same nickname, or the user can be back.
                    let gone = nicks
                        .iter()
                        .filter(|nick| !record.has_nick(&join.occupant.room, nick));
                    stanzas.extend(gone.map(|nick| join.occupant.departure(nick)));
                    (*told, *budget) = (*told + nicks.len(), *budget - nicks.len());
                    self.progressed_at = Some(now);
                    if *told < self.nicks.len() {
                        break;
                    }
                    self.occupants.pop_front();
                }
            }
            (self.unvisited, *budget) = (self.unvisited - 1, budget.saturating_sub(1));
        }
        match self.progressed_at.map(|at| now - at) {
            Some(Duration::ZERO) if self.unvisited > 0 => STEP_INTERVAL,
            Some(idle) if idle < DELAY && !self.occupants.is_empty() => BUSY_INTERVAL,
            _ if self.unvisited > 0 => BUSY_INTERVAL,
            _ => DELAY,
        }
    }

    /// Forgets the nicknames that nobody needs any more, and returns their size.
    fn end_pass(&mut self, room: &str) -> usize {
        let needed_from = self.occupants.iter().map(|(_, told)| *told).min();
        let count = needed_from.unwrap_or(self.nicks.len());
        self.occupants
            .iter_mut()
            .for_each(|(_, told)| *told -= count);
        self.nicks
            .drain(..count)
            .map(|nick| size(room, &nick))
            .sum()
    }
}

const fn size(room: &str, nick: &str) -> usize {
    NICK_OVERHEAD + room.len() + nick.len()
}
