//! The last acknowledgements of a closing connection.

use std::future::poll_fn;
use std::net::Shutdown;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::sampler::{PeerStatus, TcpSampler};
use super::stanza_acks::StanzaAcks;
use crate::outbox::{Delivery, Ledger};
use crate::system::{DuplicateSocket, SocketOption};

const INTERVAL: Duration = Duration::from_millis(50);

/// The ledger of a writer that has ended with unacknowledged stanzas.
#[derive(Default)]
pub(crate) struct Outstanding(Option<Box<ClosingLedger>>);

struct ClosingLedger {
    ledger: Ledger,
    /// While this is set, TCP acknowledges nothing.
    counted: Option<StanzaAcks>,
    tcp: Option<DetachedTcp>,
}

pub(super) struct DetachedTcp {
    pub(super) sampler: TcpSampler,
    pub(super) offset: u64,
    pub(super) was_silent: bool,
    /// `None` if no file descriptor was available.
    pub(super) socket: Option<DuplicateSocket>,
}

impl Outstanding {
    /// `tcp` is `None` if the kernel's counters are not available.
    pub(super) fn new(
        ledger: Ledger,
        counted: Option<StanzaAcks>,
        tcp: Option<DetachedTcp>,
    ) -> Self {
        Self(Some(Box::new(ClosingLedger {
            ledger,
            counted,
            tcp,
        })))
    }

    /// The request for the last acknowledgement, if stanzas are open that the peer acknowledges by
    /// count.
    pub(crate) fn request(&mut self) -> Option<Bytes> {
        let closing = self.0.as_mut()?;
        let is_open = closing.count(Waker::noop());
        let counted = closing.counted.as_ref().filter(|_| is_open)?;
        Some(counted.request(&closing.ledger))
    }

    /// Whether stanzas may still be acknowledged by TCP.
    pub(crate) fn awaits_tcp(&self) -> bool {
        self.0.as_ref().is_some_and(|it| it.counted.is_none())
    }

    /// Whether the peer's host had stopped acknowledging when the writer ended.
    pub(crate) fn is_host_silent(&self) -> bool {
        let tcp = self.0.as_ref().and_then(|closing| closing.tcp.as_ref());
        tcp.is_some_and(|tcp| tcp.was_silent)
    }

    /// Waits until the peer has acknowledged everything by count. Its input must be read meanwhile.
    /// Cancel safe.
    pub(crate) async fn wait_for_count(&mut self) {
        let Some(closing) = &mut self.0 else { return };
        poll_fn(|cx| match closing.count(cx.waker()) {
            true => Poll::Pending,
            false => Poll::Ready(()),
        })
        .await;
    }

    /// Waits while the peer's TCP can still acknowledge stanzas. Cancel safe.
    pub(crate) async fn wait_for_tcp(&mut self) {
        let Some(closing) = &mut self.0 else { return };
        if let Some(socket) = closing.socket() {
            let _already_closed = socket.shutdown(Shutdown::Write);
        }
        while closing.sample() {
            sleep(INTERVAL).await;
        }
    }

    /// Returns the stanzas to bounce. If TCP has left any, the connection is reset as soon as both
    /// halves of the stream are dropped, so that the kernel does not send them later.
    #[must_use]
    pub(crate) fn finish(self) -> Vec<Delivery> {
        let Some(mut closing) = self.0 else {
            return Vec::new();
        };
        closing.sample();
        if let (None, Some(socket)) = (&closing.counted, closing.socket())
            && !closing.ledger.is_acknowledged()
        {
            let _already_closed = socket.set(SocketOption::ResetOnClose);
        }
        closing.ledger.into_unacknowledged()
    }
}

impl ClosingLedger {
    fn socket(&self) -> Option<&DuplicateSocket> {
        self.tcp.as_ref()?.socket.as_ref()
    }

    /// Applies the peer's count. True if stanzas remain that it can acknowledge in this way.
    fn count(&mut self, waker: &Waker) -> bool {
        self.counted
            .take_if(|counted| !counted.apply(&mut self.ledger, waker));
        self.counted.is_some() && !self.ledger.is_acknowledged()
    }

    /// Takes a sample. True if stanzas remain and the peer's TCP can still acknowledge them.
    fn sample(&mut self) -> bool {
        self.count(Waker::noop());
        let info = self.socket().and_then(|socket| socket.info().ok());
        let (None, Some(tcp), Some(info)) = (&self.counted, &mut self.tcp, info) else {
            return false;
        };
        let (position, peer) = tcp.sampler.apply(&info, tcp.offset, Instant::now());
        self.ledger.acknowledge_bytes(position);
        peer == PeerStatus::Behind && !self.ledger.is_acknowledged()
    }
}
