//! Simulated TCP with the behaviour of Linux. It has no clock or thread of its own, and nothing
//! about a packet is random. `tests/end_to_end/sockets.rs` compares it with loopback TCP.
//!
//! It has no slow start, Nagle's algorithm, delayed acknowledgements or growing buffers. Only a
//! [`SlowLine`] has a bandwidth limit and a segment size.

mod connection;
mod handles;
mod kernel;
mod line;
mod packet;
mod ports;
#[cfg(test)]
mod tests;
mod wakers;
mod wire;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;
use std::{fmt, io, mem};

use parking_lot::Mutex;
use switchyard_listener::system::{SimulatedListener, SimulatedStream};

use self::handles::{Listener, Stream};
use self::kernel::Kernel;
pub use self::line::{SlowLine, Way};
use self::wire::Event;
pub use self::wire::MachineId;

/// The sockets of all machines, and the paths between them. There is one address space, in which an
/// address belongs to the machine that last listened on it.
#[derive(Clone)]
pub struct Network(Arc<Mutex<Kernel>>);

impl Network {
    /// A network without faults. The seed chooses the ephemeral ports.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Kernel::new(seed))))
    }

    /// Starts to connect.
    #[must_use]
    pub fn connect(
        &self,
        machine: MachineId,
        process: u32,
        to: SocketAddr,
    ) -> Arc<dyn SimulatedStream> {
        self.connect_from(machine, process, None, to)
    }

    pub(crate) fn connect_from(
        &self,
        machine: MachineId,
        process: u32,
        from: Option<IpAddr>,
        to: SocketAddr,
    ) -> Arc<dyn SimulatedStream> {
        Arc::new(Stream {
            network: self.clone(),
            local: self.update(|kernel| kernel.connect(machine, process, from, to)),
            peer: to,
        })
    }

    /// Listens on `address`, or on a free port if its port is 0.
    ///
    /// # Errors
    ///
    /// When the address is in use.
    pub fn listen(
        &self,
        machine: MachineId,
        process: u32,
        address: SocketAddr,
    ) -> io::Result<Arc<dyn SimulatedListener>> {
        let (address, id) = self.0.lock().ports.listen(machine, process, address)?;
        let network = self.clone();
        Ok(Arc::new(Listener {
            network,
            address,
            id,
        }))
    }

    /// Delivers the packets and runs the timers that are due by `now`.
    pub fn advance(&self, now: Duration) {
        // A waker may send a packet on a path without latency.
        while self.update(|kernel| {
            kernel.advance(now);
            !kernel.woken.is_empty()
        }) {}
    }

    /// When the next packet or timer is due. That can be the current time.
    #[must_use]
    pub fn next_event(&self) -> Option<Duration> {
        self.0.lock().wire.next_event()
    }

    /// Closes the sockets of a process, as its exit does. Its handles have no effect afterwards.
    pub fn close_all(&self, process: u32) {
        self.update(|kernel| {
            let now = kernel.wire.now;
            kernel.close_listeners(|listening| listening.process == process);
            kernel.update_all(|socket| {
                if socket.process == process && !socket.connection.is_orphan() {
                    socket.connection.close(now);
                }
            });
        });
    }

    /// Makes a machine forget its sockets without telling their peers, and drop all packets.
    pub fn power_off(&self, machine: MachineId) {
        self.update(|kernel| {
            kernel.wire.powered_off.insert(machine);
            kernel.wire.frozen.remove(&machine);
            kernel.close_listeners(|listening| listening.machine == machine);
            kernel.update_all(|socket| {
                if socket.local.machine == machine {
                    socket.connection.forget();
                }
            });
        });
    }

    /// Makes a machine respond again. Packets of its former connections cause resets.
    pub fn power_on(&self, machine: MachineId) {
        self.update(|kernel| {
            kernel.wire.powered_off.remove(&machine);
            kernel.update_all(|_| {});
        });
    }

    /// A frozen machine keeps its sockets, drops all packets and postpones its timers.
    pub fn set_frozen(&self, machine: MachineId, is_frozen: bool) {
        self.update(|kernel| {
            match is_frozen {
                true => kernel.wire.frozen.insert(machine),
                false => kernel.wire.frozen.remove(&machine),
            };
            kernel.update_all(|_| {});
        });
    }

    /// Drops the packets that are sent in one direction from now on, including acknowledgements.
    pub fn cut(&self, from: MachineId, to: MachineId) {
        self.0.lock().wire.path(from, to).is_cut = true;
    }

    /// Makes the socket with these addresses drop every incoming packet.
    pub fn drop_incoming(&self, local: SocketAddr, remote: SocketAddr) {
        self.update(|kernel| {
            kernel.update_all(|socket| {
                socket.is_deaf |= (socket.local.address, socket.remote.address) == (local, remote);
            })
        });
    }

    /// Ends a cut. Each connection recovers at its next retransmission.
    pub fn heal(&self, from: MachineId, to: MachineId) {
        self.0.lock().wire.path(from, to).is_cut = false;
    }

    /// Ends all cuts.
    pub fn heal_all(&self) {
        self.0.lock().wire.heal_all();
    }

    /// Sets the latency of one direction. The default is 1 ms.
    pub fn set_latency(&self, from: MachineId, to: MachineId, latency: Duration) {
        self.0.lock().wire.path(from, to).latency = latency;
    }

    /// Limits the bandwidth between a machine and all others, or ends the limit.
    pub fn set_line(&self, machine: MachineId, limit: Option<SlowLine>) {
        self.0.lock().set_line(machine, limit);
    }

    /// The payload sent in one direction, including what was dropped. A retransmission counts as one
    /// segment.
    #[must_use]
    pub fn bytes_sent(&self, from: MachineId, to: MachineId) -> u64 {
        self.0.lock().wire.path(from, to).bytes_sent
    }

    /// The attempts to connect in one direction, including retransmissions.
    #[must_use]
    pub fn syns_sent(&self, from: MachineId, to: MachineId) -> u64 {
        self.0.lock().wire.path(from, to).syns_sent
    }

    /// A hash of the time, connection and kind of the packets so far. It ignores payloads and
    /// sizes, which TLS varies between runs.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        self.0.lock().wire.fingerprint
    }

    pub(crate) fn now(&self) -> Duration {
        self.0.lock().wire.now
    }

    pub(crate) fn wake_at(&self, due: Duration, waker: Waker) {
        self.0.lock().wire.schedule(due, Event::Wake(waker));
    }

    /// The machine that has dialled from `address`.
    #[must_use]
    pub fn machine_at(&self, address: SocketAddr) -> Option<MachineId> {
        self.0.lock().machine_at(address)
    }

    /// Wakes tasks outside the lock, because a waker may use the network.
    fn update<T>(&self, change: impl FnOnce(&mut Kernel) -> T) -> T {
        let mut kernel = self.0.lock();
        let result = change(&mut kernel);
        if !kernel.woken.is_empty() {
            let woken = mem::take(&mut kernel.woken);
            drop(kernel);
            woken.wake();
        }
        result
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network").finish_non_exhaustive()
    }
}
