//! The handle through which the node records and reads events.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use parking_lot::Mutex;
use switchyard_registry::{Incarnation, RegistrationId, Registry};

use super::event::{EventKind, WHOLE_NODE};
use super::proto::Event;
use super::timeline::Timeline;
use crate::signal::Signal;

/// This node's copy of the cluster's events. Clones share it, and no method waits for I/O.
#[derive(Clone, Default)]
pub(crate) struct EventLog(Arc<Shared>);

#[derive(Default)]
struct Shared {
    timeline: Mutex<Timeline>,
    changes: Signal,
    registry: OnceLock<Registry>,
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
        let incarnation = registry.routes().node(id).map(|it| it.incarnation);
        if incarnation.is_none() && kind == EventKind::NodeLeft {
            return;
        }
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
        self.record(kind, &node, cause, SystemTime::now());
    }

    /// False if a better report of the same happening is known.
    pub(super) fn insert(&self, event: Event) -> bool {
        let is_new = self.0.timeline.lock().insert(event);
        if is_new {
            self.0.changes.raise();
        }
        is_new
    }

    pub(super) fn merge(&self, events: Vec<Event>) {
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
        Some(self.0.timeline.lock().get(id)?.cause.clone())
    }

    pub(super) fn position(&self) -> u64 {
        self.0.timeline.lock().position()
    }

    /// The present position, and the events that have changed after `position`.
    pub(super) fn since(&self, position: u64) -> (u64, Vec<Event>) {
        let timeline = self.0.timeline.lock();
        (timeline.position(), timeline.since(position))
    }

    /// Waits for a change after `position`.
    pub(super) async fn changed(&self, position: u64) {
        while let seen = self.0.changes.count()
            && self.position() <= position
        {
            self.0.changes.changed(seen).await;
        }
    }
}
