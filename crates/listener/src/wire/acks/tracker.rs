//! Samples the acknowledgements of an open connection, by time and by volume.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Once};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::SockRef;
use tokio::time::{Instant, Sleep, sleep};

use super::ledger::{Ledger, Peer};
use super::outstanding::Outstanding;
use super::records::Records;
use super::silence::Silence;
use super::tcp_info::TcpInfo;
use crate::outbox::{Delivery, OutboxAccount, Retained};
use crate::wire::transport::{WriteHalf, ask_tcp, bytes_taken};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
const SAMPLE_BYTES: usize = 256 * 1024;

/// Retains what a writer writes until it is acknowledged. The default retains nothing.
#[derive(Default)]
pub(crate) struct AckTracker {
    /// How far the kernel's byte count is ahead of the writer's. `None` turns tracking off.
    offset: Option<u64>,
    /// Bytes written, before encryption.
    written: u64,
    /// `None` while the connection is idle.
    active: Option<Box<Active>>,
    is_replaceable: Option<Box<dyn Fn() -> bool + Send + Sync>>,
}

struct Active {
    ledger: Ledger,
    timer: Pin<Box<Sleep>>,
    /// The retained size after the latest sample.
    sampled_size: usize,
}

impl AckTracker {
    /// For an accepted connection, which ends early if its host is silent and `is_replaceable` returns true.
    pub(crate) fn accepted(
        socket: &WriteHalf,
        is_replaceable: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        Self {
            is_replaceable: Some(Box::new(is_replaceable)),
            ..Self::new(socket, 0)
        }
    }

    /// For a connection that this node opened.
    pub(crate) fn dialled(socket: &WriteHalf) -> Self {
        Self::new(socket, 1)
    }

    fn new(socket: &WriteHalf, syn: u64) -> Self {
        let sample = read_counters(socket, 0).inspect_err(warn_once).ok();
        Self {
            offset: sample.map(|(info, wire)| (info.written + syn).saturating_sub(wire)),
            ..Self::default()
        }
    }

    /// Must precede [`Self::wrote`] if the bytes include stanzas.
    pub(crate) fn activate(&mut self, socket: &WriteHalf, account: &Arc<OutboxAccount>) {
        if self.active.is_none() && self.offset.is_some() {
            self.active = Some(Box::new(Active {
                ledger: Ledger {
                    retained: Retained::new(Arc::clone(account), self.written),
                    records: bytes_taken(socket).map(|_| Records::new(self.written)),
                    silence: Silence::default(),
                },
                timer: Box::pin(sleep(SAMPLE_INTERVAL)),
                sampled_size: 0,
            }));
        }
    }

    /// Counts a write. `taken` is the result of [`bytes_taken`] before it.
    pub(crate) fn wrote(&mut self, bytes: usize, taken: Option<u64>) {
        let plain = self.written..self.written + bytes as u64;
        self.written = plain.end;
        if let (Some(records), Some(taken)) = (self.records(), taken) {
            records.wrote(plain, taken);
        }
    }

    /// Notes that TLS has passed the latest write to the socket.
    pub(crate) fn flushed(&mut self, socket: &WriteHalf) {
        if let (Some(records), Some(taken)) = (self.records(), bytes_taken(socket)) {
            records.flushed(taken);
        }
    }

    /// Retains a delivery after which `following` more bytes have been written.
    pub(crate) fn retain(&mut self, delivery: Delivery, following: usize) {
        if let Some(active) = &mut self.active {
            active
                .ledger
                .retained
                .push(delivery, self.written - following as u64);
        }
    }

    /// Takes a sample if enough was written. False while more is retained than `account` allows one connection.
    pub(crate) fn has_room(&mut self, socket: &WriteHalf, account: &OutboxAccount) -> bool {
        let Some(active) = &self.active else {
            return true;
        };
        let limit = account.part();
        self.size() < limit.min(active.sampled_size + SAMPLE_BYTES)
            // The next write reports why it closed.
            || self.sample(socket) == Peer::Closed
            || self.size() < limit
    }

    /// Takes the periodic samples, so the writer must poll it whenever it waits. Ready when the connection must end.
    pub(crate) fn poll_silence(&mut self, cx: &mut Context<'_>, socket: &WriteHalf) -> Poll<()> {
        while let Some(active) = &mut self.active {
            ready!(active.timer.as_mut().poll(cx));
            active
                .timer
                .as_mut()
                .reset(Instant::now() + SAMPLE_INTERVAL);
            match (self.sample(socket), &mut self.active) {
                (Peer::Silent, _) if self.is_replaceable.as_ref().is_some_and(|ask| ask()) => {
                    return Poll::Ready(());
                }
                (Peer::CaughtUp, _) | (_, None) => self.active = None,
                (_, Some(active)) => active.ledger.retained.shrink(),
            }
        }
        Poll::Pending
    }

    /// Hands over what is unacknowledged when the writer ends.
    pub(crate) fn finish(mut self, socket: &WriteHalf) -> Outstanding {
        self.sample(socket);
        match (self.active, self.offset) {
            (Some(active), Some(offset)) if !active.ledger.retained.is_empty() => {
                let duplicate = ask_tcp(socket, |tcp| SockRef::from(tcp).try_clone());
                Outstanding::new(active.ledger, offset, duplicate.ok())
            }
            _ => Outstanding::default(),
        }
    }

    fn size(&self) -> usize {
        self.active
            .as_ref()
            .map_or(0, |it| it.ledger.retained.size())
    }

    fn records(&mut self) -> Option<&mut Records> {
        self.active.as_mut()?.ledger.records.as_mut()
    }

    fn sample(&mut self, socket: &WriteHalf) -> Peer {
        let (Some(active), Some(offset)) = (&mut self.active, &mut self.offset) else {
            return Peer::CaughtUp;
        };
        let Ok((info, wire)) = read_counters(socket, self.written).inspect_err(warn_once) else {
            *self = Self::default();
            return Peer::CaughtUp;
        };
        if info.is_drained {
            // Exact, unlike the initial value.
            *offset = info.acknowledged.saturating_sub(wire);
        }
        let peer = active.ledger.apply(&info, *offset, Instant::now());
        active.sampled_size = active.ledger.retained.size();
        peer
    }
}

/// The kernel's counters and the writer's count of socket bytes. The TLS lock covers both, because reading can write.
fn read_counters(socket: &WriteHalf, written: u64) -> io::Result<(TcpInfo, u64)> {
    ask_tcp(socket, |tcp| {
        Ok((TcpInfo::of(tcp)?, bytes_taken(socket).unwrap_or(written)))
    })
}

fn warn_once(error: &io::Error) {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        tracing::warn!(
            event = "tcp_info_unavailable",
            %error,
            "Cannot read TCP acknowledgements"
        );
    });
}
