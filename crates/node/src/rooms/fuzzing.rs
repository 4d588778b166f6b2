//! The rooms of two nodes without routes, for tests and the fuzz target `rooms`.

use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::{Delivery, Stanza};
use switchyard_registry::{NodeId, Policy, RegistrationId};
use tokio::time::Instant;

use super::join::Place;
use super::machine::Rooms;
use super::view::{DomainView, RoomInstance};
use super::xml::{Occupant, UserStanza};
use crate::instances::InstanceStreamId;

const OWN: NodeId = NodeId(1);
const HOLD: Duration = Duration::from_secs(5);

/// The node of a room service, and another that gets its changes.
pub struct RoomsDriver {
    pub(super) rooms: Rooms,
    copy: Rooms,
    copied: u64,
    /// Counts the service's connections.
    connection: u64,
    is_connected: bool,
    now: Instant,
}

impl Default for RoomsDriver {
    fn default() -> Self {
        let now = Instant::now();
        Self {
            rooms: Rooms::new(OWN, now),
            copy: Rooms::new(NodeId(2), now),
            copied: 0,
            connection: 1,
            is_connected: true,
            now,
        }
    }
}

impl RoomsDriver {
    /// A valid `stanza` of `buffer` is for the service. False if it has to wait.
    pub fn user_sends(&mut self, buffer: &[u8], stanza: &Stanza) -> bool {
        let (here, bytes) = (self.place(), Bytes::copy_from_slice(buffer));
        let read = Occupant::sending(&bytes, stanza).zip(UserStanza::read(&bytes, stanza));
        let read = read.and_then(|(occupant, read)| Some((occupant.domain()?, occupant, read)));
        let Some((domain, occupant, read)) = read.filter(|_| self.is_connected) else {
            return true;
        };
        let wait = self.rooms.admit((&domain, &here), &occupant, &read);
        if let Some(wait) = wait {
            let delivery = Delivery::reply(bytes.slice_ref(stanza.span.of(&bytes)), 1);
            (self.rooms).keep(
                &(domain, here.stream),
                Some((occupant.clone(), wait)),
                delivery,
            );
        }
        self.rooms.delivered(&here, occupant, read);
        self.settle();
        wait.is_none()
    }

    /// The service sends a valid `stanza` of `buffer`. False if it is withheld.
    pub fn room_sends(&mut self, buffer: &[u8], stanza: &Stanza) -> bool {
        let is_routed = self.rooms.sent(Some(&self.place()), false, buffer, stanza);
        self.settle();
        is_routed
    }

    /// Ends the service's connection. A new copy takes over if `is_replaced`.
    pub fn disconnect(&mut self, is_replaced: bool) {
        (self.connection, self.is_connected) = (self.connection + 1, is_replaced);
        self.rooms.outdate_views();
        self.settle();
    }

    /// Lets `time` pass. Returns the stanzas that the node has sent to the service and to users.
    pub fn wait(&mut self, time: Duration) -> Vec<Bytes> {
        self.now += time;
        self.rooms.set_time(self.now, 0);
        self.rooms.tick(|_, _| true);
        self.settle();
        let output = self.rooms.output();
        let own = output.to_instances.drain(..).map(|(_, stanza)| stanza);
        let released = output.released.drain(..).map(|(_, it)| it.bytes);
        own.chain(released)
            .chain(output.to_users.drain(..))
            .collect()
    }

    /// The number of joins on each node.
    #[must_use]
    pub fn joins(&self) -> [usize; 2] {
        [&self.rooms, &self.copy].map(|rooms| rooms.record().len())
    }

    fn settle(&mut self) {
        let (here, is_connected) = (self.place(), self.is_connected);
        let member = RoomInstance {
            stream: here.stream,
            connection: here.connection,
            is_connected: true,
            is_active: true,
            is_local: true,
            is_starting: false,
            rejoin: Some(HOLD),
        };
        self.rooms.settle(|_| DomainView {
            members: Vec::from_iter(is_connected.then_some(member)),
            policy: Policy::Standby,
            serving: Some(Box::new(|_, _| 0)),
            revision: here.revision,
            is_healthy: true,
            is_settled: true,
            ..DomainView::default()
        });
        for (position, change) in self.rooms.record().since(self.copied) {
            self.copy.merge(change);
            self.copied = position;
        }
        self.copy.settle(|_| DomainView::default());
    }

    const fn place(&self) -> Place {
        Place {
            moves: 0,
            revision: self.connection,
            stream: InstanceStreamId(OWN.0, self.connection),
            connection: (OWN, RegistrationId(self.connection)),
            hold: HOLD,
            is_confirmed: true,
        }
    }
}
