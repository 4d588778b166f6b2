//! The last acknowledgements of a closing connection.

use std::net::Shutdown;
use std::time::Duration;

use socket2::Socket;
use tokio::time::{Instant, sleep};

use super::ledger::{Ledger, Peer};
use super::tcp_info::TcpInfo;
use crate::outbox::Delivery;

/// The usual time that a peer gets to acknowledge the rest, once the writer has ended.
pub(crate) const LAST_ACK: Duration = Duration::from_secs(5);
const INTERVAL: Duration = Duration::from_millis(50);

/// The stanzas that were unacknowledged when a writer ended.
#[derive(Default)]
pub(crate) struct Outstanding(Option<Box<Closing>>);

struct Closing {
    ledger: Ledger,
    offset: u64,
    /// A duplicate, which outlives the stream. `None` if the process is out of file descriptors.
    socket: Option<Socket>,
    since: Instant,
}

impl Outstanding {
    pub(super) fn new(ledger: Ledger, offset: u64, socket: Option<Socket>) -> Self {
        Self(Some(Box::new(Closing {
            ledger,
            offset,
            socket,
            since: Instant::now(),
        })))
    }

    /// Waits for a live peer's acknowledgements until `limit` after the end of the writer. Cancel safe.
    pub(crate) async fn wait(&mut self, limit: Duration) {
        let Some(closing) = &mut self.0 else { return };
        if let Some(socket) = &closing.socket {
            let _already_closed = socket.shutdown(Shutdown::Write);
        }
        while closing.sample() && closing.since.elapsed() < limit {
            sleep(INTERVAL).await;
        }
    }

    /// Returns the stanzas to bounce. If there are any, resets the connection so that the kernel does not send them
    /// later. Both halves of the stream must have been dropped.
    #[must_use]
    pub(crate) fn finish(self) -> Vec<Delivery> {
        let Some(mut closing) = self.0 else {
            return Vec::new();
        };
        closing.sample();
        if let Some(socket) = closing.socket.take()
            && !closing.ledger.retained.is_empty()
        {
            let _already_closed = socket.set_linger(Some(Duration::ZERO));
        }
        closing.ledger.retained.into_unacknowledged()
    }
}

impl Closing {
    /// Takes a sample. True if stanzas remain and the peer can still acknowledge them.
    fn sample(&mut self) -> bool {
        let Some(Ok(info)) = self.socket.as_ref().map(TcpInfo::of) else {
            return false;
        };
        let peer = self.ledger.apply(&info, self.offset, Instant::now());
        peer == Peer::Behind && !self.ledger.retained.is_empty()
    }
}
