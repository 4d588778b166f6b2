//! The joins that users have sent to this node's instances, until the room confirms them (contract J1).

use std::collections::BTreeMap;
use std::time::Duration;

use switchyard_listener::internal::system::HashMap;
use tokio::time::Instant;

use crate::instances::InstanceStreamId;
use crate::rooms::join::{JoinId, size_of_join};
use crate::rooms::usage::JoinUsage;
use crate::rooms::xml::{Occupant, Presence};

/// An error does not remove a request, because it can be the response to an earlier stanza.
const TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Clone)]
pub(super) struct Request {
    pub(super) stream: InstanceStreamId,
    pub(super) presence: Presence,
    pub(super) had_password: bool,
    /// The room has yet to respond to a node's leave, so the next confirmation may be a replay's.
    pub(super) follows_leave: bool,
}

#[derive(Default)]
pub(super) struct Requests {
    by_occupant: HashMap<Occupant, (JoinId, Request)>,
    /// Each with the time at which it expires.
    order: BTreeMap<JoinId, (Instant, Occupant)>,
    count: u64,
    pub(super) usage: JoinUsage,
}

impl Requests {
    pub(super) fn add(&mut self, occupant: Occupant, request: Request, now: Instant) {
        self.remove(&occupant);
        self.count += 1;
        let id = JoinId::at(self.count);
        let size = size_of_join(&occupant, &request.presence);
        self.usage.add(id, &occupant, size);
        self.order.insert(id, (now + TIMEOUT, occupant.clone()));
        self.by_occupant.insert(occupant, (id, request));
    }

    pub(super) fn contains(&self, occupant: &Occupant) -> bool {
        self.by_occupant.contains_key(occupant)
    }

    /// The request that a confirmation from `stream` is for.
    pub(super) fn confirm(
        &mut self,
        occupant: &Occupant,
        stream: InstanceStreamId,
    ) -> Option<Request> {
        let (_, request) = self.by_occupant.get_mut(occupant)?;
        if request.stream != stream {
            return None;
        }
        match std::mem::take(&mut request.follows_leave) {
            true => Some(request.clone()),
            false => self.remove(occupant),
        }
    }

    pub(super) fn remove(&mut self, occupant: &Occupant) -> Option<Request> {
        let (id, request) = self.by_occupant.remove(occupant)?;
        self.order.remove(&id);
        self.usage.remove(id);
        Some(request)
    }

    pub(super) fn next_expiry(&self) -> Option<Instant> {
        self.order.first_key_value().map(|(_, (at, _))| *at)
    }

    /// Forgets those that have expired or exceed `limit`. Returns the number of the latter.
    pub(super) fn trim(&mut self, limit: usize, now: Instant) -> u64 {
        let mut evicted = 0;
        loop {
            let excess = self.usage.oldest_over(limit);
            let entry = match excess {
                Some(id) => self.order.get(&id),
                None => self.order.values().next().filter(|(at, _)| *at <= now),
            };
            let Some((_, occupant)) = entry.cloned() else {
                return evicted;
            };
            self.remove(&occupant);
            evicted += u64::from(excess.is_some());
        }
    }
}
