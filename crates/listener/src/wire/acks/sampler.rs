//! Turns samples of the kernel's TCP counters into an acknowledged plaintext position, and tells a
//! dead host from a slow reader, whose TCP still responds.
//!
//! Linux's `TCP_INFO`. Unlike netlink's `sock_diag`, it still works after a reset or timeout has
//! closed the connection.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use tokio::time::Instant;

pub(super) struct TcpSampler {
    /// `None` without TLS.
    pub(super) records: Option<TlsRecords>,
    silence: SilenceDetector,
}

/// What a sample says about the peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PeerStatus {
    /// It has acknowledged every byte.
    CaughtUp,
    Behind,
    Silent,
    Closed,
}

impl TcpSampler {
    /// Starts at the plaintext position `written`.
    pub(super) fn new(written: u64, has_tls: bool) -> Self {
        Self {
            records: has_tls.then(|| TlsRecords::new(written)),
            silence: SilenceDetector::default(),
        }
    }

    /// Returns the acknowledged plaintext position. The kernel's byte count is `offset` ahead of
    /// the writer's.
    pub(super) fn apply(&mut self, info: &TcpInfo, offset: u64, now: Instant) -> (u64, PeerStatus) {
        let wire = info.acknowledged.saturating_sub(offset);
        let plain = self
            .records
            .as_mut()
            .map_or(wire, |it| it.acknowledge(wire));
        let peer = if info.is_closed {
            PeerStatus::Closed
        } else if self.silence.observe(info, now) {
            PeerStatus::Silent
        } else if info.is_drained && self.records.as_ref().is_none_or(TlsRecords::is_empty) {
            PeerStatus::CaughtUp
        } else {
            PeerStatus::Behind
        };
        (plain, peer)
    }

    /// How long the peer's host has owed an acknowledgement.
    pub(super) fn silent_for(&self, now: Instant) -> Duration {
        self.silence.duration(now)
    }
}

/// rustls splits a write into records with this much plaintext.
const RECORD: u64 = 16 * 1024;
/// The most that a record adds: the header, nonce and tag of AES-GCM in TLS 1.2.
const OVERHEAD: u64 = 29;

/// The unacknowledged writes to a TLS session, which map acknowledged socket bytes to the plaintext
/// that the peer can decrypt. Each write must be flushed before the next.
#[derive(Debug)]
pub(super) struct TlsRecords {
    writes: VecDeque<TlsWrite>,
    acknowledged: u64,
    /// The overhead per record in the latest write.
    overhead: u64,
}

#[derive(Debug)]
struct TlsWrite {
    plain: Range<u64>,
    /// Its end is an upper bound until the write is flushed.
    wire: Range<u64>,
}

impl TlsRecords {
    /// Starts at the plaintext position `acknowledged`.
    pub(super) const fn new(acknowledged: u64) -> Self {
        Self {
            writes: VecDeque::new(),
            acknowledged,
            overhead: OVERHEAD,
        }
    }

    /// The plaintext that fills `wire` bytes. It should be exact: a receiver rounds a nearly closed
    /// window up again.
    pub(super) const fn capacity(&self, wire: u64) -> u64 {
        let record = RECORD + self.overhead;
        wire / record * RECORD + (wire % record).saturating_sub(self.overhead)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// The session took `plain` when the socket had taken `start` bytes.
    pub(super) fn wrote(&mut self, plain: Range<u64>, start: u64) {
        let length = plain.end - plain.start;
        let wire = start..start + length + length.div_ceil(RECORD) * OVERHEAD;
        self.writes.push_back(TlsWrite { plain, wire });
    }

    /// The session is flushed, and the socket has taken `end` bytes.
    pub(super) fn flushed(&mut self, end: u64) {
        if let Some(last) = self.writes.back_mut() {
            last.wire.end = end;
            let length = last.plain.end - last.plain.start;
            let added = (end - last.wire.start).saturating_sub(length);
            if let Some(overhead) = added.checked_div(length.div_ceil(RECORD)) {
                self.overhead = overhead.min(OVERHEAD);
            }
        }
    }

    /// The plaintext position of the last complete record in the first `wire` bytes.
    pub(super) fn acknowledge(&mut self, wire: u64) -> u64 {
        while let Some(write) = self.writes.pop_front_if(|it| it.wire.end <= wire) {
            self.acknowledged = write.plain.end;
        }
        self.writes.front().map_or(self.acknowledged, |write| {
            let records = wire.saturating_sub(write.wire.start) / (RECORD + OVERHEAD);
            write.plain.end.min(write.plain.start + records * RECORD)
        })
    }
}

/// Counted from the first sample that awaits an acknowledgement.
const TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
struct SilenceDetector {
    since: Option<Instant>,
}

impl SilenceDetector {
    /// Takes a sample. True if the peer has owed an acknowledgement for too long.
    fn observe(&mut self, info: &TcpInfo, now: Instant) -> bool {
        let unacked_since = self.since.filter(|since| info.since_ack >= now - *since);
        self.since = info.awaits_ack.then(|| unacked_since.unwrap_or(now));
        self.since.is_some_and(|since| now - since >= TIMEOUT)
    }

