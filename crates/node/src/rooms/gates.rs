//! Holds a user's stanzas until the room has accepted the replayed join, as the client did the
//! first time.
//!
//! biboumi discards a message without an error if it arrives while the IRC connection is still
//! opening.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use switchyard_listener::{Delivery, Domain};
use tokio::time::Instant;

use super::join::{Join, JoinId};
use super::usage::JoinUsage;
use crate::instances::InstanceStreamId;

/// How long stanzas wait if the instance has sent their user nothing.
const SILENT_WAIT: Duration = Duration::from_secs(3);
/// How long they wait if it has sent the user something.
const ADDRESSED_WAIT: Duration = Duration::from_secs(15);
/// A connector starts its command only after the replay, and by default gives it a minute to
/// connect.
const COMMAND_WAIT: Duration = Duration::from_secs(60).saturating_add(ADDRESSED_WAIT);
const MAX_BYTES: usize = 4 * 1024 * 1024;
const DELIVERY_OVERHEAD: usize = 128;
const MAX_ADDRESSED: usize = 64 * 1024;

#[derive(Default)]
pub(crate) struct Gates {
    /// The closed gates, each with the time of its replay and the stanzas that it holds.
    closed: HashMap<JoinId, (Instant, Vec<Delivery>)>,
    /// The bare JIDs that instances have written to while any gate was closed.
    addressed: HashSet<Box<str>>,
    held: JoinUsage,
    released: Vec<ReleasedDelivery>,
}

/// Stanzas that have left a gate.
pub(crate) struct ReleasedDelivery {
    pub(crate) domain: Domain,
    /// `None` if they must be routed again.
    pub(crate) stream: Option<InstanceStreamId>,
    pub(crate) delivery: Delivery,
}

impl Gates {
    pub(crate) fn is_any_closed(&self) -> bool {
        !self.closed.is_empty()
    }

    pub(super) fn is_closed(&self, id: JoinId) -> bool {
        self.closed.contains_key(&id)
    }

    pub(super) fn close(&mut self, id: JoinId, now: Instant) {
        self.closed.entry(id).or_insert((now, Vec::new()));
    }

    /// When the gate of `join` opens without the room's response, if it is closed.
    pub(super) fn deadline(&self, join: &Join, is_command: bool) -> Option<Instant> {
        let wait = match self.addressed.contains(join.occupant.bare_user()) {
            _ if is_command => COMMAND_WAIT,
            true => ADDRESSED_WAIT,
            false => SILENT_WAIT,
        };
        Some(self.closed.get(&join.id)?.0 + wait)
    }

    /// Releases the stanzas of `join` to `stream`.
    pub(super) fn open(&mut self, join: &Join, stream: Option<InstanceStreamId>) {
        let held = self.closed.remove(&join.id).into_iter().flat_map(|it| it.1);
        self.held.remove(join.id);
        for delivery in held {
            self.released.push(ReleasedDelivery {
                domain: join.occupant.domain.clone(),
                stream,
                delivery,
            });
        }
        if self.closed.is_empty() && !self.addressed.is_empty() {
            self.addressed = HashSet::new();
        }
    }

    /// Keeps `delivery` behind the gate of `join`.
    pub(super) fn hold(&mut self, join: &Join, delivery: Delivery, now: Instant) {
        let was_closed = self.is_closed(join.id);
        let size = delivery.bytes.len() + DELIVERY_OVERHEAD;
        self.held.add(join.id, &join.occupant, size);
        let gate = self.closed.entry(join.id).or_insert((now, Vec::new()));
        gate.1.push(delivery);
        if !was_closed {
            self.open(join, Some(join.location.stream));
        }
    }

    /// The gate to open next, while the gates are above their byte limit.
    pub(super) fn excess(&self) -> Option<JoinId> {
        self.held.newest_over(MAX_BYTES)
    }

    /// An instance has sent a stanza to `user`, so it is probably working on the join.
    pub(crate) fn mark_addressed(&mut self, user: &str) {
        if self.is_any_closed() && self.addressed.len() < MAX_ADDRESSED {
            self.addressed.insert(user.into());
        }
    }

    /// Queues `released` behind the stanzas that were released before.
    pub(crate) fn pass(&mut self, released: ReleasedDelivery) {
        self.released.push(released);
    }

    pub(crate) fn take_released(&mut self) -> Vec<ReleasedDelivery> {
        std::mem::take(&mut self.released)
    }
}
