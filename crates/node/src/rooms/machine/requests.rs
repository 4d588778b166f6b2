//! The joins that users have sent to this node's instances, until the room confirms them (contract J1).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use switchyard_listener::system::HashMap;

use crate::instances::InstanceStreamId;
use crate::rooms::join::{Join, JoinId};
use crate::rooms::usage::JoinUsage;
use crate::rooms::xml::Occupant;

/// An error does not remove a request, because it can be the response to an earlier stanza.
const TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct Requests {
    by_occupant: HashMap<Occupant, Join>,
    /// Each with the time at which it expires.
    order: BTreeMap<JoinId, (Duration, Occupant)>,
    pub(super) usage: JoinUsage,
    /// The streams that have sent no presence since they got a request.
    pub(super) silent: BTreeSet<InstanceStreamId>,
}

impl Requests {
    pub(super) fn add(&mut self, join: Join, now: Duration) {
        self.remove(&join.occupant);
        self.silent.insert(join.place.stream);
        self.usage.add(join.id, &join.occupant, join.size());
        (self.order).insert(join.id, (now + TIMEOUT, join.occupant.clone()));
        self.by_occupant.insert(join.occupant.clone(), join);
    }

    pub(super) fn get(&self, occupant: &Occupant) -> Option<&Join> {
        self.by_occupant.get(occupant)
    }

    pub(super) fn remove(&mut self, occupant: &Occupant) -> Option<Join> {
        let join = self.by_occupant.remove(occupant)?;
        self.order.remove(&join.id);
        self.usage.remove(join.id);
        Some(join)
    }

    /// Forgets those that have expired or exceed `limit`. Returns the number of the latter.
    pub(super) fn trim(&mut self, limit: usize, now: Duration) -> u64 {
        let mut evicted = 0;
        while let excess = self
            .usage
            .oldest_over(limit)
            .and_then(|id| self.order.get(&id))
            && let expired = self.order.values().next().filter(|(at, _)| *at <= now)
            && let Some((_, occupant)) = expired.or(excess).cloned()
        {
            evicted += u64::from(expired.is_none());
            self.remove(&occupant);
        }
        if self.order.is_empty() {
            self.silent.clear();
        }
        evicted
    }
}
