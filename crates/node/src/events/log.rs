//! The handle through which the node records and reads events.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use parking_lot::{Mutex, MutexGuard};
use switchyard_listener::system;
use switchyard_registry::{Incarnation, NodeId, RegistrationId, Registry};

use super::contacts::Contacts;
use super::event::{EventKind, WHOLE_NODE};
use super::proto::Event;
use super::timeline::{Scope, Timeline};
use crate::signal::Signal;

/// How many incarnations of this process are remembered.
const MAX_INCARNATIONS: usize = 16;
/// The most that a node saves, or pulls from one other node. A faster flood displaces most of its own
/// events anyway.
const BYTES_PER_SECOND: f64 = 256.0 * 1024.0;

/// The pause after copying so many bytes of events.
pub(super) fn pause_for(bytes: usize) -> Duration {
    Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND)
}

/// This node's copy of the cluster's events. Clones share it, and no method waits for I/O.
#[derive(Clone, Default)]
pub(crate) struct EventLog(Arc<Shared>);

#[derive(Default)]
struct Shared {
    timeline: Mutex<Timeline>,
    contacts: Mutex<Contacts>,
    changes: Signal,
    /// Those in [`Scope::Own`].
    own_changes: Signal,
    registry: OnceLock<Registry>,
    /// Those of this process, the newest first.
    incarnations: Mutex<Vec<Incarnation>>,
    takeovers: Mutex<TakeoverCounts>,
}

/// The takeovers in the cluster since this node started.
#[derive(Debug, Clone, Default)]
pub(crate) struct TakeoverCounts {
    pub(crate) total: u64,
    /// Only for configured domains.
    pub(crate) by_domain: BTreeMap<String, u64>,
}

/// A component's or an uplink's connection to this node.
#[derive(Debug, Clone)]
pub(crate) struct EventSource {
    pub(crate) registration: RegistrationId,
    pub(crate) domain: String,
    pub(crate) instance: String,
    pub(crate) address: String,
}

impl fmt::Debug for EventLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("EventLog")
    }
}

// === recording ===

impl EventLog {
    /// Names the node. Until then, nothing is recorded.
    pub(crate) fn attach(&self, registry: Registry) {
        self.0.registry.get_or_init(|| registry);
    }

    /// Records what has happened to a connection of this node.
    pub(crate) fn record(&self, kind: EventKind, of: &EventSource, cause: &str, at: SystemTime) {
        let Some(registry) = self.0.registry.get() else {
            return;
        };
        let id = registry.node_id();
        let incarnation = self.note_incarnation();
        if incarnation.is_none() && kind == EventKind::NodeLeft {
            return;
        }
        // A node that was paused or cut off reports late what the others have derived from its loss.
        let incarnation = self.last_listed(id, of.registration).or(incarnation);
        let subject = (id, incarnation.unwrap_or(Incarnation(0)), of.registration);
        let fields = Event {
            domain: of.domain.clone(),
            node: registry.name().to_owned(),
            instance: of.instance.clone(),
            address: of.address.clone(),
            cause: cause.to_owned(),
            ..Event::default()
        };
        self.insert(kind.event(subject, at, fields));
    }

    /// Returns the incarnation that the table lists for this node, and remembers it.
    pub(super) fn note_incarnation(&self) -> Option<Incarnation> {
        let registry = self.0.registry.get()?;
        let current = registry.routes().node(registry.node_id())?.incarnation;
        let mut known = self.0.incarnations.lock();
        if known.first() < Some(&current) {
            known.insert(0, current);
            known.truncate(MAX_INCARNATIONS);
        }
        Some(current)
    }

    /// The latest incarnation in which a connection of this node has an event.
    fn last_listed(&self, node: NodeId, row: RegistrationId) -> Option<Incarnation> {
        let (known, timeline) = (self.0.incarnations.lock(), self.0.timeline.lock());
        let has_event = |incarnation: &Incarnation| {
            let mut kinds = [EventKind::Connected, EventKind::Disconnected].into_iter();
            row != WHOLE_NODE
                && kinds.any(|kind| timeline.get(&kind.id((node, *incarnation, row))).is_some())
        };
        known.iter().copied().find(has_event)
    }

