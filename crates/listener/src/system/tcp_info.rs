//! Linux's `TCP_INFO`. Unlike netlink's `sock_diag`, it still works after a reset or timeout has
//! closed the connection.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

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
pub struct TcpInfo {
    /// Acknowledged bytes. The SYN of a dialled connection counts as one.
    pub acknowledged: u64,
    /// Bytes written to the socket. Too high if the local network stack has dropped a packet.
    pub written: u64,
    /// The connection is open and every written byte is acknowledged.
    pub is_drained: bool,
    /// The kernel holds bytes that it has not sent yet.
    pub has_unsent: bool,
    /// The bytes after `acknowledged` that the peer has room for, if the kernel reports them.
    pub window: Option<u32>,
    /// No further acknowledgement can arrive.
    pub is_closed: bool,
    /// The peer has not responded to the latest data or window probes.
    pub awaits_ack: bool,
    /// The time since the last acknowledgement arrived.
    pub since_ack: Duration,
    /// Packets have left this host and are unacknowledged.
    pub has_in_flight: bool,
    /// The time since data was last sent.
    pub since_sent: Duration,
}

impl TcpInfo {
    pub(super) fn of(socket: &impl AsFd) -> io::Result<Self> {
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
