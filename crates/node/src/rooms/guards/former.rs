//! The instances of this node that a join has left with its share. They can still crash on it
//! (contract J7).

use tokio::time::Instant;

use super::crash_count::{MAX_DELAY, Run, SHORT_RUN};
use crate::instances::InstanceStreamId;
use crate::rooms::join::Join;

/// Those of one join.
#[derive(Default, PartialEq)]
pub(crate) struct FormerInstances(Vec<FormerInstance>);

#[derive(PartialEq)]
pub(crate) struct FormerInstance {
    stream: InstanceStreamId,
    /// It got the user's own join.
    pub(crate) is_first: bool,
    is_accepted: bool,
    /// When it accepted the join, or else when the join left.
    since: Instant,
}

/// The last instance of this node to end. Another node can take joins from it before it knows that.
pub(crate) struct LastEnd {
    pub(crate) stream: InstanceStreamId,
    pub(crate) needs_recount: bool,
}

impl FormerInstances {
    /// `join` leaves its instance.
    pub(crate) fn add(&mut self, join: &Join, accepted_at: Option<Instant>, now: Instant) {
        let stream = join.location.stream;
        self.0
            .retain(|known| known.stream != stream && now - known.since <= MAX_DELAY);
        self.0.push(FormerInstance {
            stream,
            is_first: join.location.moves == 0,
            is_accepted: accepted_at.is_some(),
            since: accepted_at.unwrap_or(now),
        });
    }

    /// `stream` has accepted the join after it left.
    pub(crate) fn accepted(&mut self, stream: InstanceStreamId, now: Instant) {
        let mut instances = self.0.iter_mut();
        if let Some(former) = instances.find(|it| it.stream == stream && !it.is_accepted) {
            (former.is_accepted, former.since) = (true, now);
        }
    }

    pub(crate) fn take(&mut self, stream: InstanceStreamId) -> Option<FormerInstance> {
        let index = self.0.iter().position(|it| it.stream == stream)?;
        Some(self.0.swap_remove(index))
    }
}

impl FormerInstance {
    /// `current` is the run at the join's present instance. `None` if an end now says nothing.
    pub(crate) fn run(&self, current: Run, now: Instant) -> Option<Run> {
        let age = now - self.since;
        match self.is_accepted {
            true => (age <= MAX_DELAY).then_some(Run::Accepted(age)),
            false => (age < SHORT_RUN && (current.is_immediate() || current == Run::Unsent))
                .then_some(Run::Unaccepted(age)),
        }
    }
}
