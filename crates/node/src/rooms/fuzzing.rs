//! The room record of two nodes without routes, for the fuzz target `rooms`.

use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::{Delivery, Domain, Stanza};
use switchyard_registry::{NodeId, Policy, RegistrationId};
use tokio::time::Instant;

use super::presence::RoomReport;
use super::{CrashCount, DomainView, JoinLocation, RoomInstance, RoomNotice, Rooms, UserRequest};
use crate::instances::InstanceStreamId;

const OWN: NodeId = NodeId(1);
const HOLD: Duration = Duration::from_secs(5);

/// The node of a room service, and another that gets its changes.
pub struct RoomsDriver {
    rooms: Rooms,
    copy: Rooms,
    copied: u64,
    /// Counts the service's connections.
    connection: u64,
    is_connected: bool,
    now: Instant,
}

impl Default for RoomsDriver {
    fn default() -> Self {
        Self {
            rooms: Rooms::new(OWN),
            copy: Rooms::new(NodeId(2)),
            copied: 0,
            connection: 1,
            is_connected: true,
            now: Instant::now(),
        }
    }
}

impl RoomsDriver {
    /// A valid `stanza` of `buffer` reaches the service.
    pub fn user_sends(&mut self, buffer: &[u8], stanza: &Stanza) {
        let Some(request) = UserRequest::parse(buffer, stanza).filter(|_| self.is_connected) else {
            return;
        };
        let member = self.member();
        if let Some(join) = self
            .rooms
            .gate_for(&request.0, &request.1, member.stream)
            .cloned()
        {
            let delivery = Delivery::reply(Bytes::copy_from_slice(stanza.span.of(buffer)), 1);
            self.rooms.hold(&join, &request.0, delivery, self.now);
        }
        let location = JoinLocation {
            moves: 0,
            stream: member.stream,
            connection: member.connection,
            revision: self.connection,
            hold: HOLD,
            crashes: CrashCount::default(),
        };
        self.rooms.delivered(location, request, (self.now, 0));
    }

    /// The service sends a valid `stanza` of `buffer`.
    pub fn room_sends(&mut self, buffer: &[u8], stanza: &Stanza) {
        let stream = self.member().stream;
        self.rooms
            .replays
            .observe(stream, (buffer, stanza), self.now);
        if let Some(report) = RoomReport::parse(buffer, stanza) {
            self.rooms.report(stream, report, self.now);
        }
        if let Some(notice) = RoomNotice::parse(buffer, stanza) {
            self.rooms.notice(stream, notice, self.now);
        }
    }

    /// Ends the service's connection. A new copy takes over if `is_replaced`.
    pub const fn disconnect(&mut self, is_replaced: bool) {
        self.connection += 1;
        self.is_connected = is_replaced;
    }

    /// Lets `time` pass. Returns the stanzas that the record sends, to the service and to users.
    pub fn wait(&mut self, time: Duration) -> Vec<Bytes> {
        self.now += time;
        let view = DomainView {
            members: Vec::from_iter(self.is_connected.then(|| self.member())),
            policy: Policy::Standby,
            serving: &|_| Some(0),
            revision: self.connection,
            is_settled: true,
            is_impaired: false,
            uplinks: Vec::new(),
            is_server_silent: false,
            has_node_survived: &|_| true,
            node_rank: 0,
        };
        let domains: Vec<Domain> = self.rooms.domains().map(|it| it.0.clone()).collect();
        for domain in domains {
            self.rooms.reconcile(&domain, &view, self.now);
        }
        self.rooms.tell_departures(&mut |_| true, self.now);
        self.rooms.trim(self.now);
        for (position, change) in self.rooms.since(self.copied) {
            self.copy.merge(change, self.now);
            self.copied = position;
        }
        self.copy.trim(self.now);
        self.rooms.gates.take_released();
        self.rooms.gates.take_rejected();
        let to_service = self
            .rooms
            .take_for_instances()
            .into_iter()
            .map(|it| it.bytes);
        to_service
            .chain(self.rooms.take_output().to_users)
            .collect()
    }

    /// The number of joins on each node.
    #[must_use]
    pub fn joins(&self) -> [usize; 2] {
        [self.rooms.len(), self.copy.len()]
    }

    const fn member(&self) -> RoomInstance {
        RoomInstance {
            stream: InstanceStreamId(self.connection, 0),
            connection: (OWN, RegistrationId(self.connection)),
            is_connected: true,
            is_active: true,
            is_local: true,
            runs_command: false,
            rejoin: Some(HOLD),
        }
    }
}
