//! The one address space, and the sockets that listen in it.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::Range;

use rustix::io::Errno;

use super::wakers::Wakers;
use super::wire::{Endpoint, MachineId};

const EPHEMERAL: Range<u16> = 32_768..61_000;

#[derive(Debug)]
pub(super) struct Listening {
    /// Tells it from earlier sockets with the same address.
    pub(super) id: u64,
    pub(super) machine: MachineId,
    pub(super) process: u32,
    /// The local and remote ends of the connections that the process has yet to accept.
    pub(super) queue: VecDeque<(Endpoint, Endpoint)>,
    pub(super) acceptors: Wakers,
}

#[derive(Debug)]
pub(super) struct Ports {
    pub(super) listening: BTreeMap<SocketAddr, Listening>,
    /// The machine that last listened on each address.
    owners: BTreeMap<SocketAddr, MachineId>,
    next_port: u64,
    last_id: u64,
}

impl Ports {
    pub(super) const fn new(seed: u64) -> Self {
        Self {
            listening: BTreeMap::new(),
            owners: BTreeMap::new(),
            next_port: seed,
            last_id: 0,
        }
    }

    /// Returns the bound address and the id of the socket.
    pub(super) fn listen(
        &mut self,
        machine: MachineId,
        process: u32,
        mut address: SocketAddr,
    ) -> io::Result<(SocketAddr, u64)> {
        if address.port() == 0 {
            address = self.ephemeral(address.ip());
        }
        let overlaps = |other: &SocketAddr| {
            matching(address).contains(other) || matching(*other).contains(&address)
        };
        if self.listening.keys().any(overlaps) {
            return Err(Errno::ADDRINUSE.into());
        }
        self.last_id += 1;
        let listening = Listening {
            id: self.last_id,
            machine,
            process,
            queue: VecDeque::new(),
            acceptors: Wakers::default(),
        };
        self.listening.insert(address, listening);
        self.owners.retain(|other, _| !overlaps(other));
        self.owners.insert(address, machine);
        Ok((address, self.last_id))
    }

    /// The local address for a connection to `target`.
    pub(super) fn source_for(&mut self, target: SocketAddr) -> SocketAddr {
        self.ephemeral(match target {
            SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        })
    }

    pub(super) fn owner(&self, address: SocketAddr) -> Option<MachineId> {
        let mut bound = matching(address).into_iter();
        bound.find_map(|bound| self.owners.get(&bound).copied())
    }

    /// The socket that takes connections to `target`.
    pub(super) fn listener_for(&mut self, target: Endpoint) -> Option<&mut Listening> {
        let mut bound = matching(target.address).into_iter();
        let bound = bound.find(|bound| self.listening.contains_key(bound))?;
        let listening = self.listening.get_mut(&bound)?;
        (listening.machine == target.machine).then_some(listening)
    }

    fn ephemeral(&mut self, ip: IpAddr) -> SocketAddr {
        loop {
            self.next_port = self.next_port.wrapping_add(1) % EPHEMERAL.len() as u64;
            let address = SocketAddr::new(ip, EPHEMERAL.start + self.next_port as u16);
            if self.owner(address).is_none() {
                return address;
            }
        }
    }
}

/// The bound addresses that take connections to `address`.
fn matching(address: SocketAddr) -> [SocketAddr; 3] {
    let any = (Ipv6Addr::UNSPECIFIED, address.port()).into();
    match address {
        SocketAddr::V4(_) => [address, (Ipv4Addr::UNSPECIFIED, address.port()).into(), any],
        SocketAddr::V6(_) => [address, any, any],
    }
}
