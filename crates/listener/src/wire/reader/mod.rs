//! The read loop of a stream, with its backpressure, rate limit and memory limits.

mod partial;
mod pressure;
mod routing;

use std::future::poll_fn;
use std::io;
use std::ops::ControlFlow;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use self::partial::PartialStanza;
use super::handler::{ReadEnd, RouteSession, StreamHandler};
use super::read_buffer::ReadBuffer;
use super::shaper::Shaper;
use super::transport::{ReadHalf, has_input, has_peer_closed, is_reset};
use crate::guard::{FairShare, is_turn_over};
use crate::meter::BlockReason;
use crate::outbox::{Burst, Outbox, Share};
use crate::port::ListenerMetrics;
use crate::xmpp::xml::{Framer, Outcome, Skipper, StreamHeader, XmlError, XmlErrorKind};
use crate::xmpp::{Stanza, StreamCondition, StreamError};

/// The size of a read while the stream header is incomplete.
const HEADER_READ_SIZE: usize = 4096;
/// After this much silence, a component is assumed to have sent everything.
const PAUSE: Duration = Duration::from_millis(50);
/// An idle connection keeps capacity for at most this many stanzas.
const IDLE_CAPACITY: usize = 8;
/// A TLS session buffers a received record, and the plaintext of one.
const TLS_BUFFERS: usize = 34 * 1024;

/// Reads an open stream: frames and checks the stanzas, bounces invalid ones and routes the rest.
pub(crate) struct Reader<H> {
    pub(crate) socket: ReadHalf,
    pub(crate) framer: Framer,
    pub(crate) buffer: ReadBuffer,
    pub(crate) shaper: Shaper,
    pub(crate) handler: H,
    partial: PartialStanza,
    burst: Burst,
    /// The memory for input that is not routed yet.
    share: Share,
    /// The connection's own outbox. Reading pauses while it is full of replies.
    outbox: Arc<Outbox>,
    metrics: Arc<ListenerMetrics>,
    /// Bytes read from the open stream.
    bytes_read: u64,
    /// The session has received stanzas since the last read that it buffered across.
    has_fed: bool,
    /// [`Self::wait_for_receiver`] has run for the stanza at the front of the buffer.
    has_waited: bool,
    /// Reading ended for another reason than [`ReadEnd::Stopped`].
    has_ended: bool,
    /// The input ended without a closing tag or a stream error.
    is_cut_off: bool,
    /// Reused from batch to batch.
    stanzas: Vec<Stanza>,
    rewritten: Rewritten,
    /// Set while an invalid stanza is being skipped.
    skipper: Option<Box<Skipper>>,
}

/// A run of adjacent stanzas that had to be rewritten to be self-contained (contract X5).
#[derive(Default)]
struct Rewritten {
    bytes: BytesMut,
    stanzas: Vec<Stanza>,
}

// === impl Reader ===

impl<H: StreamHandler> Reader<H> {
    /// Creates a reader for `socket`. `outbox` is the one that the same connection writes.
    pub(crate) fn new(
        socket: ReadHalf,
        framer: Framer,
        handler: H,
        outbox: Arc<Outbox>,
        shaper: Shaper,
        metrics: Arc<ListenerMetrics>,
    ) -> Box<Self> {
        Box::new(Self {
            socket,
            framer,
            buffer: ReadBuffer::default(),
            shaper,
            handler,
            partial: PartialStanza::default(),
            burst: Burst::new(),
            share: Share::new(Arc::clone(outbox.account())),
            outbox,
            metrics,
            bytes_read: 0,
            has_fed: false,
            has_waited: false,
            has_ended: false,
            is_cut_off: false,
            stanzas: Vec::new(),
            rewritten: Rewritten::default(),
            skipper: None,
        })
    }

    /// Reads the header of a stream.
    pub(crate) async fn read_header(&mut self) -> Result<StreamHeader, ReadEnd> {
        loop {
            let header = self.framer.read_header(self.buffer.as_slice());
            if let Some(header) = header.map_err(ReadEnd::Xml)? {
                drop(self.buffer.split_to(header.len));
                return Ok(header);
            }
            let reading = self.buffer.read_from(&mut self.socket, HEADER_READ_SIZE);
            match reading.await.map_err(ReadEnd::Lost)? {
                0 => return Err(ReadEnd::Ended),
                read => self.bytes_read += read as u64,
            }
        }
    }

    /// Runs until the stream ends or `stop` is cancelled. `stop` takes effect only between batches,
    /// so everything that was read is routed (contract D1).
    pub(crate) async fn run(mut self: Box<Self>, stop: CancellationToken) -> (Box<Self>, ReadEnd) {
        let end = self.read(&stop).await;
        (self, end)
    }

