//! A process that shuts the node's uplinks down if the node hangs (contract U9).
//!
//! The kernel of a hung process goes on acknowledging, so ejabberd would send it a share of the
//! stanzas for ever, and a server that admits only one connection would refuse its successor.
//!
//! Each message to the watchdog is the id of a socket. With a descriptor it adds that socket, and
//! without one it removes it. A heartbeat has an id that no socket has.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, Shutdown, recvmsg, sendmsg, shutdown,
};
use switchyard_listener::LogLimit;
use switchyard_listener::system::TcpStream;
use tokio::io::Interest;
use tokio::net::UnixStream;
use tokio::process::Command;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::runtime::executable;
use crate::task::spawn;

/// Makes a process the watchdog. Its value is the time between heartbeats, in milliseconds.
const VARIABLE: &str = "SWITCHYARD_UPLINK_WATCHDOG";
/// A node hangs when it has missed so many heartbeats.
const HEARTBEATS: u32 = 10;
const HEARTBEAT: u64 = 0;

/// The node's handle. The process starts with the first socket.
#[derive(Clone, Default)]
pub(crate) struct SocketWatchdog(Arc<Shared>);

#[derive(Default)]
struct Shared {
    sockets: Mutex<Sockets>,
    changed: Notify,
}

#[derive(Default)]
struct Sockets {
    last_id: u64,
    by_id: BTreeMap<u64, Arc<OwnedFd>>,
}

/// Keeps a socket watched, and therefore open.
pub(crate) struct WatchedSocket(Arc<Shared>, u64);

impl Drop for WatchedSocket {
    fn drop(&mut self) {
        self.0.sockets.lock().by_id.remove(&self.1);
        self.0.changed.notify_one();
    }
}

// === The node's side ===

impl SocketWatchdog {
    /// The sockets are shut down when this process has not run for `limit`.
    pub(crate) fn start(limit: Duration) -> Self {
        let this = Self::default();
        spawn(this.clone().supervise(limit));
        this
    }

    /// `None` for a simulated socket.
    pub(crate) fn watch(&self, stream: &TcpStream) -> io::Result<Option<WatchedSocket>> {
        let TcpStream::Real(stream) = stream else {
            return Ok(None);
        };
        let duplicate = Arc::new(stream.as_fd().try_clone_to_owned()?);
        let sockets = &mut *self.0.sockets.lock();
        sockets.last_id += 1;
        sockets.by_id.insert(sockets.last_id, duplicate);
        self.0.changed.notify_one();
        Ok(Some(WatchedSocket(Arc::clone(&self.0), sockets.last_id)))
    }

    async fn supervise(self, limit: Duration) {
        self.0.changed.notified().await;
        let log = LogLimit::default();
        loop {
            let Err(error) = self.feed(limit).await;
            if let Some(suppressed) = log.admit() {
                tracing::warn!(
                    event = "uplink_watchdog_failed",
                    %error, suppressed,
                    "The uplinks' watchdog process has failed: starting another"
                );
            }
            sleep(limit / HEARTBEATS).await;
        }
    }

    /// Starts the process, and keeps its sockets up to date.
    async fn feed(&self, limit: Duration) -> io::Result<Infallible> {
        let (interval, (channel, input)) = (limit / HEARTBEATS, UnixStream::pair()?);
        let input = input.into_std()?;
        input.set_nonblocking(false)?;
        let _child = Command::new(executable()?)
            .arg0("switchyard-watchdog")
            .env_clear()
            .env(VARIABLE, interval.as_millis().to_string())
            .stdin(OwnedFd::from(input))
            .stdout(Stdio::null())
            // A terminal stops the node's whole group.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()?;
        let mut sent = BTreeSet::new();
        loop {
            let wanted = self.0.sockets.lock().by_id.clone();
            let update = async {
                for id in sent.iter().filter(|id| !wanted.contains_key(id)) {
                    send(&channel, *id, None).await?;
                }
                for (id, socket) in wanted.iter().filter(|(id, _)| !sent.contains(*id)) {
                    send(&channel, *id, Some(socket.as_fd())).await?;
                }
                send(&channel, HEARTBEAT, None).await
            };
            timeout(limit, update).await??;
            sent = wanted.into_keys().collect();
            let _is_due = timeout(interval, self.0.changed.notified()).await;
        }
    }
}

async fn send(channel: &UnixStream, id: u64, socket: Option<BorrowedFd<'_>>) -> io::Result<()> {
    let attempt = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if socket.is_some() {
            control.push(SendAncillaryMessage::ScmRights(socket.as_slice()));
        }
        let id = id.to_ne_bytes();
        Ok(sendmsg(
            channel,
            &[IoSlice::new(&id)],
            &mut control,
            SendFlags::empty(),
        )?)
    };
    channel
        .async_io(Interest::WRITABLE, attempt)
        .await
        .map(drop)
}

// === The watchdog's side ===

impl SocketWatchdog {
    /// The time between heartbeats, if this process is a watchdog.
    pub(crate) fn interval_of_this_process() -> Option<Duration> {
        let millis = std::env::var(VARIABLE).ok()?.parse().ok()?;
        Some(Duration::from_millis(millis))
    }

    /// Returns when the node has exited.
    pub(crate) fn run(interval: Duration) -> io::Result<()> {
        let (channel, mut sockets, mut missed) = (io::stdin(), BTreeMap::new(), 0);
        set_socket_timeout(&channel, Timeout::Recv, Some(interval))?;
        loop {
            let (mut id, mut space) = (
                [0; 8],
                [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))],
            );
            let mut control = RecvAncillaryBuffer::new(&mut space);
            match recvmsg(
                &channel,
                &mut [IoSliceMut::new(&mut id)],
                &mut control,
                RecvFlags::empty(),
            ) {
                Ok(message) if message.bytes == 0 => return Ok(()),
                Ok(_) => {
                    missed = 0;
                    sockets.remove(&id);
                    if let Some(RecvAncillaryMessage::ScmRights(added)) = control.drain().next() {
                        sockets.extend(added.map(|socket| (id, socket)));
                    }
                }
                // Counting ignores the time for which this process was frozen with the node.
                Err(Errno::AGAIN) => missed += 1,
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
            if missed >= HEARTBEATS {
                for socket in std::mem::take(&mut sockets).into_values() {
                    // The node can still read what has arrived, if it resumes.
                    let _already_closed = shutdown(socket, Shutdown::Write);
                }
            }
        }
    }
}
