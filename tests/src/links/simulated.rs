//! Relays on the simulated network. They need no thread or process: each is the waker of its own
//! sockets, and does its work when the network wakes it.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IoSlice};
use std::net::{Ipv4Addr, Shutdown, SocketAddr};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;

use parking_lot::Mutex;
use switchyard_listener::system::{SimulatedListener, SimulatedStream};
use tokio::io::ReadBuf;

use super::{Cut, Direction};
use crate::simulation::{self, Machine, MachineId, Network};

/// No simulated process has this id.
const PROCESS: u32 = 0;

#[derive(Debug)]
pub(super) struct SimulatedRelays {
    listeners: Vec<Arc<dyn SimulatedListener>>,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    network: Network,
    machine: MachineId,
    nodes: Vec<MachineId>,
    cuts: Mutex<BTreeMap<Direction, Cut>>,
    /// One-way latency of new connections.
    delay: Mutex<Duration>,
    connections: Mutex<Vec<Arc<Connection>>>,
}

struct Acceptor {
    shared: Arc<Shared>,
    listener: Weak<dyn SimulatedListener>,
    node: usize,
    target: SocketAddr,
}

/// A relayed connection, or `None` after its end.
#[derive(Debug)]
struct Connection(Mutex<Option<Relay>>);

#[derive(Debug)]
struct Relay {
    shared: Weak<Shared>,
    dialler: Arc<dyn SimulatedStream>,
    address: SocketAddr,
    /// It is dialled once the forward direction is open.
    target: Option<Arc<dyn SimulatedStream>>,
    is_connected: bool,
    forward: Pipe,
    back: Pipe,
}

/// One direction of a relay.
#[derive(Debug, Default)]
struct Pipe {
    direction: Direction,
    delay: Duration,
    /// What has been read, and when it is due.
    chunks: VecDeque<(Duration, Vec<u8>)>,
    is_source_closed: bool,
}

impl SimulatedRelays {
    pub(super) fn to(targets: &[SocketAddr]) -> io::Result<Self> {
        let node = |number| Machine::named(&format!("node{number}")).id();
        let nodes = (1..=targets.len()).map(node).collect();
        Self::new(
            &simulation::network(),
            Machine::named("links").id(),
            nodes,
            targets,
        )
    }

    fn new(
        network: &Network,
        machine: MachineId,
        nodes: Vec<MachineId>,
        targets: &[SocketAddr],
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            network: network.clone(),
            machine,
            nodes,
            cuts: Mutex::default(),
            delay: Mutex::default(),
            connections: Mutex::default(),
        });
        let mut listeners = Vec::new();
        for (node, &target) in targets.iter().enumerate() {
            // Both hops together take as long as a direct path.
            network.set_latency(machine, shared.nodes[node], Duration::ZERO);
            let listener = network.listen(machine, PROCESS, (Ipv4Addr::LOCALHOST, 0).into())?;
            let acceptor = Acceptor {
                shared: Arc::clone(&shared),
                listener: Arc::downgrade(&listener),
                node,
                target,
            };
            Arc::new(acceptor).wake();
            listeners.push(listener);
        }
        Ok(Self { listeners, shared })
    }

    pub(super) fn address(&self, node: usize) -> SocketAddr {
        self.listeners[node].local_addr()
    }

    pub(super) fn set(&self, direction: Direction, cut: Option<Cut>) {
        match cut {
            Some(cut) => self.shared.cuts.lock().insert(direction, cut),
            None => self.shared.cuts.lock().remove(&direction),
        };
        self.wake_all();
    }

    pub(super) fn set_delay(&self, delay: Duration) {
        *self.shared.delay.lock() = delay;
    }

    pub(super) fn heal_all(&self) {
        self.shared.cuts.lock().clear();
        self.wake_all();
    }

    fn wake_all(&self) {
        self.shared
            .connections
            .lock()
            .iter()
            .for_each(Wake::wake_by_ref);
    }
}

impl Drop for SimulatedRelays {
    fn drop(&mut self) {
        for connection in self.shared.connections.lock().iter() {
            connection.close();
        }
    }
}

impl Shared {
    fn cut(&self, direction: Direction) -> Option<Cut> {
        self.cuts.lock().get(&direction).copied()
    }

    /// Needs no waker, because each change of the cuts wakes all connections.
    fn poll_open(&self, direction: Direction) -> Poll<()> {
        match self.cut(direction) {
            Some(Cut::Silent) => Poll::Pending,
            _ => Poll::Ready(()),
        }
    }
}

impl Wake for Acceptor {
    fn wake(self: Arc<Self>) {
        let Some(listener) = self.listener.upgrade() else {
            return;
        };
        let (shared, waker) = (&self.shared, Waker::from(Arc::clone(&self)));
        let mut cx = Context::from_waker(&waker);
        while let Poll::Ready((dialler, source)) = listener.poll_accept(&mut cx) {
            let machine = shared.network.machine_at(source);
            let Some(from) = shared.nodes.iter().position(|node| Some(*node) == machine) else {
                continue;
            };
            let pipe = |direction| Pipe {
                direction,
                delay: *shared.delay.lock(),
                ..Pipe::default()
            };
            let connection = Arc::new(Connection(Mutex::new(Some(Relay {
                shared: Arc::downgrade(shared),
                dialler,
                address: self.target,
                target: None,
                is_connected: false,
                forward: pipe((from, self.node)),
                back: pipe((self.node, from)),
            }))));
            connection.wake_by_ref();
            let mut connections = shared.connections.lock();
            connections.retain(|other| other.0.lock().is_some());
            connections.push(connection);
        }
    }
}