    /// Like [`Self::run`], within the connection's share of the CPU.
    pub(crate) fn run_fairly(
        self: Box<Self>,
        stop: CancellationToken,
    ) -> impl Future<Output = (Box<Self>, ReadEnd)> + Unpin {
        let outbox = Arc::clone(&self.outbox);
        let mut running = FairShare::new(Box::pin(self.run(stop)));
        poll_fn(move |cx| {
            let polled = Pin::new(&mut running).poll(cx);
            if running.is_queued() {
                outbox.set_reader_busy(true);
            }
            polled
        })
    }

    /// Like [`Self::run`], by reference.
    pub(crate) async fn read(&mut self, stop: &CancellationToken) -> ReadEnd {
        let end = self.read_all(stop).await;
        // A closing stream is read in short runs, until one of them reads nothing.
        self.burst.end(true);
        if let ReadEnd::Xml(error) = &end {
            self.note_fatal(error);
            self.route_rewritten().await;
        }
        self.handler.session().flush().await;
        self.share.set(self.buffer.allocated());
        self.has_ended = !matches!(end, ReadEnd::Stopped);
        end
    }

    pub(crate) const fn bytes_read(&self) -> u64 {
        self.bytes_read
    }

    pub(crate) const fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Whether the input ended without a closing tag or a stream error.
    pub(crate) const fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    /// Continues a stopped reader with the handler that `replace` makes of the current one.
    pub(crate) fn map_handler<N: StreamHandler, T>(
        self,
        replace: impl FnOnce(H) -> (N, T),
    ) -> (Box<Reader<N>>, T) {
        let (handler, rest) = replace(self.handler);
        let (outbox, metrics) = (self.outbox, self.metrics);
        let mut reader = Reader::new(
            self.socket,
            self.framer,
            handler,
            outbox,
            self.shaper,
            metrics,
        );
        reader.buffer = self.buffer;
        (reader, rest)
    }

    /// Runs until the stream ends or `time` has passed.
    async fn run_for(self: Box<Self>, time: Duration) -> (Box<Self>, ReadEnd) {
        let stop = CancellationToken::new();
        let mut running = pin!(self.run(stop.clone()));
        match timeout(time, &mut running).await {
            Ok(ended) => ended,
            Err(_) => {
                stop.cancel();
                running.await
            }
        }
    }

    /// Runs until the peer pauses or `limit` has passed. The peer may not know yet that the stream
    /// is closing.
    pub(crate) async fn run_until_pause(
        mut self: Box<Self>,
        limit: Duration,
    ) -> (Box<Self>, ReadEnd) {
        let deadline = Instant::now() + limit;
        loop {
            let bytes_read = self.bytes_read;
            let (reader, end) = self.run_for(PAUSE).await;
            let has_more = reader.bytes_read > bytes_read && Instant::now() < deadline;
            if !has_more || !matches!(end, ReadEnd::Stopped) {
                return (reader, end);
            }
            self = reader;
        }
    }

    async fn read_all(&mut self, stop: &CancellationToken) -> ReadEnd {
        let mut stopped = pin!(stop.cancelled());
        loop {
            self.outbox.set_reader_busy(true);
            if self.needs_turn() {
                self.handler.session().flush().await;
                Box::pin(stop.run_until_cancelled(self.wait_for_turn())).await;
            }
            if self.handler.note_input() && is_reset(&self.socket) {
                return ReadEnd::Lost(io::ErrorKind::ConnectionReset.into());
            }
            self.handler.check_peer(|| has_peer_closed(&self.socket));
            self.route_rewritten().await;
            let outcome = match self.skip() {
                ControlFlow::Continue(true) => self.route_buffered().await,
                ControlFlow::Continue(false) => ControlFlow::Continue(Outcome::More),
                ControlFlow::Break(end) => return end,
            };
            // A flood that is bounced or dropped at once would never make this task wait.
            if is_turn_over() {
                yield_now().await;
            }
            // Stop reading a peer that causes error replies faster than it reads them.
            if self.outbox.is_overfull() {
                self.handler.session().flush().await;
                self.free_spare_memory();
                let _held = self.outbox.meter().mark_blocked(BlockReason::Replies);
                tokio::select! {
                    () = self.outbox.wait_for_reply_room() => {}
                    () = &mut stopped => {}
                }
            }
            let outcome = match outcome {
                ControlFlow::Continue(outcome) => outcome,
                ControlFlow::Break(end) => return end,
            };
            match outcome {
                Outcome::More => {}
                Outcome::Limit => continue,
                Outcome::End => return ReadEnd::Ended,
                Outcome::Error(error) if self.may_skip(&error) => match self.start_skip(error) {
                    ControlFlow::Continue(()) => continue,
                    ControlFlow::Break(end) => return end,
                },
                Outcome::Error(error) => return ReadEnd::Xml(error),
            }
            let left = self.handler.max_bytes().saturating_sub(self.bytes_read);
            if left == 0 {
                return ReadEnd::Refused(too_many_bytes());
            }
            let max_read = self
                .shaper
                .max_read()
                .min(usize::try_from(left).unwrap_or(usize::MAX));
            self.shrink();
            self.partial.note(self.buffer.as_slice().len());
            let is_shaped = self.shaper.wait().is_some();
            if self.handler.session().is_buffering() {
                // The session keeps coalescing only while more stanzas are ready to be read.
                let may_read = !is_shaped
                    && !stop.is_cancelled()
                    && self.skipper.is_none()
                    && std::mem::take(&mut self.has_fed);
                let max_read = max_read.min(self.outbox.budget().read_limit());
                if may_read
                    && let Some(read) = self.buffer.try_read_from(&mut self.socket, max_read).await
                {
                    match self.count_read(read) {
                        ControlFlow::Continue(()) => continue,
                        ControlFlow::Break(end) => return end,
                    }
                }
                self.handler.session().flush().await;
            }
            if self.is_at_long_stanza() {
                Box::pin(stop.run_until_cancelled(self.wait_for_receiver())).await;
            }
            if is_shaped {
                let _held = self.outbox.meter().mark_blocked(BlockReason::Shaper);
                tokio::select! {
                    biased;
                    () = &mut stopped => return ReadEnd::Stopped,
                    () = Box::pin(self.shaper.pause(&self.metrics)) => {}
                }
            }
            let next = tokio::select! {
                biased;
                () = &mut stopped => return ReadEnd::Stopped,
                next = self.read_more(max_read) => next,
            };
            if let ControlFlow::Break(end) = next {
                return end;
            }
        }
    }

