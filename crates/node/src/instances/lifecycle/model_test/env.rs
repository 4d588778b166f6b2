//! The simulated machines, their clocks, and the network between them.

use std::collections::VecDeque;
use std::time::Duration;

use fastrand::Rng;
use switchyard_listener::{Balance, StreamCondition};
use tokio::time::Instant;

use crate::instances::lifecycle::Intent;

/// True time, in microseconds.
pub(super) type Time = u64;
pub(super) const MS: Time = 1000;
pub(super) const SECOND: Time = 1000 * MS;
pub(super) const NEVER: Time = Time::MAX;

/// Machines below this number are nodes, and the others run copies.
pub(super) const FIRST_COPY: usize = 3;
pub(super) const MACHINES: usize = 6;

pub(super) struct Env {
    pub(super) now: Time,
    pub(super) rng: Rng,
    pub(super) machines: [Machine; MACHINES],
    /// How many faults block what one machine sends to another. Between nodes, that blocks the
    /// calls of the first, but not its responses.
    pub(super) cuts: [[u8; MACHINES]; MACHINES],
    pub(super) is_tracing: bool,
    sockets: Vec<Socket>,
    latency: Time,
    epoch: Instant,
}

#[derive(Default)]
pub(super) struct Machine {
    pub(super) state: State,
    /// When it has something to do.
    pub(super) wake: Time,
    /// The time that its clock has omitted.
    pub(super) suspended: Time,
    pub(super) is_listening: bool,
    /// The connections that it has not accepted yet.
    pub(super) backlog: Vec<SocketId>,
    /// Microseconds of its clock in a true second.
    rate: u64,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    #[default]
    Up,
    /// The node or the connector is stopped. Its kernel, clock and other processes run.
    Frozen,
    Suspended,
    /// The node or the connector has exited.
    Down,
}

pub(super) type SocketId = usize;

struct Socket {
    /// The copy and the node.
    ends: [usize; 2],
    /// What is on its way to each end, and when it arrives.
    input: [VecDeque<(Time, Packet)>; 2],
    is_open: [bool; 2],
}

/// An open stream carries real XML. The negotiation before that is reduced to its outcome.
#[derive(Debug)]
pub(super) enum Packet {
    /// The flag is set if the client runs a command.
    Handshake(Intent, bool),
    /// With the token, if there is one, and the listener's policy.
    Accepted(Option<String>, Balance),
    Refused(StreamCondition),
    Released,
    Xml(String),
    Closed,
}

// === time ===

impl Env {
    pub(super) fn new(mut rng: Rng, latency: Time, is_tracing: bool) -> Self {
        Self {
            now: 0,
            // Two clocks differ by up to 0.1 %.
            machines: std::array::from_fn(|_| Machine {
                rate: SECOND - 499 + 499 * rng.u64(0..3),
                ..Machine::default()
            }),
            rng,
            cuts: Default::default(),
            is_tracing,
            sockets: Vec::new(),
            latency,
            epoch: Instant::now() + Duration::from_secs(1000),
        }
    }

    /// The clock of `machine`.
    pub(super) fn clock(&self, machine: usize) -> Instant {
        let machine = &self.machines[machine];
        self.epoch + Duration::from_micros((self.now - machine.suspended) * machine.rate / SECOND)
    }

    /// When the clock of `machine` shows `instant`, unless it is suspended before that.
    pub(super) fn time_of(&self, machine: usize, instant: Instant) -> Time {
        let (machine, elapsed) = (&self.machines[machine], instant - self.epoch);
        let micros = elapsed.as_nanos().div_ceil(1000) as u64;
        (micros * SECOND).div_ceil(machine.rate) + machine.suspended
    }

    pub(super) fn wake(&mut self, machine: usize, at: Time) {
        let wake = &mut self.machines[machine].wake;
        if at < *wake {
            *wake = at;
        }
    }

    /// Whether `at` has come. If not, `machine` wakes then.
    pub(super) fn is_due(&mut self, machine: usize, at: Time) -> bool {
        if self.now < at {
            self.wake(machine, at);
        }
        self.now >= at
    }