    /// Records what has happened to this node.
    pub(crate) fn record_node(&self, kind: EventKind, cause: &str) {
        self.record_domain(kind, "", cause);
    }

    /// Records what has happened to a domain on this node, but to none of its connections.
    pub(crate) fn record_domain(&self, kind: EventKind, domain: &str, cause: &str) {
        let node = EventSource {
            registration: WHOLE_NODE,
            domain: domain.to_owned(),
            instance: String::new(),
            address: String::new(),
        };
        self.record(kind, &node, cause, system::now());
    }

    /// The link to `peer` has opened, or has ended after its last response at `lost_at`.
    pub(crate) fn note_contact(&self, peer: Incarnation, lost_at: Option<SystemTime>) {
        self.contacts().note(peer, lost_at);
    }

    pub(super) fn contacts(&self) -> MutexGuard<'_, Contacts> {
        self.0.contacts.lock()
    }

    /// False if a better report of the same happening is known.
    pub(super) fn insert(&self, mut event: Event) -> bool {
        // A backdated end must not precede its start.
        if event.is(EventKind::UplinkDown)
            && let Some(start) = self
                .0
                .timeline
                .lock()
                .get(&event.id.replace("/end", "/start"))
        {
            event.time_ms = event.time_ms.max(start.time_ms + 1);
        }
        let is_new = self.0.timeline.lock().insert(event);
        if is_new {
            self.0.changes.raise();
            self.0.own_changes.raise();
        }
        is_new
    }

    pub(super) fn merge(&self, events: Vec<Event>) {
        let events = events.into_iter().map(Arc::new).collect();
        if self.0.timeline.lock().merge(events) {
            self.0.changes.raise();
        }
    }

    /// Sets the domains that have a counter of their own. Those that remain keep their counts.
    pub(crate) fn count_takeovers_of(&self, domains: impl Iterator<Item = String>) {
        let counts = &mut self.0.takeovers.lock().by_domain;
        let count = |domain: String| {
            let count = counts.get(&domain).copied();
            (domain, count.unwrap_or(0))
        };
        *counts = domains.map(count).collect();
    }

    pub(super) fn count_takeover(&self, domain: &str) {
        let mut counts = self.0.takeovers.lock();
        counts.total += 1;
        if let Some(count) = counts.by_domain.get_mut(domain) {
            *count += 1;
        }
    }
}

// === reading ===

impl EventLog {
    /// The latest `limit` events, of all domains and nodes or of one domain. The oldest is first.
    pub(crate) fn recent(&self, domain: Option<&str>, limit: usize) -> Vec<Event> {
        self.latest(limit, |it| domain.is_none_or(|domain| it.domain == domain))
    }

    pub(crate) fn latest(&self, limit: usize, is_wanted: impl Fn(&Event) -> bool) -> Vec<Event> {
        self.0.timeline.lock().latest(limit, is_wanted)
    }

    pub(crate) fn takeovers(&self) -> TakeoverCounts {
        self.0.takeovers.lock().clone()
    }

    pub(super) fn cause_of(&self, id: &str) -> Option<String> {
        Some(self.0.timeline.lock().get(id)?.cause.clone()).filter(|cause| !cause.is_empty())
    }

    pub(super) fn position(&self) -> u64 {
        self.0.timeline.lock().position(Scope::All)
    }

    /// The present position, and the events in `scope` that have changed after `position`.
    pub(super) fn since(&self, position: u64, scope: Scope) -> (u64, Vec<Arc<Event>>) {
        let timeline = self.0.timeline.lock();
        (timeline.position(scope), timeline.since(position, scope))
    }

    /// Waits for a change in `scope` after `position`.
    pub(super) async fn changed(&self, position: u64, scope: Scope) {
        let changes = match scope {
            Scope::Own => &self.0.own_changes,
            Scope::All => &self.0.changes,
        };
        let latest = || self.0.timeline.lock().position(scope);
        while let seen = changes.count()
            && latest() <= position
        {
            changes.changed(seen).await;
        }
    }
}
