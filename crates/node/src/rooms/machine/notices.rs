//! The presence that tells users whether they are in a room. It waits here while its route has a backlog
//! or its uplink is down, because nothing would report its loss.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::{Domain, jid};
use tokio::time::Instant;

use crate::rooms::xml::Occupant;

/// The stanzas that a room has sent before the cause of a notice are routed in this time.
const DELAY: Duration = Duration::from_millis(25);
/// The most that one route gets at a time.
const STEP: usize = 1000;

pub(super) struct Notice {
    pub(super) occupant: Occupant,
    pub(super) stanza: Bytes,
    /// It says that the user is in the room.
    pub(super) is_inside: bool,
    due: Instant,
}

#[derive(Default)]
pub(super) struct Notices {
    /// By the domains of the room and the user.
    routes: BTreeMap<(Domain, Domain), VecDeque<Notice>>,
}

impl Notices {
    pub(super) fn add(
        &mut self,
        occupant: &Occupant,
        stanza: Bytes,
        is_inside: bool,
        now: Instant,
    ) {
        let server = jid::prepared_domain(occupant.bare_user().as_bytes()).ok();
        if let Some(route) = occupant.domain().zip(server) {
            self.routes.entry(route).or_default().push_back(Notice {
                occupant: occupant.clone(),
                stanza,
                is_inside,
                due: now + DELAY,
            });
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.routes.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Notice> {
        self.routes.values().flatten()
    }

    /// Takes those to send now. `is_clear` tells whether the route between two domains can take them.
    pub(super) fn take(
        &mut self,
        is_clear: impl Fn(&Domain, &Domain) -> bool,
        now: Instant,
    ) -> Vec<Notice> {
        let mut taken = Vec::new();
        self.routes.retain(|(from, to), queue| {
            let due = queue
                .iter()
                .take(STEP)
                .take_while(|it| it.due <= now)
                .count();
            if due > 0 && is_clear(from, to) {
                taken.extend(queue.drain(..due));
            }
            !queue.is_empty()
        });
        taken
    }
}
