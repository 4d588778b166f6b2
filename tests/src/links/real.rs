//! Relays on loopback sockets, with a thread for each direction of a connection.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use parking_lot::{Condvar, Mutex};

use super::{Cut, Direction};
use crate::socket_owner::owner_of;

#[derive(Debug)]
pub(super) struct RealRelays {
    relays: Vec<(SocketAddr, Arc<TcpListener>)>,
    network: Arc<Network>,
}

#[derive(Debug, Default)]
struct Network {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// The process id of each node, or 0 while it is stopped.
    processes: Vec<Arc<AtomicU32>>,
    /// By sender and receiver. Directions that are not listed are open.
    cuts: Vec<(Direction, Cut)>,
    connections: Vec<Arc<Connection>>,
    /// One-way latency of new connections.
    delay: Duration,
    is_over: bool,
}

#[derive(Debug)]
struct Connection {
    /// From the dialling node to the accepting one.
    direction: Direction,
    dialler: TcpStream,
    target: TcpStream,
}

// === impl RealRelays ===

impl RealRelays {
    pub(super) fn to(targets: impl IntoIterator<Item = SocketAddr>) -> Result<Self> {
        let network = Arc::new(Network::default());
        let relay = |(to, target)| {
            let listener = Arc::new(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?);
            let relay = (listener.local_addr()?, Arc::clone(&listener));
            let network = Arc::clone(&network);
            thread::spawn(move || network.relay(&listener, to, target));
            Ok(relay)
        };
        let relays = targets.into_iter().enumerate().map(relay);
        Ok(Self {
            relays: relays.collect::<Result<_>>()?,
            network,
        })
    }

    pub(super) fn attach(&self, processes: Vec<Arc<AtomicU32>>) {
        self.network.state.lock().processes = processes;
    }

    pub(super) fn address(&self, node: usize) -> SocketAddr {
        self.relays[node].0
    }

    pub(super) fn listener(&self, node: usize) -> &TcpListener {
        &self.relays[node].1
    }

    pub(super) fn set(&self, direction: Direction, cut: Option<Cut>) {
        self.network.set(direction, cut);
    }

    pub(super) fn set_delay(&self, delay: Duration) {
        self.network.state.lock().delay = delay;
    }

    pub(super) fn heal_all(&self) {
        self.network.state.lock().cuts.clear();
        self.network.changed.notify_all();
    }
}

impl Drop for RealRelays {
    fn drop(&mut self) {
        let mut state = self.network.state.lock();
        state.is_over = true;
        state.connections.iter().for_each(|c| c.shut());
        drop(state);
        self.network.changed.notify_all();
        // Wake the accepting threads. One may have exited already.
        for (relay, _) in &self.relays {
            let _ = TcpStream::connect(relay);
        }
    }
}

// === impl Network ===

impl Network {
    fn set(&self, direction: Direction, cut: Option<Cut>) {
        let mut state = self.state.lock();
        state.cuts.retain(|(other, _)| *other != direction);
        state.cuts.extend(cut.map(|cut| (direction, cut)));
        if cut == Some(Cut::Broken) {
            let broken = state
                .connections
                .iter()
                .filter(|c| c.direction == direction);
            broken.for_each(|connection| connection.shut());
        }
        drop(state);
        self.changed.notify_all();
    }

    /// Accepts connections for node `to` until the network is dropped.
    fn relay(self: &Arc<Self>, listener: &TcpListener, to: usize, target: SocketAddr) {
        for dialler in listener.incoming() {
            if self.state.lock().is_over {
                return;
            }
            let Ok(dialler) = dialler else { continue };
            let network = Arc::clone(self);
            thread::spawn(move || network.serve(dialler, to, target));
        }
    }