    /// How long the peer has owed an acknowledgement.
    fn duration(&self, now: Instant) -> Duration {
        self.since.map_or(Duration::ZERO, |since| now - since)
    }
}

const ESTABLISHED: u8 = 1;
const CLOSE: u8 = 7;
const CLOSE_WAIT: u8 = 8;
/// The length of `struct tcp_info` up to `tcpi_bytes_retrans`, which Linux 4.19 added.
#[cfg(target_os = "linux")]
const MIN_LENGTH: usize = 216;
/// Its length up to `tcpi_snd_wnd`, which Linux 5.4 added.
const LENGTH: usize = 232;

/// A sample of a connection's sending side.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TcpInfo {
    /// Acknowledged bytes. The SYN of a dialled connection counts as one.
    pub(crate) acknowledged: u64,
    /// Bytes written to the socket. Too high if the local network stack has dropped a packet.
    pub(crate) written: u64,
    /// The connection is open and every written byte is acknowledged.
    pub(crate) is_drained: bool,
    /// The kernel holds bytes that it has not sent yet.
    pub(crate) has_unsent: bool,
    /// The bytes after `acknowledged` that the peer has room for, if the kernel reports them.
    pub(crate) window: Option<u32>,
    /// No further acknowledgement can arrive.
    pub(crate) is_closed: bool,
    /// The peer has not responded to the latest data or window probes.
    pub(crate) awaits_ack: bool,
    pub(crate) since_ack: Duration,
    /// Packets have left this host and are unacknowledged.
    pub(crate) has_in_flight: bool,
    pub(crate) since_sent: Duration,
}

impl TcpInfo {
    pub(crate) fn of(socket: &impl AsFd) -> io::Result<Self> {
        let (raw, length) = read(socket.as_fd())?;
        let info = Self::parse(&raw, length);
        // Every stream has written a header. Some sandboxes leave the counters at zero.
        if info.written == 0 {
            return Err(io::ErrorKind::Unsupported.into());
        }
        Ok(info)
    }

    /// The offsets in `linux/tcp.h` are the same on all architectures.
    fn parse(raw: &[u8; LENGTH], length: usize) -> Self {
        let u32_at = |at: usize| u32::from_ne_bytes(std::array::from_fn(|i| raw[at + i]));
        let u64_at = |at: usize| u64::from_ne_bytes(std::array::from_fn(|i| raw[at + i]));
        let (state, probes, unacked) = (raw[0], raw[3], u32_at(24));
        let (last_data_sent, last_ack_recv, notsent_bytes) = (u32_at(44), u32_at(56), u32_at(144));
        let (bytes_acked, bytes_sent, bytes_retrans) = (u64_at(120), u64_at(200), u64_at(208));
        Self {
            acknowledged: bytes_acked,
            written: bytes_sent.saturating_sub(bytes_retrans) + u64::from(notsent_bytes),
            is_drained: matches!(state, ESTABLISHED | CLOSE_WAIT)
                && unacked == 0
                && notsent_bytes == 0,
            has_unsent: notsent_bytes > 0,
            window: (length == LENGTH).then(|| u32_at(228)),
            is_closed: state == CLOSE,
            // Probes can be many seconds apart, so the loss of one must not count.
            awaits_ack: probes > 1 || unacked > 0 && last_data_sent < last_ack_recv,
            since_ack: Duration::from_millis(last_ack_recv.into()),
            has_in_flight: unacked > 0,
            since_sent: Duration::from_millis(last_data_sent.into()),
        }
    }
}

#[cfg(target_os = "linux")]
fn read(socket: BorrowedFd<'_>) -> io::Result<([u8; LENGTH], usize)> {
    use std::os::fd::AsRawFd;

    use uapi::c::{IPPROTO_TCP, TCP_INFO};

    let mut raw = [0; LENGTH];
    match uapi::getsockopt(socket.as_raw_fd(), IPPROTO_TCP, TCP_INFO, &mut raw[..])? {
        length @ MIN_LENGTH.. => Ok((raw, length)),
        _ => Err(io::ErrorKind::Unsupported.into()),
    }
}

#[cfg(not(target_os = "linux"))]
fn read(_: BorrowedFd<'_>) -> io::Result<([u8; LENGTH], usize)> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_d1_only_complete_records_count() {
        let mut records = TlsRecords::new(0);
        records.wrote(0..100, 1000);
        records.flushed(1122);
        records.wrote(100..40_100, 1122);
        records.flushed(41_188);
        let plain = [1121, 1122, 17_527, 18_000, 41_187, 41_188].map(|it| records.acknowledge(it));
        assert_eq!(plain, [0, 100, 100, 100 + RECORD, 100 + 2 * RECORD, 40_100]);
        let capacity = [22, 1024, RECORD + 22, RECORD + 45].map(|it| records.capacity(it));
        assert_eq!(capacity, [0, 1002, RECORD, RECORD + 1]);
    }

    /// The first of ten seconds in which the peer counts as silent.
    fn detected(awaits_ack: bool, since_ack: impl Fn(u64) -> u64) -> Option<u64> {
        let (mut silence, start) = (SilenceDetector::default(), Instant::now());
        (0..10).find(|second| {
            let info = TcpInfo {
                awaits_ack,
                since_ack: Duration::from_secs(since_ack(*second)),
                ..TcpInfo::default()
            };
            silence.observe(&info, start + Duration::from_secs(*second))
        })
    }

    #[test]
    fn contract_s11_only_an_overdue_acknowledgement_is_silence() {
        assert_eq!(
            detected(true, |second| 60 + second),
            Some(3),
            "idle, then dead"
        );
        assert_eq!(detected(true, |_| 0), None, "always has data in flight");
        assert_eq!(detected(false, |second| second), None, "zero window");
    }
}
