//! The sockets of all machines. It connects their state machines to the wire and to waiting tasks.

use std::mem;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use switchyard_listener::system::SocketOption;

use super::connection::{Connection, State};
use super::line::SlowLine;
use super::packet::Packet;
use super::ports::{Listening, Ports};
use super::wakers::Wakers;
use super::wire::{Delivery, Endpoint, Event, EventKey, MachineId, SocketId, Wire};

/// `somaxconn`.
const BACKLOG: usize = 4096;

#[derive(Debug)]
pub(super) struct Socket {
    pub(super) connection: Connection,
    pub(super) local: Endpoint,
    pub(super) process: u32,
    pub(super) readers: Wakers,
    pub(super) writers: Wakers,
    pub(super) remote: Endpoint,
    /// It drops every incoming packet, as a socket filter can.
    pub(super) is_deaf: bool,
    timer: Option<EventKey>,
    last_packet: Option<EventKey>,
}

#[derive(Debug)]
pub(super) struct Kernel {
    pub(super) wire: Wire,
    pub(super) ports: Ports,
    /// The caller wakes these after it has released the lock.
    pub(super) woken: Wakers,
    /// By id. Ids are not reused.
    sockets: Vec<Option<Box<Socket>>>,
}

impl Kernel {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            wire: Wire::default(),
            ports: Ports::new(seed),
            woken: Wakers::default(),
            sockets: Vec::new(),
        }
    }

    pub(super) fn connect(
        &mut self,
        machine: MachineId,
        process: u32,
        from: Option<IpAddr>,
        to: SocketAddr,
    ) -> Endpoint {
        let mut address = self.ports.source_for(to);
        if let Some(ip) = from {
            address.set_ip(ip);
        }
        let local = Endpoint {
            machine,
            socket: self.sockets.len(),
            address,
        };
        let remote = Endpoint {
            machine,
            socket: local.socket + 1,
            address: to,
        };
        self.sockets.extend([None, None]);
        self.insert(Connection::dial(self.wire.now), process, local, remote);
        local
    }

    /// The socket, unless its process has lost it.
    pub(super) fn open_socket(&mut self, id: SocketId) -> Option<&mut Socket> {
        match &mut self.sockets[id] {
            Some(socket) if !socket.connection.is_orphan() => Some(socket),
            _ => None,
        }
    }

    /// The machine of the newest socket with this local address.
    pub(super) fn machine_at(&self, address: SocketAddr) -> Option<MachineId> {
        let sockets = self.sockets.iter().rev().flatten();
        let mut ends = sockets.flat_map(|socket| [socket.local, socket.remote]);
        Some(ends.find(|end| end.address == address)?.machine)
    }

    pub(super) fn update_all(&mut self, mut change: impl FnMut(&mut Socket)) {
        for id in 0..self.sockets.len() {
            if let Some(socket) = &mut self.sockets[id] {
                change(socket);
                self.flush(id);
            }
        }
    }

    pub(super) fn set_line(&mut self, machine: MachineId, limit: Option<SlowLine>) {
        self.wire.set_line(machine, limit);
        for socket in self.sockets.iter_mut().flatten() {
            let path = self.wire.measure(socket.local, socket.remote.machine);
            socket.connection.set_path(path);
        }
    }

    /// Closes listening sockets, and resets the connections in their queues.
    pub(super) fn close_listeners(&mut self, is_closed: impl Fn(&Listening) -> bool) {
        let now = self.wire.now;
        let all = &mut self.ports.listening;
        let closed: Vec<_> = all.extract_if(.., |_, socket| is_closed(socket)).collect();
        for (_, mut listening) in closed {
            self.woken.append(&mut listening.acceptors);
            for (local, _) in listening.queue {
                if let Some(socket) = self.open_socket(local.socket) {
                    socket.connection.set(SocketOption::ResetOnClose);
                    socket.connection.close(now);
                    self.flush(local.socket);
                }
            }
        }
    }

    pub(super) fn advance(&mut self, now: Duration) {
        while let Some(event) = self.wire.step(now) {
            match event {
                Event::Queued(delivery) => self.wire.enqueue(delivery),
                Event::Arrival(delivery) => self.deliver(*delivery),
                Event::Timer(id) => self.expire(id),
                Event::Wake(waker) => self.woken.register(&waker),
            }
        }
    }

    /// Must follow each change of a connection. Sends its packets, sets its timer, wakes its tasks,
    /// and removes it if it is over.
    pub(super) fn flush(&mut self, id: SocketId) {
        let Some(socket) = &mut self.sockets[id] else {
            return;
        };
        let (connection, wire) = (&mut socket.connection, &mut self.wire);
        if !connection.outbox.is_empty() {
            for packet in mem::take(&mut connection.outbox) {
                if matches!(packet, Packet::Syn) {
                    // The dialling machine itself refuses an address that nobody has.
                    let owner = self.ports.owner(socket.remote.address);
                    socket.remote.machine = owner.unwrap_or(socket.local.machine);
                }
                socket.last_packet =
                    wire.send(socket.local, socket.remote, packet, socket.last_packet);
            }
        }
        let is_running = !wire.is_down(socket.local.machine);
        let deadline = connection.deadline().filter(|_| is_running);
        if deadline != socket.timer.map(|(due, _)| due) {
            if let Some(timer) = socket.timer {
                wire.cancel(timer);
            }
            socket.timer = deadline.map(|due| wire.schedule(due, Event::Timer(id)));
        }
        if !socket.readers.is_empty() && connection.is_readable() {
            self.woken.append(&mut socket.readers);
        }
        if !socket.writers.is_empty() && connection.is_writable() {
            self.woken.append(&mut socket.writers);
        }
        if connection.is_orphan() && connection.state() == State::Closed {
            self.sockets[id] = None;
        }
    }

    fn insert(&mut self, connection: Connection, process: u32, local: Endpoint, remote: Endpoint) {
        self.sockets[local.socket] = Some(Box::new(Socket {
            connection,
            local,
            process,
            readers: Wakers::default(),
            writers: Wakers::default(),
            remote,
            is_deaf: false,
            timer: None,
            last_packet: None,
        }));
        self.flush(local.socket);
    }

    fn expire(&mut self, id: SocketId) {
        if let Some(socket) = &mut self.sockets[id] {
            socket.timer = None;
            socket.connection.expire(self.wire.now);
            self.flush(id);
        }
    }

    fn deliver(&mut self, Delivery { from, to, packet }: Delivery) {
        if self.wire.is_down(to.machine) {
            return;
        }
        let socket = match &mut self.sockets[to.socket] {
            Some(socket) if socket.is_deaf => return,
            Some(socket) if socket.local.machine == to.machine => socket,
            _ => return self.deliver_to_port(from, to, &packet),
        };
        if let (State::SynReceived, Packet::Segment(_)) = (socket.connection.state(), &packet) {
            match self.ports.listener_for(to) {
                Some(listening) => {
                    socket.process = listening.process;
                    listening.queue.push_back((to, from));
                    self.woken.append(&mut listening.acceptors);
                }
                None => socket.connection.forget(),
            }
        }
        socket
            .connection
            .set_path(self.wire.measure(to, from.machine));
        socket.connection.receive(packet, self.wire.now);
        self.flush(to.socket);
    }

    /// Handles a packet that belongs to no connection.
    fn deliver_to_port(&mut self, from: Endpoint, to: Endpoint, packet: &Packet) {
        let is_new = self.sockets[to.socket].is_none();
        match (packet, self.ports.listener_for(to)) {
            (Packet::Reset, _) => {}
            (Packet::Syn, Some(listening)) => {
                if is_new && listening.queue.len() < BACKLOG {
                    let process = listening.process;
                    self.insert(Connection::accept(self.wire.now), process, to, from);
                }
            }
            _ => {
                self.wire.send(to, from, Packet::Reset, None);
            }
        }
    }
}