    /// Relays one connection until it ends. On an error, the connection is closed.
    fn serve(self: &Arc<Self>, dialler: TcpStream, to: usize, target: SocketAddr) {
        let Ok(Some(connection)) = self.open(dialler, to, target) else {
            return;
        };
        let (from, to) = connection.direction;
        let back = {
            let (network, connection) = (Arc::clone(self), Arc::clone(&connection));
            thread::spawn(move || {
                network.copy(&connection.target, &connection.dialler, (to, from));
                connection.shut();
            })
        };
        self.copy(&connection.dialler, &connection.target, (from, to));
        connection.shut();
        // A panic there has been reported.
        let _ = back.join();
        let mut state = self.state.lock();
        state.connections.retain(|c| !Arc::ptr_eq(c, &connection));
    }

    /// Returns `None` if the direction is broken or the dialling process is gone.
    fn open(
        &self,
        dialler: TcpStream,
        to: usize,
        target: SocketAddr,
    ) -> Result<Option<Arc<Connection>>> {
        let Some(from) = owner_of(&dialler, &self.processes())? else {
            return Ok(None);
        };
        let direction = (from, to);
        self.wait_until_open(direction);
        if self.is_broken(direction) {
            return Ok(None);
        }
        let target = TcpStream::connect(target).context("the node does not listen")?;
        dialler.set_nodelay(true)?;
        target.set_nodelay(true)?;
        let connection = Arc::new(Connection {
            direction,
            dialler,
            target,
        });
        // Register before checking, so that a concurrent cut cannot miss the connection.
        self.state.lock().connections.push(Arc::clone(&connection));
        if self.is_broken(direction) {
            connection.shut();
        }
        Ok(Some(connection))
    }

    fn processes(&self) -> Vec<u32> {
        let state = self.state.lock();
        let processes = state.processes.iter();
        processes.map(|p| p.load(Ordering::Relaxed)).collect()
    }

    fn is_broken(&self, direction: Direction) -> bool {
        let state = self.state.lock();
        state.is_over || state.cut(direction) == Some(Cut::Broken)
    }

    /// Copies from `source` to `sink`, in the direction `direction`, until either closes. Returns
    /// once a cut no longer hides that close from the other side.
    fn copy(&self, mut source: &TcpStream, mut sink: &TcpStream, direction: Direction) {
        let delay = self.state.lock().delay;
        if !delay.is_zero() {
            return self.copy_delayed(source, sink, direction, delay);
        }
        let mut buffer = vec![0; 64 * 1024];
        loop {
            let count = source.read(&mut buffer).unwrap_or(0);
            self.wait_until_open(direction);
            if count == 0 {
                return;
            }
            if sink.write_all(&buffer[..count]).is_err() {
                let (from, to) = direction;
                return self.wait_until_open((to, from));
            }
        }
    }

    /// Like [`Self::copy`], with latency. Reading continues meanwhile, so delays do not add up.
    fn copy_delayed(
        &self,
        mut source: &TcpStream,
        mut sink: &TcpStream,
        direction: Direction,
        delay: Duration,
    ) {
        let (sender, in_flight) = mpsc::channel();
        thread::scope(|scope| {
            scope.spawn(move || {
                let mut buffer = vec![0; 64 * 1024];
                while let Ok(count @ 1..) = source.read(&mut buffer) {
                    if sender
                        .send((Instant::now() + delay, buffer[..count].to_vec()))
                        .is_err()
                    {
                        break;
                    }
                }
            });
            for (due, bytes) in in_flight {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                self.wait_until_open(direction);
                if sink.write_all(&bytes).is_err() {
                    break;
                }
            }
        });
    }

    /// Waits while nothing gets through on `direction`.
    fn wait_until_open(&self, direction: Direction) {
        let mut state = self.state.lock();
        while state.cut(direction) == Some(Cut::Silent) && !state.is_over {
            self.changed.wait(&mut state);
        }
    }
}

impl State {
    fn cut(&self, direction: Direction) -> Option<Cut> {
        let cut = self.cuts.iter().find(|(other, _)| *other == direction);
        cut.map(|(_, cut)| *cut)
    }
}

impl Connection {
    fn shut(&self) {
        // Either may be closed already.
        let _ = self.dialler.shutdown(Shutdown::Both);
        let _ = self.target.shutdown(Shutdown::Both);
    }
}
