//! The leaves that this node has sent in users' names. The room's presence for such a user is dropped,
//! because the user has been told already, or is in the room at another instance.

use std::collections::VecDeque;
use std::time::Duration;

use switchyard_listener::internal::system::HashMap;
use tokio::time::Instant;

use crate::instances::InstanceStreamId;
use crate::rooms::join::Join;
use crate::rooms::xml::Occupant;

/// How long an instance may take to respond.
const TIMEOUT: Duration = Duration::from_secs(60);

type Key = (InstanceStreamId, Occupant);

pub(super) struct Leave {
    expires_at: Instant,
    pub(super) is_answered: bool,
    /// The room had not confirmed the join. biboumi ignores a leave while it connects to IRC, so a
    /// confirmation gets another.
    pub(super) may_be_ignored: bool,
}

#[derive(Default)]
pub(super) struct Leaves {
    sent: HashMap<Key, Leave>,
    order: VecDeque<(Instant, Key)>,
}

impl Leaves {
    pub(super) fn add(&mut self, join: &Join, now: Instant) {
        let leave = Leave {
            expires_at: now + TIMEOUT,
            is_answered: false,
            may_be_ignored: !join.place.is_confirmed,
        };
        let key = (join.place.stream, join.occupant.clone());
        self.order.push_back((leave.expires_at, key.clone()));
        self.sent.insert(key, leave);
    }

    pub(super) fn get(
        &mut self,
        stream: InstanceStreamId,
        occupant: &Occupant,
    ) -> Option<&mut Leave> {
        self.sent.get_mut(&(stream, occupant.clone()))
    }

    pub(super) fn remove(
        &mut self,
        stream: InstanceStreamId,
        occupant: &Occupant,
    ) -> Option<Leave> {
        self.sent.remove(&(stream, occupant.clone()))
    }

    pub(super) fn next_expiry(&self) -> Option<Instant> {
        self.order.front().map(|(at, _)| *at)
    }

    pub(super) fn expire(&mut self, now: Instant) {
        while let Some((at, key)) = self.order.pop_front_if(|(at, _)| *at <= now) {
            if self.sent.get(&key).is_some_and(|it| it.expires_at == at) {
                self.sent.remove(&key);
            }
        }
    }
}
