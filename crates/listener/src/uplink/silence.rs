//! Measures how long a server has been silent, and what its TCP does meanwhile (contract U7).

use std::convert::Infallible;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::probes::Probes;
use crate::outbox::Outbox;
use crate::port::sockets;
use crate::system::{DuplicateSocket, SocketOption, TcpInfo};
use crate::timers::{MAX_SERVER_STALL, PROBE_INTERVAL, REPORTED_SILENCE};

/// The time between reports about an overdue server.
const OVERDUE_INTERVAL: Duration = Duration::from_millis(250);

/// A report about a server that has owed a response for several seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Silence {
    /// A working server would have responded by now.
    pub is_overdue: bool,
    /// When TCP last transmitted, if the server's host is not acknowledging.
    pub unacknowledged: Option<Instant>,
}

/// Updates `reports` at least once a second during a silence, and once after it. Must run in the
/// reader's task, so that it sees the reader only while that waits.
pub(super) async fn monitor(
    probes: &Probes,
    outbox: &Outbox,
    socket: Option<DuplicateSocket>,
    reports: &watch::Sender<Option<Silence>>,
) -> Infallible {
    let (mut stall, mut seen, mut pause) = (Stall::default(), 0, PROBE_INTERVAL);
    loop {
        // Adding up the pauses ignores the time for which this process was suspended.
        sleep(pause).await;
        let stanzas = outbox.meter().stanzas_in();
        let has_sent = std::mem::replace(&mut seen, stanzas) != stanzas;
        let (waited, is_overdue) = match has_sent || !outbox.is_reader_busy() {
            true => probes.tick(has_sent, pause),
            false => (Duration::ZERO, false),
        };
        let info = socket.as_ref().and_then(|socket| socket.info().ok());
        let was_retransmitting = stall.is_retransmitting;
        stall.observe(info.as_ref(), has_sent, pause);
        let is_lost = stall.is_lost();
        if let Some(socket) = &socket {
            if stall.is_retransmitting != was_retransmitting {
                sockets::retransmit_often(socket, stall.is_retransmitting);
            }
            if is_lost && !stall.is_retransmitting {
                // Makes the kernel send again what a local firewall or a missing route has refused.
                let _already_closed = socket.set(SocketOption::NoDelay);
            }
        }
        let is_overdue = is_overdue || stall.duration >= MAX_SERVER_STALL;
        // Input alone does not end the warning, because the server may still receive nothing.
        let is_late = outbox.meter().stall() >= REPORTED_SILENCE
            && probes.is_overdue()
            && !*probes.is_ignored().borrow();
        let floor = REPORTED_SILENCE * u32::from(is_late);
        outbox
            .meter()
            .set_stall(waited.max(stall.duration).max(floor));
        let report = (waited.max(stall.duration) >= REPORTED_SILENCE).then(|| Silence {
            is_overdue,
            unacknowledged: info
                .filter(|_| is_lost)
                .and_then(|it| Instant::now().checked_sub(it.since_sent)),
        });
        reports.send_if_modified(|it| std::mem::replace(it, report).or(report).is_some());
        pause = if is_overdue {
            OVERDUE_INTERVAL
        } else {
            PROBE_INTERVAL
        };
    }
}

/// How long TCP has made no progress with its output.
#[derive(Debug, Default)]
struct Stall {
    /// The acknowledged bytes at the last sample, if more were outstanding.
    position: Option<u64>,
    duration: Duration,
    is_window_closed: bool,
    is_retransmitting: bool,
}

impl Stall {
    fn observe(&mut self, info: Option<&TcpInfo>, has_sent: bool, elapsed: Duration) {
        let pending = info.filter(|it| !it.is_drained);
        let before = std::mem::replace(&mut self.position, pending.map(|it| it.acknowledged));
        let is_stuck = before.is_some() && before == self.position;
        self.duration = match is_stuck && !has_sent {
            true => self.duration + elapsed,
            false => Duration::ZERO,
        };
        self.is_window_closed = pending.is_some_and(|it| it.window == Some(0));
        // The server's input does not show that it receives anything.
        self.is_retransmitting =
            is_stuck && !self.is_window_closed && pending.is_some_and(|it| it.has_in_flight);
    }

    /// Whether packets are being lost. A closed window only shows that the server does not read.
    fn is_lost(&self) -> bool {
        self.duration >= PROBE_INTERVAL && !self.is_window_closed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_u7_only_unacknowledged_packets_are_retransmitted_often() {
        let mut stall = Stall::default();
        for (acknowledged, window, has_in_flight, expected) in [
            (1, 9, true, (0, false, false)),
            (2, 9, true, (0, false, false)),
            (2, 9, true, (1, true, true)),
            (2, 9, false, (2, true, false)),
            (2, 0, false, (3, false, false)),
            (3, 9, true, (0, false, false)),
        ] {
            let info = TcpInfo {
                acknowledged,
                window: Some(window),
                has_in_flight,
                ..TcpInfo::default()
            };
            stall.observe(Some(&info), false, PROBE_INTERVAL);
            let seconds = stall.duration.as_secs();
            assert_eq!(
                (seconds, stall.is_lost(), stall.is_retransmitting),
                expected
            );
        }
    }

    #[test]
    fn contract_u7_lost_packets_are_retransmitted_often_while_the_server_still_sends() {
        let info = TcpInfo {
            window: Some(9),
            has_in_flight: true,
            ..TcpInfo::default()
        };
        let mut stall = Stall::default();
        for has_sent in [false, false, true] {
            stall.observe(Some(&info), has_sent, PROBE_INTERVAL);
        }
        assert!(stall.is_retransmitting && !stall.is_lost());
    }
}