impl Wake for Connection {
    fn wake(self: Arc<Self>) {
        let waker = Waker::from(Arc::clone(&self));
        let mut cx = Context::from_waker(&waker);
        let progress = self.0.lock().as_mut().map(|relay| relay.poll(&mut cx));
        if progress == Some(Poll::Ready(())) {
            self.close();
        }
    }
}

impl Connection {
    fn close(&self) {
        // Closing a socket wakes this connection, so the lock must be free by then.
        let Some(relay) = self.0.lock().take() else {
            return;
        };
        for socket in relay.target.into_iter().chain([relay.dialler]) {
            let _already_closed = socket.shutdown(Shutdown::Both);
        }
    }
}

impl Relay {
    /// Ready when both sockets must be closed.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let Some(shared) = self.shared.upgrade() else {
            return Poll::Ready(());
        };
        match shared.cut(self.forward.direction) {
            Some(Cut::Broken) => return Poll::Ready(()),
            Some(Cut::Silent) if self.target.is_none() => return Poll::Pending,
            _ => {}
        }
        let dial = || {
            shared
                .network
                .connect(shared.machine, PROCESS, self.address)
        };
        let (dialler, target) = (&*self.dialler, &**self.target.get_or_insert_with(dial));
        if !self.is_connected && ready!(target.poll_connected(cx)).is_err() {
            return Poll::Ready(());
        }
        self.is_connected = true;
        let forward = self.forward.poll(&shared, dialler, target, cx);
        let back = self.back.poll(&shared, target, dialler, cx);
        if forward.is_ready() { forward } else { back }
    }
}

impl Pipe {
    /// Copies until either socket closes. Ready once no cut hides that from the other side.
    fn poll(
        &mut self,
        shared: &Shared,
        source: &dyn SimulatedStream,
        sink: &dyn SimulatedStream,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        let now = shared.network.now();
        loop {
            self.fill(&shared.network, source, cx);
            ready!(shared.poll_open(self.direction));
            let chunk = match self.chunks.front_mut() {
                Some((due, chunk)) if *due <= now => chunk,
                None if self.is_source_closed => return Poll::Ready(()),
                _ => return Poll::Pending,
            };
            match ready!(sink.poll_write(cx, &[IoSlice::new(chunk)])) {
                Ok(count) if count == chunk.len() => drop(self.chunks.pop_front()),
                Ok(count) => *chunk = chunk.split_off(count),
                Err(_) => return shared.poll_open((self.direction.1, self.direction.0)),
            }
        }
    }

    /// Reads one chunk ahead. With a delay it reads everything, so that delays do not add up.
    fn fill(&mut self, network: &Network, source: &dyn SimulatedStream, cx: &mut Context<'_>) {
        while !self.is_source_closed
            && (self.chunks.is_empty() || !self.delay.is_zero())
            && source.poll_readable(cx).is_ready()
        {
            let mut chunk = vec![0; source.unread()];
            let read = source.poll_read(cx, &mut ReadBuf::new(&mut chunk));
            if chunk.is_empty() || !matches!(read, Poll::Ready(Ok(()))) {
                self.is_source_closed = true;
                return;
            }
            let due = network.now() + self.delay;
            if !self.delay.is_zero() {
                network.wake_at(due, cx.waker().clone());
            }
            self.chunks.push_back((due, chunk));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relays_delay_hold_and_break_connections() {
        let network = Network::new(0);
        let listener = network
            .listen(1, 2, (Ipv4Addr::LOCALHOST, 0).into())
            .unwrap();
        let relays =
            SimulatedRelays::new(&network, 2, vec![0, 1], &[listener.local_addr(); 2]).unwrap();
        let cx = || Context::from_waker(Waker::noop());
        let pass = |millis| {
            for _ in 0..millis {
                network.advance(network.now() + Duration::from_millis(1));
            }
        };
        let dial = || {
            let near = network.connect(0, 1, relays.address(1));
            pass(10);
            near
        };
        let accept = || match listener.poll_accept(&mut cx()) {
            Poll::Ready((far, _)) => Some(far),
            Poll::Pending => None,
        };
        let send = |socket: &dyn SimulatedStream| {
            assert!(
                socket
                    .poll_write(&mut cx(), &[IoSlice::new(b"x")])
                    .is_ready()
            );
        };

        let (near, far) = (dial(), accept().unwrap());
        relays.set((0, 1), Some(Cut::Silent));
        send(&*near);
        send(&*far);
        pass(1);
        assert!(near.unread() == 1 && near.info().is_drained);
        drop(near);
        let held = dial();
        assert!(far.unread() == 0 && !far.is_hung_up() && accept().is_none());
        relays.heal_all();
        pass(10);
        assert!(far.unread() == 1 && far.is_hung_up());

        let far = accept().unwrap();
        relays.set((1, 0), Some(Cut::Broken));
        pass(10);
        assert!(!held.is_hung_up());
        relays.set((0, 1), Some(Cut::Broken));
        assert!(dial().is_hung_up() && held.is_hung_up() && far.is_hung_up());

        relays.heal_all();
        relays.set_delay(Duration::from_millis(100));
        let (near, far) = (dial(), accept().unwrap());
        send(&*near);
        pass(100);
        assert_eq!(far.unread(), 0);
        pass(1);
        assert_eq!(far.unread(), 1);
        drop(relays);
        pass(1);
        assert!(near.is_hung_up());
    }
}
