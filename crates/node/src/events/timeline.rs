//! A bounded set of events. Copies that exchange their changes in any order become equal. No I/O.

use std::cmp::Reverse;

use switchyard_listener::system::HashMap;

use super::event::EventKind;
use super::proto::Event;

/// Ends the cause of an event whose time is only the earliest possible one.
pub(super) const UNOBSERVED: &str = " at this time or later, unseen by any running node";

/// Which events are kept.
#[derive(Debug, Clone, Copy)]
pub(super) struct Retention {
    /// The latest events of any kind.
    pub(super) latest: usize,
    /// Each domain and node also keeps this many of its events, and as many of its takeovers, so
    /// that a flapping component cannot displace them.
    pub(super) each: usize,
    /// The limit on those for takeovers and nodes together, and again for all other kinds.
    pub(super) reserved: usize,
}

impl Retention {
    pub(super) const DEFAULT: Self = Self {
        latest: 1000,
        each: 20,
        reserved: 500,
    };

    pub(super) const fn max_events(self) -> usize {
        self.latest + 2 * self.reserved
    }
}

#[derive(Debug)]
pub(super) struct Timeline {
    retention: Retention,
    /// By id, each with the position of its last change.
    events: HashMap<String, (u64, Event)>,
    position: u64,
    /// The position at the last [`Self::trim`].
    trimmed: u64,
    /// The time of the newest event that was discarded.
    horizon: u64,
}

impl Default for Timeline {
    fn default() -> Self {
        Self::new(Retention::DEFAULT)
    }
}

impl Timeline {
    pub(super) fn new(retention: Retention) -> Self {
        Self {
            retention,
            events: HashMap::default(),
            position: 0,
            trimmed: 0,
            horizon: 0,
        }
    }

    /// Adds `event`, unless a better report of the same happening is known. True if it was added.
    pub(super) fn insert(&mut self, event: Event) -> bool {
        let known = self.get(&event.id);
        if known.is_some_and(|known| rank(known) <= rank(&event)) {
            return false;
        }
        self.position += 1;
        self.events.insert(event.id.clone(), (self.position, event));
        if self.position - self.trimmed > self.retention.latest as u64 / 4 {
            self.trim();
        }
        true
    }

    /// Adds the events of another copy. True if that changed anything.
    pub(super) fn merge(&mut self, events: Vec<Event>) -> bool {
        let (before, mut has_old) = (self.position, false);
        for event in events {
            let is_old = event.time_ms <= self.horizon;
            has_old |= self.insert(event) && is_old;
        }
        // Otherwise two copies could return a discarded event to each other for ever.
        if has_old {
            self.trim();
        }
        self.position > before
    }

    pub(super) fn get(&self, id: &str) -> Option<&Event> {
        self.events.get(id).map(|(_, event)| event)
    }

    pub(super) const fn position(&self) -> u64 {
        self.position
    }

    /// The events that have changed after `position`.
    pub(super) fn since(&self, position: u64) -> Vec<Event> {
        let changed = self.events.values().filter(|(at, _)| *at > position);
        changed.map(|(_, event)| event.clone()).collect()
    }

    /// The latest `limit` events that are wanted, the oldest first.
    pub(super) fn latest(
        &mut self,
        limit: usize,
        is_wanted: impl Fn(&Event) -> bool,
    ) -> Vec<Event> {
        self.trim();
        let events = self.newest_first(is_wanted).into_iter().take(limit);
        events.rev().cloned().collect()
    }

    fn newest_first(&self, is_wanted: impl Fn(&Event) -> bool) -> Vec<&Event> {
        let events = self.events.values().map(|(_, event)| event);
        let mut events: Vec<_> = events.filter(|it| is_wanted(it)).collect();
        events.sort_by_cached_key(|it| Reverse(order(it)));
        events
    }

    fn trim(&mut self) {
        let has_changed = std::mem::replace(&mut self.trimmed, self.position) < self.position;
        if !has_changed || self.events.len() <= self.retention.latest {
            return;
        }
        let (mut groups, mut reserved) = (HashMap::default(), [0, 0]);
        let mut discarded = Vec::new();
        for (newer, event) in self.newest_first(|_| true).into_iter().enumerate() {
            let (is_major, owner) = match &*event.domain {
                "" => (true, &*event.node),
                domain => (event.is(EventKind::Takeover), domain),
            };
            let group = groups.entry((is_major, owner)).or_insert(0);
            let pool = &mut reserved[usize::from(is_major)];
            if *group < self.retention.each && *pool < self.retention.reserved {
                (*group, *pool) = (*group + 1, *pool + 1);
            } else if newer >= self.retention.latest {
                discarded.push(event.id.clone());
            }
        }
        for id in discarded {
            let time = self.events.remove(&id).map_or(0, |(_, it)| it.time_ms);
            self.horizon = self.horizon.max(time);
        }
    }
}

/// Of two reports of one happening, the lesser is kept: one that has a cause, then one whose time
/// was observed, and then the earlier.
fn rank(event: &Event) -> impl Ord {
    (
        event.cause.is_empty(),
        event.cause.ends_with(UNOBSERVED),
        event.time_ms,
        &event.text,
    )
}

/// Within a millisecond, causes precede their effects.
fn order(event: &Event) -> impl Ord {
    let step = match event {
        it if it.domain.is_empty() => 0,
        it if it.is(EventKind::Connected) || it.is(EventKind::Draining) => 1,
        it if it.id.ends_with("/end") => 2,
        _ => 3,
    };
    (event.time_ms, step, &event.id)
}
