//! Blocking sockets. Their methods behave and fail like those in [`std::net`].

use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::{self, IpAddr, Ipv4Addr, Shutdown, SocketAddr, ToSocketAddrs};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use socket2::SockRef;
use switchyard_listener::system::{
    self, SimulatedListener, SimulatedStream, Simulator, SocketOption,
};
use tokio::io::ReadBuf;

use self::Socket::{Real, Simulated};
use crate::simulation;

const REAL_ONLY: &str = "a simulated socket has no file descriptor";

/// One end of a connection.
#[derive(Debug)]
pub struct TcpStream(Socket<net::TcpStream, dyn SimulatedStream>);

/// A listening socket.
#[derive(Debug)]
pub struct TcpListener(Socket<net::TcpListener, dyn SimulatedListener>);

#[derive(Debug)]
enum Socket<R, S: ?Sized> {
    Real(R),
    Simulated(Arc<S>, Arc<Mutex<Mode>>),
}

/// How long the calls on a simulated socket and its clones block.
#[derive(Debug, Clone, Copy, Default)]
struct Mode {
    is_nonblocking: bool,
    read_timeout: Option<Duration>,
    write_timeout: Option<Duration>,
}

// === impl TcpStream ===

impl TcpStream {
    /// Connects to `address`.
    pub fn connect(address: impl ToSocketAddrs) -> io::Result<Self> {
        match simulation::is_active() {
            true => try_each(address, |address| {
                Self::connect_simulated(None, address, None)
            }),
            false => net::TcpStream::connect(address).map(Self::from),
        }
    }

    /// Connects to `address` within `timeout`.
    pub fn connect_timeout(address: &SocketAddr, timeout: Duration) -> io::Result<Self> {
        match simulation::is_active() {
            true => Self::connect_simulated(None, *address, nonzero(Some(timeout))?),
            false => net::TcpStream::connect_timeout(address, timeout).map(Self::from),
        }
    }

    /// Connects to the IPv4 `address` from the address `source`.
    pub fn connect_from(
        source: Ipv4Addr,
        address: SocketAddr,
        timeout: Duration,
    ) -> io::Result<Self> {
        if simulation::is_active() {
            return Self::connect_simulated(Some(source.into()), address, Some(timeout));
        }
        let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None)?;
        socket.bind(&SocketAddr::from((source, 0)).into())?;
        socket.connect_timeout(&address.into(), timeout)?;
        Ok(Self(Real(socket.into())))
    }

    fn connect_simulated(
        source: Option<IpAddr>,
        address: SocketAddr,
        timeout: Option<Duration>,
    ) -> io::Result<Self> {
        let process = simulation::Process::current();
        let socket = simulation::network().connect_from(
            process.machine().id(),
            process.id(),
            source,
            address,
        );
        simulation::wait(timeout, |cx| socket.poll_connected(cx)).ok_or(ErrorKind::TimedOut)??;
        Ok(Self(Simulated(socket, Arc::default())))
    }

    /// Another handle to the same socket.
    pub fn try_clone(&self) -> io::Result<Self> {
        self.0.try_clone(net::TcpStream::try_clone).map(Self)
    }

    /// The address of this end.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Real(socket) => socket.local_addr(),
            Simulated(socket, _) => Ok(socket.local_addr()),
        }
    }

    /// The address of the other end.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Real(socket) => socket.peer_addr(),
            Simulated(socket, _) => socket.peer_addr(),
        }
    }

    /// Closes one direction, or both.
    pub fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        match &self.0 {
            Real(socket) => socket.shutdown(how),
            Simulated(socket, _) => socket.shutdown(how),
        }
    }

    /// Reads input, and leaves it in the socket.
    pub fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match &self.0 {
            Real(socket) => socket.peek(buffer),
            Simulated(socket, mode) => {
                receive(mode, buffer, |cx, buffer| socket.poll_peek(cx, buffer))
            }
        }
    }

    /// Limits how long a read blocks.
    pub fn set_read_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        match &self.0 {
            Real(socket) => socket.set_read_timeout(timeout)?,
            Simulated(_, mode) => mode.lock().read_timeout = nonzero(timeout)?,
        }
        Ok(())
    }

    /// Limits how long a write blocks.
    pub fn set_write_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        match &self.0 {
            Real(socket) => socket.set_write_timeout(timeout)?,
            Simulated(_, mode) => mode.lock().write_timeout = nonzero(timeout)?,
        }
        Ok(())
    }

    /// Makes calls fail with `WouldBlock` instead of blocking.
    pub fn set_nonblocking(&self, is_nonblocking: bool) -> io::Result<()> {
        self.0.set_nonblocking(is_nonblocking)
    }

    /// Turns Nagle's algorithm off or on. A simulated socket never uses it.
    pub fn set_nodelay(&self, nodelay: bool) -> io::Result<()> {
        match &self.0 {
            Real(socket) => socket.set_nodelay(nodelay),
            Simulated(..) => Ok(()),
        }
    }

    /// Changes an option. A real socket supports `NoDelay`, `ResetOnClose` and `ReceiveBuffer`.
    pub fn set(&self, option: SocketOption) -> io::Result<()> {
        let socket = match &self.0 {
            Real(socket) => SockRef::from(socket),
            Simulated(socket, _) => {
                socket.set(option);
                return Ok(());
            }
        };
        match option {
            SocketOption::NoDelay => socket.set_tcp_nodelay(true),
            SocketOption::ResetOnClose => socket.set_linger(Some(Duration::ZERO)),
            SocketOption::ReceiveBuffer(bytes) => socket.set_recv_buffer_size(bytes),
            _ => Err(ErrorKind::Unsupported.into()),
        }
    }

    /// The real socket.
    ///
    /// # Panics
    ///
    /// When the socket is simulated.
    #[must_use]
    pub fn into_std(self) -> net::TcpStream {
        self.0.into_real()
    }
}

