//! A TCP relay that stands for the peer's host. A socket filter drops its packets, which needs no privileges.

use std::io::copy;
use std::net::{Ipv4Addr, Shutdown, SocketAddr};
use std::os::fd::AsFd;
use std::sync::Arc;

use anyhow::Result;
use socket2::{SockFilter, SockRef};
use switchyard_listener::system::SocketOption;
use switchyard_tests::os::mpsc::{Receiver, channel};
use switchyard_tests::os::{TcpListener, TcpStream, thread};
use switchyard_tests::{TIMEOUT, simulation};

/// Relays one connection.
pub(crate) struct Relay {
    pub(crate) address: SocketAddr,
    sockets: Receiver<[Arc<TcpStream>; 2]>,
}

/// A relay that drops every packet it receives.
pub(crate) struct DeadHost([Arc<TcpStream>; 2]);

impl Relay {
    pub(crate) fn to(target: SocketAddr) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        let (connected, sockets) = channel();
        thread::spawn(move || -> Result<()> {
            let pair = [listener.accept()?.0, TcpStream::connect(target)?].map(Arc::new);
            for side in [0, 1] {
                let (from, to) = (Arc::clone(&pair[side]), Arc::clone(&pair[1 - side]));
                thread::spawn(move || copy(&mut &*from, &mut &*to));
            }
            Ok(connected.send(pair)?)
        });
        Ok(Self { address, sockets })
    }

    /// Acknowledges what has arrived, and nothing after that.
    pub(crate) fn power_off(self) -> Result<DeadHost> {
        let sockets = self.sockets.recv_timeout(TIMEOUT)?;
        sockets.iter().try_for_each(|socket| deafen(socket))?;
        Ok(DeadHost(sockets))
    }
}

impl DeadHost {
    /// Resets the connection, as a rebooted host does.
    pub(crate) fn reset(self) -> Result<()> {
        for socket in self.0 {
            socket.set(SocketOption::ResetOnClose)?;
            socket.shutdown(Shutdown::Read)?;
        }
        Ok(())
    }
}

/// Like [`drop_packets`], for a connection that may be simulated.
pub(crate) fn deafen(socket: &TcpStream) -> Result<()> {
    if !simulation::is_active() {
        return drop_packets(socket);
    }
    simulation::network().drop_incoming(socket.local_addr()?, socket.peer_addr()?);
    Ok(())
}

/// Sends any delayed acknowledgement, then drops all incoming packets.
pub(crate) fn drop_packets(socket: &impl AsFd) -> Result<()> {
    const BPF_RET: u16 = 6;
    let socket = SockRef::from(socket);
    socket.set_tcp_quickack(true)?;
    Ok(socket.attach_filter(&[SockFilter::new(BPF_RET, 0, 0, 0)])?)
}
