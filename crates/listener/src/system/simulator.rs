//! What a simulator provides in place of the operating system.

use std::cell::RefCell;
use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};
use std::{fmt, io};

use futures::future::BoxFuture;
use tokio::io::ReadBuf;
use tokio::time::Instant;
use tracing::Dispatch;

use super::names::NameCache;
use super::program::Program;
use super::tcp_info::TcpInfo;

thread_local! {
    static CURRENT: RefCell<Option<Arc<dyn Simulator>>> = const { RefCell::new(None) };
}

/// The simulator of the process that this thread runs. Always `None` outside tests.
#[inline]
#[must_use]
pub fn simulator() -> Option<Arc<dyn Simulator>> {
    let current = CURRENT.try_with(|current| current.borrow().clone());
    current.ok().flatten()
}

/// Makes this thread run in `simulator`, and returns the previous one.
pub fn replace_simulator(simulator: Option<Arc<dyn Simulator>>) -> Option<Arc<dyn Simulator>> {
    CURRENT.replace(simulator)
}

/// The operating system of one simulated process. Its tasks share one Tokio runtime with a paused
/// clock and no I/O driver, and it must not start threads.
pub trait Simulator: fmt::Debug + Send + Sync {
    /// Starts to connect. [`SimulatedStream::poll_connected`] has the outcome.
    fn connect(&self, address: SocketAddr) -> Arc<dyn SimulatedStream>;

    /// Listens on `address`.
    ///
    /// # Errors
    ///
    /// When it is in use.
    fn listen(&self, address: SocketAddr) -> io::Result<Arc<dyn SimulatedListener>>;

    /// The addresses of a host name, or none if it is unknown. Fails if no name server responds.
    fn resolve(&self, host: &str) -> BoxFuture<'static, io::Result<Vec<IpAddr>>>;

    /// What a real process keeps in a static variable.
    fn names(&self) -> &NameCache;

    /// The wall clock.
    fn now(&self) -> SystemTime;

    /// When the process started.
    fn started(&self) -> Instant;

    /// The process id.
    fn process_id(&self) -> u32;

    /// The next number of the seeded sequence.
    fn random(&self) -> u64;

    /// Pending while the disk is stalled.
    fn poll_disk(&self, cx: &mut Context<'_>) -> Poll<()>;

    /// Must precede each write to a file.
    ///
    /// # Errors
    ///
    /// When the disk is full, or the process was killed and only its destructors run.
    fn check_disk(&self) -> io::Result<()>;

    /// Takes one pending signal with this number.
    fn poll_signal(&self, signal: i32, cx: &mut Context<'_>) -> Poll<()>;

    /// Writes to standard output.
    fn write_stdout(&self, text: &str);

    /// Writes to standard error.
    fn write_stderr(&self, text: &str);

    /// Sets the subscriber for the log of this process.
    fn set_logger(&self, logger: Dispatch);

    /// Blocks the process's main thread until `work` is done.
    fn block_on(&self, work: Pin<&mut dyn Future<Output = ()>>);

    /// Prepares to run `command` as a child process, with a watchdog that calls `release`.
    fn program(&self, command: &[OsString], release: Release) -> Box<dyn Program>;
}

/// Releases the instance with this token, as [`Program::guard`] requires. It blocks, and runs as the
/// main function of a process.
pub type Release = Arc<dyn Fn(&str) + Send + Sync>;

/// A listening socket. Dropping it closes it.
pub trait SimulatedListener: fmt::Debug + Send + Sync {
    /// The next connection, and the address that it comes from.
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<(Arc<dyn SimulatedStream>, SocketAddr)>;

    /// The bound address.
    fn local_addr(&self) -> SocketAddr;
}

/// One end of a TCP connection, with the behaviour of Linux. Dropping it closes it.
pub trait SimulatedStream: fmt::Debug + Send + Sync {
    /// The outcome of the TCP handshake.
    fn poll_connected(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Reads input.
    fn poll_read(&self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>>;

    /// Reads input, and leaves it in the socket.
    fn poll_peek(&self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>>;

    /// Ready when a read would not block.
    fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<()>;

    /// Writes as much as the send buffer takes.
    fn poll_write(
        &self,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>>;

    /// Ready when a write would not block.
    fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<()>;

    /// Closes one direction, or both.
    ///
    /// # Errors
    ///
    /// When the connection has ended.
    fn shutdown(&self, how: std::net::Shutdown) -> io::Result<()>;

    /// The address of this end.
    fn local_addr(&self) -> SocketAddr;

    /// The address of the other end.
    ///
    /// # Errors
    ///
    /// When the connection has ended.
    fn peer_addr(&self) -> io::Result<SocketAddr>;

    /// The bytes that have arrived and are not read yet.
    fn unread(&self) -> usize;

    /// Whether the peer has closed its side or the connection has failed, even if input is unread.
    fn is_hung_up(&self) -> bool;

    /// The counters of the sending side.
    fn info(&self) -> TcpInfo;

    /// Changes an option.
    fn set(&self, option: SocketOption);
}

/// The options that the program sets on connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SocketOption {
    /// Turns off Nagle's algorithm.
    NoDelay,
    /// Turns off delayed acknowledgements, until the kernel turns them on again.
    QuickAck,
    /// Closing discards unsent output and resets the connection.
    ResetOnClose,
    /// The idle time before the first keepalive probe, and the interval between probes.
    Keepalive(Duration),
    /// The connection fails when output stays unacknowledged for this long.
    UserTimeout(Duration),
    /// The socket is writable only while it holds fewer unsent bytes.
    MaxUnsent(u32),
    /// Stops the receive buffer from growing beyond about this size.
    ReceiveBuffer(usize),
    /// The longest pause between retransmissions. Needs Linux 6.15.
    MaxRetransmitPause(Duration),
}
