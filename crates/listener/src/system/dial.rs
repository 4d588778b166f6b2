//! The dialer, which opens all outgoing connections.

use std::collections::VecDeque;
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep_until, timeout};

use super::lookup::{lookup_host, names};
use super::simulator::simulator;
use super::stream::TcpStream;

/// The delay before the next address is tried while an attempt is pending (RFC 8305 §5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Connects to the first address of `host:port` that accepts, starting with the one that did so last.
/// Each gets `limit`, which does not include the lookup.
///
/// # Errors
///
/// The message names DNS, or each address of a host name. The kind is that of the last failure.
pub async fn dial(address: impl Display, limit: Duration) -> io::Result<TcpStream> {
    let (name, simulator) = (address.to_string(), simulator());
    if let Ok(address) = name.parse() {
        return attempt(address, limit).await;
    }
    let mut addresses = lookup_host(&name).await?;
    let names = names(simulator.as_ref());
    let accepted = names.accepted(&name);
    addresses.sort_by_key(|address| Some(*address) != accepted);
    let mut attempts = StaggeredAttempts::new(limit);
    attempts.extend(addresses);
    let (mut kind, mut failures) = (ErrorKind::Other, Vec::new());
    while let Some((address, outcome)) = attempts.next().await {
        match outcome {
            Ok(stream) => {
                names.set_accepted(&name, address);
                return Ok(stream);
            }
            Err(error) => {
                kind = error.kind();
                failures.push(format!("{}: {error}", address.ip()));
            }
        }
    }
    Err(io::Error::new(kind, failures.join("; ")))
}

/// Whether `host:port` refuses a connection within `limit`, which here includes the lookup. Of a
/// name's addresses, the one that has accepted last decides.
pub async fn is_refused(address: &str, limit: Duration) -> bool {
    let accepted = names(simulator().as_ref()).accepted(address);
    let address = accepted.map_or_else(|| address.to_owned(), |it| it.to_string());
    let outcome = timeout(limit, dial(address, limit)).await;
    matches!(outcome, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}

async fn attempt(address: SocketAddr, limit: Duration) -> io::Result<TcpStream> {
    let outcome = timeout(limit, TcpStream::connect(address)).await;
    outcome.map_err(|_| io::Error::new(ErrorKind::TimedOut, "the connection attempt timed out"))?
}

/// Connection attempts that overlap, so that a silent address does not hide the others.
#[derive(Debug)]
pub struct StaggeredAttempts {
    limit: Duration,
    waiting: VecDeque<SocketAddr>,
    running: FuturesUnordered<BoxFuture<'static, (SocketAddr, io::Result<TcpStream>)>>,
    next_start: Instant,
}

impl StaggeredAttempts {
    /// Each attempt gets `limit`.
    #[must_use]
    pub fn new(limit: Duration) -> Self {
        Self {
            limit,
            waiting: VecDeque::new(),
            running: FuturesUnordered::new(),
            next_start: Instant::now(),
        }
    }

    /// Adds addresses to try after the earlier ones.
    pub fn extend(&mut self, addresses: impl IntoIterator<Item = SocketAddr>) {
        self.waiting.extend(addresses);
    }

    /// The next attempt that ends, or `None` if none is left. Cancelling it loses nothing.
    pub async fn next(&mut self) -> Option<(SocketAddr, io::Result<TcpStream>)> {
        loop {
            if (self.running.is_empty() || self.next_start <= Instant::now())
                && let Some(address) = self.waiting.pop_front()
            {
                let outcome = attempt(address, self.limit);
                let outcome = async move { (address, outcome.await) };
                self.running.push(Box::pin(outcome));
                self.next_start = Instant::now() + ATTEMPT_DELAY;
            }
            tokio::select! {
                biased;
                ended = self.running.next() => {
                    self.next_start = Instant::now();
                    return ended;
                }
                () = sleep_until(self.next_start), if !self.waiting.is_empty() => {}
            }
        }
    }
}