    /// When something that is sent now arrives.
    pub(super) fn arrival(&mut self) -> Time {
        self.now + self.rng.u64(50..self.latency)
    }

    pub(super) fn print(&self, machine: usize, text: &str) {
        let name = ["n0", "n1", "n2", "copy3", "copy4", "copy5", ""][machine];
        let (seconds, millis) = (self.now / SECOND, self.now % SECOND / MS);
        // A token is a number with many leading zeros.
        let text = text
            .replace(&"0, ".repeat(30), "")
            .replace(&"0".repeat(60), "");
        println!("{seconds:3}.{millis:03} {name:5} {text}");
    }
}

// === the network ===

impl Env {
    pub(super) fn is_up(&self, machine: usize) -> bool {
        matches!(self.machines[machine].state, State::Up)
    }

    /// Whether a call from one node to another gets a response.
    pub(super) fn can_call(&self, from: usize, to: usize) -> bool {
        self.cuts[from][to] == 0 && self.is_up(from) && self.is_up(to)
    }

    /// Whether TCP works between `node` and `copy`.
    pub(super) fn is_reachable(&self, node: usize, copy: usize) -> bool {
        self.cuts[node][copy] + self.cuts[copy][node] == 0
            && self.machines[copy].state != State::Suspended
    }

    pub(super) fn connect(&mut self, copy: usize, node: usize) -> SocketId {
        self.sockets.push(Socket {
            ends: [copy, node],
            input: Default::default(),
            is_open: [true; 2],
        });
        self.machines[node].backlog.push(self.sockets.len() - 1);
        self.sockets.len() - 1
    }

    /// The copy and the node of `socket`.
    pub(super) fn ends(&self, socket: SocketId) -> [usize; 2] {
        self.sockets[socket].ends
    }

    pub(super) fn send(&mut self, from: usize, socket: SocketId, packet: Packet) {
        let is_routine = |xml: &str| xml.starts_with("<a ") || xml.starts_with("<iq");
        if self.is_tracing
            && !matches!(&packet, Packet::Xml(it) if is_routine(it) && !it.ends_with("m>"))
        {
            self.print(
                from,
                &format!(
                    "#{socket} to {}: {packet:?}",
                    self.ends(socket)[usize::from(from >= FIRST_COPY)]
                ),
            );
        }
        let (at, side) = (self.arrival(), usize::from(from >= FIRST_COPY));
        self.sockets[socket].input[side].push_back((at, packet));
        self.wake(self.sockets[socket].ends[side], at);
    }

    pub(super) fn receive(&mut self, to: usize, socket: SocketId) -> Option<Packet> {
        let side = usize::from(to < FIRST_COPY);
        let at = self.sockets[socket].input[side].front()?.0;
        if self.cuts[self.sockets[socket].ends[1 - side]][to] > 0 || !self.is_due(to, at) {
            return None;
        }
        Some(self.sockets[socket].input[side].pop_front()?.1)
    }

    pub(super) fn close(&mut self, from: usize, socket: SocketId) {
        if std::mem::take(&mut self.sockets[socket].is_open[usize::from(from < FIRST_COPY)]) {
            self.send(from, socket, Packet::Closed);
        }
    }

    /// Closes the socket of a copy so that the node discards its unread input.
    pub(super) fn reset(&mut self, copy: usize, socket: SocketId) {
        self.sockets[socket].input[1].clear();
        self.close(copy, socket);
    }

    /// What could not reach `to` from `from` is retransmitted within `limit`.
    pub(super) fn retransmit(&mut self, from: usize, to: usize, limit: Time) {
        let side = usize::from(to < FIRST_COPY);
        let at = self.now + self.rng.u64(0..=limit);
        for socket in &mut self.sockets {
            if let Some(first) = socket.input[side].front_mut()
                && (socket.ends[1 - side], socket.ends[side]) == (from, to)
            {
                first.0 = at;
            }
        }
        self.wake(to, self.now);
    }
}
