//! An authenticated outgoing stream: writes its outbox, and reads the server's acknowledgements.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::AsyncWriteExt;
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_util::sync::CancellationToken;

use super::stream::ServerFeatures;
use crate::guard::{FairShare, is_turn_over};
use crate::outbox::{CloseReason, Delivery, Outbox};
use crate::port::ListenerMetrics;
use crate::server::dialback::Proof;
use crate::server::protocol::{ACKS, END};
use crate::timers::FINAL_ACK_TIMEOUT;
use crate::wire::{
    AckPolicy, AckTracker, ClosePolicy, ClosingReader, FINAL_COUNT_TIMEOUT, Flush, LateInput,
    ReadBuffer, ReadHalf, StanzaAcks, StanzaSizeLimit, Transport, Writer, WriterOutcome,
    WriterTask, close_stream, request_element,
};
use crate::xmpp::xml::{Framer, Limits, Outcome};
use crate::xmpp::{CloseFrame, SenderRule, Stanza, Tree};

/// The size of a read. The receiving server sends little.
const READ_SIZE: usize = 4096;

/// Prosody and Debian's ejabberd end the stream at 524,288 bytes. ejabberd also counts the bytes
/// that follow the stanza in the same read, so this leaves room for one TLS record.
const UNANNOUNCED_LIMIT: u64 = 500_000;

/// An authenticated stream to a remote server, ready for stanzas.
pub struct Established {
    pub(super) transport: Transport,
    pub(super) framer: Framer,
    pub(super) buffer: ReadBuffer,
    pub(super) offers: ServerFeatures,
    pub(super) proof: Proof,
    pub(super) on_bounce: Option<OnBounce>,
}

type OnBounce = Box<dyn Fn(Bytes, &Stanza) + Send + Sync>;

/// How long a server may take to read the rest of a closing stream.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes that may be unacknowledged (XEP-0198). A server that is limited to 30 kB a second reads
/// them in nine seconds.
const WINDOW: usize = 256 * 1024;

/// The timers of an outgoing stream.
#[derive(Debug, Clone, Copy)]
pub struct StreamTimings {
    /// A whitespace keepalive is sent after this long without output.
    pub keepalive: Duration,
    /// The stream is aborted if the server reads or acknowledges nothing for this long.
    pub write_timeout: Duration,
    /// The stream is closed after this long without a stanza.
    pub idle: Duration,
}

/// How a stream ended.
#[derive(Debug, Default)]
pub struct StreamEnd {
    /// Stanzas that were not written. The outbox may hold newer ones.
    pub unwritten: Vec<Delivery>,
    /// Stanzas that were written, and may or may not have arrived.
    pub unacknowledged: Vec<Delivery>,
    /// The server read or acknowledged nothing for too long, so a retry would probably stall too.
    pub is_stuck: bool,
    /// The reason, which may quote the server's stream error.
    pub reason: String,
}

impl Established {
    /// How our domain was authenticated to the server.
    #[must_use]
    pub const fn proof(&self) -> Proof {
        self.proof
    }

