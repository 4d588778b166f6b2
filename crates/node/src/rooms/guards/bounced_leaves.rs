//! The latest leaves that have bounced (contract J1). No I/O.
//!
//! A node that is cut off may be the only one that has the join, and brings it along when it returns.

use std::collections::VecDeque;
use std::sync::Arc;

use switchyard_listener::internal::system::HashMap;

use crate::rooms::join::Join;
use crate::rooms::presence::Occupant;

/// The oldest give way.
const MAX_LEAVES: usize = 4096;

#[derive(Default)]
pub(crate) struct BouncedLeaves {
    latest: HashMap<Arc<Occupant>, BouncedLeave>,
    order: VecDeque<Arc<Occupant>>,
}

pub(crate) struct BouncedLeave {
    /// When this node read it, in microseconds since 1970.
    pub(crate) time: u64,
    /// The registry revision at its bounce.
    pub(crate) revision: u64,
}

impl BouncedLeaves {
    pub(crate) fn add(&mut self, occupant: Arc<Occupant>, leave: BouncedLeave) {
        if self.latest.insert(Arc::clone(&occupant), leave).is_none() {
            self.order.push_back(occupant);
        }
        if self.order.len() > MAX_LEAVES
            && let Some(oldest) = self.order.pop_front()
        {
            self.latest.remove(&oldest);
        }
    }

    /// Whether the user has left after `join`. The revision spares a new join from a node whose clock
    /// is behind. A replay has replaced that revision.
    pub(crate) fn has_ended(&self, join: &Join) -> bool {
        self.latest.get(&join.occupant).is_some_and(|leave| {
            join.id.time < leave.time
                && (join.location.revision < leave.revision || join.location.moves > 0)
        })
    }
}
