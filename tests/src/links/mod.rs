//! Relays between the nodes, with partitions and latency.

mod real;
mod simulated;

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use anyhow::Result;

use self::real::RealRelays;
use self::simulated::SimulatedRelays;
use crate::simulation;

/// The network between the nodes of a [`Cluster`](crate::Cluster). Every peer connection passes
/// through it, and can be blocked or broken for each ordered pair of nodes.
///
/// Each node advertises the address of a relay that forwards to its real port. All initial members
/// must list the same addresses, so there cannot be a relay per pair. Instead, the relay identifies
/// the dialling node by the process that owns the other end of the socket. That needs Linux, but no
/// privileges.
///
/// In a simulation, the relays run on the machine `links`. A fault of the simulated network between
/// two nodes therefore does not affect their peer connections.
///
/// Nodes are identified by their indexes in the cluster.
#[derive(Debug)]
pub struct Links {
    nodes: usize,
    relays: Relays,
}

#[derive(Debug)]
enum Relays {
    Real(RealRelays),
    Simulated(SimulatedRelays),
}

/// A fault of one direction between two nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cut {
    /// Nothing that the sender writes arrives, not even a close, as if packets were dropped. It
    /// arrives after the cut heals, as TCP would retransmit it. The opposite direction stays open,
    /// even on the same connection.
    Silent,
    /// Connections that the sender has dialled are closed at once, and new ones are refused.
    Broken,
}

/// The indexes of a sender and a receiver.
type Direction = (usize, usize);

impl Links {
    /// Creates an uncut network between nodes that listen for peers on these addresses.
    ///
    /// # Errors
    ///
    /// When no port is free.
    pub(crate) fn to(targets: impl IntoIterator<Item = SocketAddr>) -> Result<Self> {
        let targets = Vec::from_iter(targets);
        Ok(Self {
            nodes: targets.len(),
            relays: match simulation::is_active() {
                true => Relays::Simulated(SimulatedRelays::to(&targets)?),
                false => Relays::Real(RealRelays::to(targets)?),
            },
        })
    }

    /// Sets the nodes' process ids (0 while stopped), which are available only once the nodes
    /// exist.
    pub(crate) fn attach(&self, processes: Vec<Arc<AtomicU32>>) {
        if let Relays::Real(relays) = &self.relays {
            relays.attach(processes);
        }
    }

    /// What the node should advertise.
    #[must_use]
    pub fn address(&self, node: usize) -> SocketAddr {
        match &self.relays {
            Relays::Real(relays) => relays.address(node),
            Relays::Simulated(relays) => relays.address(node),
        }
    }

    /// The socket that listens on [`Self::address`].
    ///
    /// # Panics
    ///
    /// In a simulation.
    #[must_use]
    pub fn listener(&self, node: usize) -> &TcpListener {
        match &self.relays {
            Relays::Real(relays) => relays.listener(node),
            Relays::Simulated(_) => panic!("a simulated relay has no real socket"),
        }
    }

    /// Cuts the direction from one node to another.
    pub fn cut(&self, from: usize, to: usize, cut: Cut) {
        self.set((from, to), Some(cut));
    }

    /// Cuts both directions between `node` and every other node.
    pub fn isolate(&self, node: usize, cut: Cut) {
        for other in (0..self.nodes).filter(|other| *other != node) {
            self.cut(node, other, cut);
            self.cut(other, node, cut);
        }
    }

    /// Heals the direction from one node to another.
    pub fn heal(&self, from: usize, to: usize) {
        self.set((from, to), None);
    }

    /// Gives all new connections this round-trip time.
    pub fn set_round_trip(&self, round_trip: Duration) {
        match &self.relays {
            Relays::Real(relays) => relays.set_delay(round_trip / 2),
            Relays::Simulated(relays) => relays.set_delay(round_trip / 2),
        }
    }

    /// Heals all cuts.
    pub fn heal_all(&self) {
        match &self.relays {
            Relays::Real(relays) => relays.heal_all(),
            Relays::Simulated(relays) => relays.heal_all(),
        }
    }

    fn set(&self, direction: Direction, cut: Option<Cut>) {
        match &self.relays {
            Relays::Real(relays) => relays.set(direction, cut),
            Relays::Simulated(relays) => relays.set(direction, cut),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Ipv4Addr, TcpStream};
    use std::process;

    use super::*;
    use crate::TIMEOUT;

    /// The links of two nodes, the first of which is this process, and the second's listener.
    fn two_nodes() -> (Links, TcpListener) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let target = listener.local_addr().unwrap();
        let me = Arc::new(AtomicU32::new(process::id()));
        let links = Links::to([target, target]).unwrap();
        links.attach(vec![me, Arc::default()]);
        (links, listener)
    }

    /// A connection from node 0 to node 1, and its other end.
    fn connect(links: &Links, listener: &TcpListener) -> (TcpStream, TcpStream) {
        let near = TcpStream::connect(links.address(1)).unwrap();
        let (far, _) = listener.accept().unwrap();
        for end in [&near, &far] {
            end.set_read_timeout(Some(TIMEOUT)).unwrap();
        }
        (near, far)
    }

    /// Sends `byte` over one end and expects it at the other.
    fn pass(mut from: &TcpStream, mut to: &TcpStream, byte: u8) {
        from.write_all(&[byte]).unwrap();
        let mut received = [0];
        to.read_exact(&mut received).unwrap();
        assert_eq!(received, [byte]);
    }

    #[test]
    fn a_silent_cut_blocks_one_direction_until_it_is_healed() {
        let (links, listener) = two_nodes();
        let (mut near, mut far) = connect(&links, &listener);
        pass(&near, &far, 1);
        links.cut(0, 1, Cut::Silent);
        near.write_all(&[2]).unwrap();
        pass(&far, &near, 3);
        far.set_read_timeout(Some(Duration::from_millis(100)))
            .unwrap();
        far.read_exact(&mut [0]).unwrap_err();
        links.heal(0, 1);
        far.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut received = [0];
        far.read_exact(&mut received).unwrap();
        assert_eq!(received, [2]);
    }

    #[test]
    fn a_broken_cut_ends_connections_and_refuses_new_ones() {
        let (links, listener) = two_nodes();
        let (mut near, _far) = connect(&links, &listener);
        links.isolate(1, Cut::Broken);
        assert_eq!(near.read(&mut [0]).unwrap_or(0), 0);
        let mut refused = TcpStream::connect(links.address(1)).unwrap();
        refused.set_read_timeout(Some(TIMEOUT)).unwrap();
        assert_eq!(refused.read(&mut [0]).unwrap_or(0), 0);
        links.heal_all();
        let (near, far) = connect(&links, &listener);
        pass(&near, &far, 1);
    }
}