    /// The TLS version, or `None` for plain TCP.
    #[must_use]
    pub fn tls_version(&self) -> Option<&'static str> {
        self.transport.tls_version()
    }

    /// The server's certificate chain, leaf first.
    #[must_use]
    pub fn certificates(&self) -> Vec<CertificateDer<'static>> {
        self.transport.peer_certificates()
    }

    /// Limits stanzas to the lower of `configured` and the size that the server announces
    /// (XEP-0478). Without either, the limit is 500,000 bytes.
    #[must_use]
    pub fn limit_stanzas(mut self, configured: Option<usize>) -> Self {
        let configured = configured.map(|bytes| bytes as u64);
        let limits = configured.into_iter().chain(self.offers.max_bytes);
        self.offers.max_bytes = Some(limits.min().unwrap_or(UNANNOUNCED_LIMIT));
        self
    }

    /// Passes each valid error stanza that the server writes on this stream to `route`, which must
    /// check its domains. ejabberd bounces stanzas that it cannot decode this way instead of on its
    /// own stream.
    #[must_use]
    pub fn on_bounce(mut self, route: impl Fn(Bytes, &Stanza) + Send + Sync + 'static) -> Self {
        self.framer = self.framer.lenient();
        self.framer.limits = Limits {
            features: true,
            ..Limits::routed()
        };
        self.on_bounce = Some(Box::new(route));
        self
    }

    /// Writes from `outbox` until the server ends the stream, `abandon` is cancelled, the stream is
    /// idle or the outbox is closed. In the last case, the rest is flushed for up to ten seconds.
    /// The outbox is closed on return. Stanzas above the server's size limit (XEP-0478) go to
    /// `refuse`.
    pub async fn run(
        self,
        outbox: Arc<Outbox>,
        metrics: Arc<ListenerMetrics>,
        timings: StreamTimings,
        refuse: impl Fn(Vec<Delivery>) + Send + Sync + 'static,
        abandon: CancellationToken,
    ) -> StreamEnd {
        let StreamTimings {
            keepalive,
            write_timeout,
            idle,
        } = timings;
        self.transport.note_dialled(outbox.meter());
        let Transport {
            reading,
            mut writing,
        } = self.transport;
        let acks = self.offers.acks.then(|| {
            StanzaAcks::new(AckPolicy {
                request: Box::new(|_| request_element()),
                window: WINDOW,
                interval: Duration::ZERO,
                retry: None,
                timeout: Some(write_timeout),
            })
        });
        if acks.is_some() {
            // If the stream is already broken, the next write reports it.
            let _broken = writing.write_all(b"<enable xmlns='urn:xmpp:sm:3'/>").await;
        }
        let mut reader = ResponseReader {
            socket: reading,
            framer: self.framer,
            buffer: self.buffer,
            on_bounce: self.on_bounce,
            acks: acks.clone(),
            has_ended: false,
        };
        // Stanzas written after the server has ended the stream would be lost.
        if let Ok(reason) = timeout(Duration::ZERO, reader.until_end()).await {
            outbox.close(CloseReason::Ended);
            let finished = WriterOutcome {
                socket: Some(writing),
                ..WriterOutcome::default()
            };
            return reader.close(finished, reason, &abandon).await;
        }
        let writer = Writer {
            acks: AckTracker::dialled(&writing).counting(acks.clone()),
            socket: writing,
            outbox: Arc::clone(&outbox),
            metrics,
            keepalive,
            may_never_read: false,
            write_timeout,
            size_limit: self.offers.max_bytes.map(|bytes| StanzaSizeLimit {
                bytes: usize::try_from(bytes).unwrap_or(usize::MAX),
                refuse: Box::new(refuse),
            }),
        };
        let mut writer = WriterTask::spawn(writer, abandon.child_token());
        // Once the outbox is closed, the flush has a time limit.
        let closing = async {
            tokio::select! {
                () = until_idle(&outbox, idle) => {}
                _ = outbox.closed() => {}
            }
            outbox.close(CloseReason::Ended);
            sleep(FLUSH_TIMEOUT).await;
        };
        let mut is_slow = false;
        let reason = tokio::select! {
            finished = writer.join() => Err(finished),
            reason = FairShare::new(Box::pin(reader.until_end())) => Ok(reason),
            () = closing => {
                is_slow = true;
                Ok("it reads too slowly".to_owned())
            }
        };
        let (finished, reason) = match reason {
            Ok(reason) => (writer.finish(Flush::Nothing).await, reason),
            Err(finished) => (finished, "all stanzas were sent".to_owned()),
        };
        let finished = finished.unwrap_or_default();
        let reason = match finished.is_stuck {
            true if acks.is_some_and(|it| it.is_overdue()) => "it acknowledges nothing".to_owned(),
            true => "it stopped reading".to_owned(),
            false => reason,
        };
        let mut end = reader.close(finished, reason, &abandon).await;
        end.is_stuck |= is_slow;
        end
    }
}