impl Read for &TcpStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &self.0 {
            Real(socket) => (&*socket).read(buffer),
            Simulated(socket, mode) => {
                receive(mode, buffer, |cx, buffer| socket.poll_read(cx, buffer))
            }
        }
    }
}

impl Write for &TcpStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (socket, mode) = match &self.0 {
            Real(socket) => return (&*socket).write(bytes),
            Simulated(socket, mode) => (socket, *mode.lock()),
        };
        mode.wait(mode.write_timeout, |cx| {
            socket.poll_write(cx, &[IoSlice::new(bytes)])
        })?
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for TcpStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        (&*self).read(buffer)
    }
}

impl Write for TcpStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        (&*self).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl From<net::TcpStream> for TcpStream {
    fn from(socket: net::TcpStream) -> Self {
        Self(Real(socket))
    }
}

/// Panics if the socket is simulated.
impl AsFd for TcpStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.fd()
    }
}

// === impl TcpListener ===

impl TcpListener {
    /// Listens on `address`.
    pub fn bind(address: impl ToSocketAddrs) -> io::Result<Self> {
        if !simulation::is_active() {
            return net::TcpListener::bind(address).map(Self::from);
        }
        let socket = try_each(address, |address| simulator().listen(address))?;
        Ok(Self(Simulated(socket, Arc::default())))
    }

    /// The next connection, and the address that it comes from.
    pub fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let (socket, mode) = match &self.0 {
            Real(socket) => return socket.accept().map(|(stream, from)| (stream.into(), from)),
            Simulated(socket, mode) => (socket, *mode.lock()),
        };
        let (stream, from) = mode.wait(None, |cx| socket.poll_accept(cx))?;
        Ok((TcpStream(Simulated(stream, Arc::default())), from))
    }

    /// Accepts connections without end.
    pub fn incoming(&self) -> impl Iterator<Item = io::Result<TcpStream>> {
        std::iter::repeat_with(|| Ok(self.accept()?.0))
    }

    /// The bound address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Real(socket) => socket.local_addr(),
            Simulated(socket, _) => Ok(socket.local_addr()),
        }
    }

    /// Another handle to the same socket.
    pub fn try_clone(&self) -> io::Result<Self> {
        self.0.try_clone(net::TcpListener::try_clone).map(Self)
    }

    /// Makes `accept` fail with `WouldBlock` instead of blocking.
    pub fn set_nonblocking(&self, is_nonblocking: bool) -> io::Result<()> {
        self.0.set_nonblocking(is_nonblocking)
    }

    /// The real socket.
    ///
    /// # Panics
    ///
    /// When the socket is simulated.
    #[must_use]
    pub fn into_std(self) -> net::TcpListener {
        self.0.into_real()
    }
}

impl From<net::TcpListener> for TcpListener {
    fn from(socket: net::TcpListener) -> Self {
        Self(Real(socket))
    }
}

/// Panics if the socket is simulated.
impl AsFd for TcpListener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.fd()
    }
}

// === impl Socket ===

impl<R: AsFd, S: ?Sized> Socket<R, S> {
    fn try_clone(&self, duplicate: fn(&R) -> io::Result<R>) -> io::Result<Self> {
        match self {
            Real(socket) => duplicate(socket).map(Real),
            Simulated(socket, mode) => Ok(Simulated(Arc::clone(socket), Arc::clone(mode))),
        }
    }

    fn set_nonblocking(&self, is_nonblocking: bool) -> io::Result<()> {
        match self {
            Real(socket) => SockRef::from(socket).set_nonblocking(is_nonblocking)?,
            Simulated(_, mode) => mode.lock().is_nonblocking = is_nonblocking,
        }
        Ok(())
    }

    fn fd(&self) -> BorrowedFd<'_> {
        match self {
            Real(socket) => socket.as_fd(),
            Simulated(..) => panic!("{REAL_ONLY}"),
        }
    }

    fn into_real(self) -> R {
        match self {
            Real(socket) => socket,
            Simulated(..) => panic!("{REAL_ONLY}"),
        }
    }
}

impl Mode {
    fn wait<T>(
        self,
        timeout: Option<Duration>,
        mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> io::Result<T> {
        if !self.is_nonblocking {
            return Ok(simulation::wait(timeout, poll).ok_or(ErrorKind::WouldBlock)?);
        }
        match poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => Ok(result),
            Poll::Pending => Err(ErrorKind::WouldBlock.into()),
        }
    }
}

fn receive(
    mode: &Mutex<Mode>,
    buffer: &mut [u8],
    poll: impl Fn(&mut Context<'_>, &mut ReadBuf<'_>) -> Poll<io::Result<()>>,
) -> io::Result<usize> {
    let (mode, mut buffer) = (*mode.lock(), ReadBuf::new(buffer));
    mode.wait(mode.read_timeout, |cx| poll(cx, &mut buffer))??;
    Ok(buffer.filled().len())
}

fn simulator() -> Arc<dyn Simulator> {
    system::simulator().expect("a simulated test must start its threads with os::thread")
}

fn nonzero(timeout: Option<Duration>) -> io::Result<Option<Duration>> {
    match timeout {
        Some(Duration::ZERO) => Err(ErrorKind::InvalidInput.into()),
        _ => Ok(timeout),
    }
}

/// Returns the first success or the last error.
fn try_each<T>(
    addresses: impl ToSocketAddrs,
    attempt: impl Fn(SocketAddr) -> io::Result<T>,
) -> io::Result<T> {
    let mut result = Err(ErrorKind::InvalidInput.into());
    for address in addresses.to_socket_addrs()? {
        result = result.or_else(|_| attempt(address));
    }
    result
}
