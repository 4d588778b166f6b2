//! Dates the end of an uplink whose node was lost. The table shows that only when the lease has
//! expired, or when the cluster runs again. No I/O.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use switchyard_registry::{Delta, Incarnation, IncarnationEnd, TableChange};

use super::event::EventKind;
use super::proto::Event;
use super::timeline::UNOBSERVED;
use crate::timers::SHORT_LEASE;
use crate::units::unix_millis;

const MAX_CONTACTS: usize = 1024;

/// The incarnations that this process has had a link to. One without a link now has the time at
/// which it last responded.
#[derive(Default)]
pub(super) struct Contacts(BTreeMap<Incarnation, Option<SystemTime>>);

/// What this process knows about its own past.
pub(super) struct Observer {
    /// Its first incarnation.
    pub(super) first: Incarnation,
    /// The time of the last event before it started.
    pub(super) last_event_ms: Option<u64>,
    pub(super) lease: Duration,
}

impl Contacts {
    pub(super) fn note(&mut self, peer: Incarnation, lost_at: Option<SystemTime>) {
        self.0.insert(peer, lost_at);
        if self.0.len() > MAX_CONTACTS {
            self.0.pop_first();
        }
    }

    /// Moves the `uplink_down` of a failed node back to that node's last sign of life.
    pub(super) fn backdate(&self, event: &mut Event, delta: &Delta, observer: &Observer) {
        if !event.is(EventKind::UplinkDown) || event.cause.is_empty() {
            return;
        }
        let holder = delta.changes.iter().find_map(|change| match change {
            TableChange::Removed(row) if *row.node_name == *event.node => Some(&row.registration),
            _ => None,
        });
        let Some(holder) = holder else {
            return;
        };
        let has_expired = delta.changes.iter().any(|change| {
            matches!(change, TableChange::NodeGone { id, ending: IncarnationEnd::LeaseExpired, .. } if *id == holder.node)
        });
        let is_older = holder.incarnation < observer.first;
        let since = match self.0.get(&holder.incarnation) {
            Some(Some(lost_at)) => unix_millis(*lost_at),
            Some(None) if has_expired && observer.lease <= SHORT_LEASE => event
                .time_ms
                .saturating_sub(observer.lease.as_millis() as u64),
            None if is_older => {
                let Some(last) = observer.last_event_ms else {
                    return;
                };
                let cause = format!("{} was lost{UNOBSERVED}", event.node);
                *event = EventKind::UplinkDown.with_cause(std::mem::take(event), &cause);
                last + 1
            }
            _ => return,
        };
        event.time_ms = event.time_ms.min(since);
    }
}
