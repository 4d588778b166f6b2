//! A bounded set of events. Copies that exchange their changes in any order become equal. No I/O.

use std::collections::BTreeMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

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
    /// The others are discarded after this many changes, because that sorts all events.
    pub(super) slack: usize,
}

impl Retention {
    pub(super) const DEFAULT: Self = Self {
        latest: 1000,
        each: 20,
        reserved: 500,
        slack: 1000,
    };

    pub(super) const fn max_events(self) -> usize {
        self.latest + 2 * self.reserved
    }
}

/// Which events another copy gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Scope {
    /// Those that this node has noticed itself.
    Own,
    All,
}

#[derive(Debug)]
pub(super) struct Timeline {
    retention: Retention,
    /// By the position of their last change, each with the narrowest scope that has it.
    events: BTreeMap<u64, (Scope, Arc<Event>)>,
    /// The keys of `events`, by id.
    positions: HashMap<String, u64>,
    position: u64,
    /// That of the last change in [`Scope::Own`].
    own_position: u64,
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
            events: BTreeMap::new(),
            positions: HashMap::default(),
            position: 0,
            own_position: 0,
            trimmed: 0,
            horizon: 0,
        }
    }

    /// Adds `event`, unless a better report of the same happening is known. True if it was added.
    pub(super) fn insert(&mut self, event: Event) -> bool {
        self.add(Arc::new(event), Scope::Own)
    }

    fn add(&mut self, event: Arc<Event>, scope: Scope) -> bool {
        let entry = self.positions.entry(event.id.clone());
        if let Entry::Occupied(at) = &entry {
            let known = self.events.get(at.get());
            if known.is_some_and(|(_, known)| rank(known) <= rank(&event)) {
                return false;
            }
            self.events.remove(at.get());
        }
        self.position += 1;
        if scope == Scope::Own {
            self.own_position = self.position;
        }
        entry.insert_entry(self.position);
        self.events.insert(self.position, (scope, event));
        if self.position - self.trimmed > self.retention.slack as u64 {
            self.trim();
        }
        true
    }

    /// Adds the events of another copy. True if that changed anything.
    pub(super) fn merge(&mut self, events: Vec<Arc<Event>>) -> bool {
        let (before, mut has_old) = (self.position, false);
        for event in events {
            let is_old = event.time_ms <= self.horizon;
            has_old |= self.add(event, Scope::All) && is_old;
        }
        // Otherwise two copies could return a discarded event to each other for ever.
        if has_old {
            self.trim();
        }
        self.position > before
    }

    pub(super) fn get(&self, id: &str) -> Option<&Event> {
        Some(&self.events.get(self.positions.get(id)?)?.1)
    }

    /// The position of the last change in `scope`.
    pub(super) const fn position(&self, scope: Scope) -> u64 {
        match scope {
            Scope::Own => self.own_position,
            Scope::All => self.position,
        }
    }

    /// The events in `scope` that have changed after `position`.
    pub(super) fn since(&self, position: u64, scope: Scope) -> Vec<Arc<Event>> {
        let changed = self.events.range(position.saturating_add(1)..);
        let changed = changed.filter(|(_, (own, _))| scope == Scope::All || *own == scope);
        changed.map(|(_, (_, event))| Arc::clone(event)).collect()
    }

    /// The latest `limit` events that are wanted, the oldest first.
    pub(super) fn latest(
        &mut self,
        limit: usize,
        is_wanted: impl Fn(&Event) -> bool,
    ) -> Vec<Event> {
        self.trim();
        let events = self.newest_first(is_wanted).into_iter().take(limit);
        events.rev().map(|(_, event)| event.clone()).collect()
    }

    fn newest_first(&self, is_wanted: impl Fn(&Event) -> bool) -> Vec<(u64, &Event)> {
        let events = self.events.iter().rev().map(|(at, (_, it))| (*at, &**it));
        let mut events: Vec<_> = events.filter(|(_, it)| is_wanted(it)).collect();
        events.sort_by(|(_, one), (_, other)| {
            (other.time_ms.cmp(&one.time_ms)).then_with(|| order(other).cmp(&order(one)))
        });
        events
    }

    fn trim(&mut self) {
        let has_changed = std::mem::replace(&mut self.trimmed, self.position) < self.position;
        if !has_changed || self.events.len() <= self.retention.latest {
            return;
        }
        let (mut groups, mut reserved) = (HashMap::default(), [0, 0]);
        let mut discarded = Vec::new();
        for (newer, (at, event)) in self.newest_first(|_| true).into_iter().enumerate() {
            let (is_major, owner) = match &*event.domain {
                "" => (true, &*event.node),
                domain => (event.is(EventKind::Takeover), domain),
            };
            let pool = &mut reserved[usize::from(is_major)];
            if *pool < self.retention.reserved
                && let group = groups.entry((is_major, owner)).or_insert(0)
                && *group < self.retention.each
            {
                (*group, *pool) = (*group + 1, *pool + 1);
            } else if newer >= self.retention.latest {
                discarded.push(at);
            }
        }
        for (_, event) in discarded.iter().filter_map(|at| self.events.remove(at)) {
            self.positions.remove(&event.id);
            self.horizon = self.horizon.max(event.time_ms);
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
    (step, &event.id)
}