/// Waits until nothing is left to write and nothing was written for `idle`.
async fn until_idle(outbox: &Outbox, idle: Duration) {
    loop {
        let written = outbox.meter().stanzas_out();
        sleep(idle).await;
        if outbox.meter().stanzas_out() == written && outbox.queued_bytes() == 0 {
            return;
        }
    }
}

/// Reads what the server sends on an outgoing stream: acknowledgements, bounces and errors.
struct ResponseReader {
    socket: ReadHalf,
    framer: Framer,
    buffer: ReadBuffer,
    acks: Option<StanzaAcks>,
    on_bounce: Option<OnBounce>,
    has_ended: bool,
}

impl ClosingReader for ResponseReader {
    async fn read_until(&mut self, stop: &CancellationToken) {
        if !self.has_ended {
            stop.run_until_cancelled(self.until_end()).await;
        }
    }

    fn into_socket(self) -> ReadHalf {
        self.socket
    }
}

impl ResponseReader {
    /// Closes the connection, and waits briefly until the server has read everything, so that
    /// stanzas on a new connection cannot overtake.
    async fn close(
        self,
        mut finished: WriterOutcome,
        reason: String,
        abandon: &CancellationToken,
    ) -> StreamEnd {
        let close = ClosePolicy {
            frame: &CloseFrame {
                bytes: END.into(),
                error: None,
            },
            // A stream that broke within a stanza cannot request the last acknowledgement, but it
            // may still arrive.
            late: match finished.socket {
                Some(_) => LateInput::Discard,
                None => LateInput::Route,
            },
            count_timeout: async { sleep(FINAL_COUNT_TIMEOUT).await },
            tcp_timeout: abandon.run_until_cancelled(sleep(FINAL_ACK_TIMEOUT)),
        };
        StreamEnd {
            unwritten: std::mem::take(&mut finished.unwritten),
            is_stuck: finished.is_stuck,
            unacknowledged: close_stream(finished, self, close, ready).await,
            reason,
        }
    }

    /// Reads until the stream ends, and returns the reason.
    async fn until_end(&mut self) -> String {
        let reason = self.read_all().await;
        self.has_ended = true;
        reason
    }

    async fn read_all(&mut self) -> String {
        let mut elements = Vec::new();
        loop {
            let buffer = self.buffer.as_slice();
            let progress = self.framer.read_elements(buffer, 1, &mut elements);
            let bytes = self.buffer.split_to(progress.consumed);
            if let Some(element) = elements.pop() {
                let mut standalone = BytesMut::new();
                let stanza = self.framer.rewrite(&bytes, &element, &mut standalone);
                if let Some(route) = &self.on_bounce
                    && element.type_in(&bytes) == "error"
                    && SenderRule::for_server().check(&bytes, &element).is_ok()
                {
                    route(standalone.split().freeze(), &stanza);
                }
                let tree = Tree::read(&standalone).unwrap_or_default();
                if element.is_stream_error() {
                    return tree.error_summary();
                }
                match (&self.acks, acknowledged(&tree)) {
                    (Some(acks), Some(handled)) => acks.acknowledge(handled),
                    (Some(acks), None) if tree.is("failed", ACKS) => acks.refuse(),
                    _ => {}
                }
                // The server could send such elements indefinitely.
                if is_turn_over() {
                    yield_now().await;
                }
                continue;
            }
            match progress.outcome {
                Outcome::More | Outcome::Limit => {}
                Outcome::End => return "it ended the stream".to_owned(),
                Outcome::Error(error) => return error.to_string(),
            }
            match self.buffer.read_from(&mut self.socket, READ_SIZE).await {
                Ok(0) => return "it closed the connection".to_owned(),
                Ok(_) => {}
                Err(error) => return format!("the connection was lost: {error}"),
            }
        }
    }
}

/// The count of an `<a/>` element (XEP-0198).
fn acknowledged(element: &Tree) -> Option<u32> {
    let handled = element.attribute("h").filter(|_| element.is("a", ACKS))?;
    handled.parse().ok()
}
