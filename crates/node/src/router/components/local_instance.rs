use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use switchyard_listener::{ConnectionId, Delivery, Outbox, Timestamp};
use switchyard_registry::{Name, Placement, RegistrationId};
use tokio::time::Instant;

use super::requests::Requests;
use crate::peer::Instance;

/// Timestamps wrap around, so older ones are not compared.
const MAX_AGE: Duration = Duration::from_secs(12 * 3600);

/// The connection that holds a name.
#[derive(Debug)]
pub(crate) struct Holder {
    /// What it holds.
    pub(crate) name: Name,
    /// Which connection it is.
    pub(crate) connection: ConnectionId,
    /// What the registration is called in the component table. Numbered in the order in which
    /// names are asked for, which need not be that of the connections: of two registrations of a
    /// name the table keeps the later one.
    pub(crate) registration: RegistrationId,
    /// Where its stanzas go.
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) replica: Replica,
}

/// The state of a connection as one of several instances.
#[derive(Debug, Default)]
pub(crate) struct Replica {
    /// What its listener requested.
    pub(crate) placement: Placement,
    pub(crate) requests: Mutex<Requests>,
    moves: Mutex<Moves>,
}

#[derive(Debug, Default)]
struct Moves {
    /// The instances that took new traffic on the last route, with their hash seeds.
    active: Arc<[(Instance, u64)]>,
    /// When another instance last took over conversations that had stanzas in this outbox.
    overtaken: Option<(Timestamp, Instant)>,
}

impl Replica {
    pub(crate) fn new(placement: Placement) -> Self {
        Self {
            placement,
            ..Self::default()
        }
    }
}

impl Holder {
    /// Records that new traffic now goes to the `active` instances. This one is `own`.
    pub(crate) fn note_active(&self, own: Instance, active: &Arc<[(Instance, u64)]>) {
        let mut moves = self.replica.moves.lock();
        if moves.active == *active {
            return;
        }
        let is_shared = active.iter().any(|(it, _)| *it != own);
        let is_own_inactive = active.iter().all(|(it, _)| *it != own);
        let has_lost_traffic =
            is_own_inactive || is_shared && active.iter().any(|it| !moves.active.contains(it));
        if has_lost_traffic && self.outbox.backlog().stanzas > 0 {
            moves.overtaken = Some((Timestamp::now(), Instant::now()));
        }
        moves.active = Arc::clone(active);
    }

    /// Whether newer stanzas may have reached another instance, so that rerouting `delivery` would break their order.
    pub(super) fn is_overtaken(&self, delivery: &Delivery) -> bool {
        let overtaken = self.replica.moves.lock().overtaken;
        overtaken.is_some_and(|(stamp, at)| {
            at.elapsed() < MAX_AGE && delivery.since.earlier(stamp) == delivery.since
        })
    }

    /// Gives the responses in `delivery` their original ids (contract B2).
    pub(crate) fn restore_ids(&self, delivery: &mut Delivery) {
        if let Some(bytes) = self.replica.requests.lock().restore_ids(&delivery.bytes) {
            delivery.bytes = bytes;
        }
    }
}
