//! The paths between machines, and the one queue of packets in flight and timers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::task::Waker;
use std::time::Duration;

use super::line::{Line, SlowLine, Way};
use super::packet::Packet;

const LATENCY: Duration = Duration::from_millis(1);

/// Identifies a machine. The numbers must be small, because they index a table.
pub type MachineId = usize;
/// The two ends of a connection differ in the lowest bit.
pub(super) type SocketId = usize;
/// When an event is due, and its order among the events of that time.
pub(super) type EventKey = (Duration, u64);

#[derive(Debug, Clone, Copy)]
pub(super) struct Endpoint {
    pub(super) machine: MachineId,
    pub(super) socket: SocketId,
    pub(super) address: SocketAddr,
}

#[derive(Debug)]
pub(super) struct Delivery {
    pub(super) from: Endpoint,
    pub(super) to: Endpoint,
    pub(super) packet: Packet,
}

#[derive(Debug)]
pub(super) enum Event {
    /// A packet reaches the slow line of its receiver.
    Queued(Box<Delivery>),
    Arrival(Box<Delivery>),
    Timer(SocketId),
    Wake(Waker),
}

/// One direction between two machines.
#[derive(Debug, Clone)]
pub(super) struct Path {
    pub(super) is_cut: bool,
    pub(super) latency: Duration,
    pub(super) bytes_sent: u64,
    pub(super) syns_sent: u64,
    /// Later packets do not overtake this one when the latency falls.
    last_arrival: Duration,
}

#[derive(Debug, Default)]
pub(super) struct Wire {
    pub(super) now: Duration,
    pub(super) powered_off: BTreeSet<MachineId>,
    pub(super) frozen: BTreeSet<MachineId>,
    pub(super) fingerprint: u64,
    /// By sender and receiver.
    paths: Vec<Vec<Path>>,
    lines: BTreeMap<(MachineId, Way), Line>,
    events: BTreeMap<EventKey, Event>,
    scheduled: u64,
}

impl Wire {
    pub(super) fn path(&mut self, from: MachineId, to: MachineId) -> &mut Path {
        if self.paths.len() <= from {
            self.paths.resize(from + 1, Vec::new());
        }
        let paths = &mut self.paths[from];
        while paths.len() <= to {
            paths.push(Path {
                is_cut: false,
                latency: LATENCY,
                bytes_sent: 0,
                syns_sent: 0,
                last_arrival: Duration::ZERO,
            });
        }
        &mut paths[to]
    }

    pub(super) fn heal_all(&mut self) {
        for path in self.paths.iter_mut().flatten() {
            path.is_cut = false;
        }
    }

    pub(super) fn set_line(&mut self, machine: MachineId, limit: Option<SlowLine>) {
        for way in [Way::In, Way::Out] {
            self.lines.entry((machine, way)).or_default().limit =
                limit.filter(|limit| [way, Way::Both].contains(&limit.way));
        }
    }

    /// The slow lines from one machine to another.
    fn lines(&self, from: MachineId, to: MachineId) -> impl Iterator<Item = &Line> {
        let keys = [(from, Way::Out), (to, Way::In)].into_iter();
        keys.filter(move |_| from != to)
            .filter_map(|key| self.lines.get(&key))
    }

    /// What a sender would learn about its path: the round trip, and its congestion window if a
    /// line is slow.
    pub(super) fn measure(&mut self, from: Endpoint, to: MachineId) -> (Duration, Option<u64>) {
        let idle = self.path(from.machine, to).latency + self.path(to, from.machine).latency;
        if self.lines.is_empty() {
            return (idle, None);
        }
        let both_ways = self
            .lines(from.machine, to)
            .chain(self.lines(to, from.machine));
        let queues: Duration = both_ways.map(|line| line.delay(self.now)).sum();
        let forward = self.lines(from.machine, to);
        let window = forward
            .filter_map(|line| line.window(from.socket, idle))
            .min();
        // A retransmission timer also allows for the variation of a queue.
        (idle + 2 * queues, window)
    }

    fn line_in_use(&mut self, machine: MachineId, way: Way) -> Option<&mut Line> {
        let line = self.lines.get_mut(&(machine, way));
        line.filter(|line| line.is_in_use(self.now))
    }

    /// Handles [`Event::Queued`].
    pub(super) fn enqueue(&mut self, delivery: Box<Delivery>) {
        let (now, payload) = (self.now, delivery.packet.payload());
        let line = self.line_in_use(delivery.to.machine, Way::In);
        let due = line.map_or(now, |line| line.pass(delivery.from.socket, payload, now));
        self.schedule(due, Event::Arrival(delivery));
    }

    pub(super) fn is_down(&self, machine: MachineId) -> bool {
        self.powered_off.contains(&machine) || self.frozen.contains(&machine)
    }

    /// Sends `packet`, if possible as part of the socket's `previous` one. Returns its arrival,
    /// unless it is dropped.
    pub(super) fn send(
        &mut self,
        from: Endpoint,
        to: Endpoint,
        packet: Packet,
        previous: Option<EventKey>,
    ) -> Option<EventKey> {
        if self.is_down(from.machine) {
            return None;
        }
        let now = self.now;
        let path = self.path(from.machine, to.machine);
        if let Packet::Segment(segment) = &packet {
            path.bytes_sent += segment.traffic() as u64;
        }
        path.syns_sent += u64::from(matches!(packet, Packet::Syn));
        if path.is_cut {
            return None;
        }
        let is_remote = from.machine != to.machine;
        let sent = match self.line_in_use(from.machine, Way::Out) {
            Some(line) if is_remote => line.pass(from.socket, packet.payload(), now),
            _ => now,
        };
        let path = self.path(from.machine, to.machine);
        let due = path.last_arrival.max(sent + path.latency);
        path.last_arrival = due;
        if is_remote && self.line_in_use(to.machine, Way::In).is_some() {
            return Some(
                self.schedule(due, Event::Queued(Box::new(Delivery { from, to, packet }))),
            );
        }
        if let Some(key) = previous
            && key.0 == due
            && let Some(Event::Arrival(delivery)) = self.events.get_mut(&key)
            && delivery.packet.merge(&packet)
        {
            return previous;
        }
        Some(self.schedule(due, Event::Arrival(Box::new(Delivery { from, to, packet }))))
    }

    pub(super) fn schedule(&mut self, due: Duration, event: Event) -> EventKey {
        self.scheduled += 1;
        let key = (due.max(self.now), self.scheduled);
        self.events.insert(key, event);
        key
    }

    pub(super) fn cancel(&mut self, key: EventKey) {
        self.events.remove(&key);
    }

    pub(super) fn next_event(&self) -> Option<Duration> {
        Some(self.events.first_key_value()?.0.0)
    }

    /// Moves the clock to the next event and returns it, or to `limit` if that is earlier.
    pub(super) fn step(&mut self, limit: Duration) -> Option<Event> {
        if self.next_event().is_none_or(|due| due > limit) {
            self.now = self.now.max(limit);
            return None;
        }
        let ((due, _), event) = self.events.pop_first()?;
        self.now = due;
        if let Event::Arrival(delivery) = &event
            && let Some(kind) = delivery.packet.kind()
        {
            self.hash(due.as_micros() as u64);
            self.hash(delivery.to.machine as u64);
            self.hash(delivery.to.socket as u64);
            self.hash(kind);
        }
        Some(event)
    }

    const fn hash(&mut self, value: u64) {
        let mixed = self.fingerprint.rotate_left(23) ^ value;
        self.fingerprint = mixed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}