    /// Waits for memory and for input, and reads up to `max_read` bytes. The wait for input is the
    /// only one that counts as the peer's silence. Cancel safe.
    async fn read_more(&mut self, max_read: usize) -> ControlFlow<ReadEnd> {
        let max_size = self.framer.limits.max_stanza_size as usize;
        let has_input = || has_input(&self.socket);
        let waiting = self
            .partial
            .wait_for_room(&self.outbox, max_size, has_input);
        if !waiting.await {
            return match H::SKIPS_OVERSIZED {
                true => self.start_skip(too_slow()),
                false => ControlFlow::Break(ReadEnd::Xml(too_slow())),
            };
        }
        let is_between_stanzas = self.buffer.as_slice().is_empty();
        let line = &self.outbox.meter().line;
        line.set_within_element(!is_between_stanzas);
        let reading = self
            .buffer
            .read_counted(&mut self.socket, max_read, &mut self.share);
        let idle = poll_fn(|_| {
            self.outbox.set_reader_busy(false);
            self.handler.note_idle();
            self.burst.end(is_between_stanzas);
            Poll::Pending
        });
        let read = tokio::select! {
            biased;
            read = self.partial.time(reading) => read,
            never = idle => never,
        };
        read.map_or(ControlFlow::Continue(()), |it| self.count_read(it))
    }

    /// The memory for received bytes.
    fn input_size(&self) -> usize {
        let tls = match self.socket {
            ReadHalf::Left(_) => 0,
            ReadHalf::Right(_) => TLS_BUFFERS,
        };
        self.buffer.allocated() + tls
    }

    fn count_read(&mut self, read: io::Result<usize>) -> ControlFlow<ReadEnd> {
        match read {
            Ok(0) => {
                self.is_cut_off = true;
                ControlFlow::Break(ReadEnd::Ended)
            }
            Ok(read) => {
                ListenerMetrics::add(&self.metrics.bytes_in, read as u64);
                self.bytes_read += read as u64;
                self.outbox.meter().line.count_read(read);
                self.burst.note_read(read);
                self.shaper.charge(read);
                ControlFlow::Continue(())
            }
            Err(error) => ControlFlow::Break(ReadEnd::Lost(error)),
        }
    }

    /// Frees spare capacity before waiting.
    fn shrink(&mut self) {
        if self.stanzas.capacity() > IDLE_CAPACITY {
            self.stanzas = Vec::new();
        }
        // It is empty between batches, but invalid stanzas may have left an allocation.
        self.rewritten = Rewritten::default();
    }
}

/// The error for a large stanza that is still incomplete while memory is short.
fn too_slow() -> XmlError {
    XmlError {
        kind: XmlErrorKind::Policy,
        text: "a large stanza takes too long to arrive, and memory is short".into(),
        at: 0,
    }
}

/// The error for an unauthenticated peer that exceeds its byte limit (contract S7, F3).
fn too_many_bytes() -> StreamError {
    StreamError::new(
        StreamCondition::PolicyViolation,
        "Too many bytes before authentication",
    )
}
