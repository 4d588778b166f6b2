use std::future::pending;
use std::io;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::read_buffer::ReadBuffer;
use super::session::RouteSession;
use super::shaper::Shaper;
use super::transport::{ReadHalf, is_reset};
use super::unfinished::Unfinished;
use crate::guard::is_turn_over;
use crate::meter::Holdup;
use crate::outbox::{Delivery, Outbox};
use crate::port::ListenerMetrics;
use crate::xmpp::xml::{Framer, Limits, Outcome, Skipper, StreamHeader, XmlError, XmlErrorKind};
use crate::xmpp::{
    Passage, Stanza, StanzaBatch, StanzaCondition, StanzaFault, StanzaKind, StreamCondition,
    StreamError, error_in_place, error_reply,
};

/// Stanzas framed before they are routed.
const BATCH: usize = 256;
/// The same while much waits in all outboxes together: each may cause a reply of some hundred bytes
/// before the replies are looked at.
const SMALL_BATCH: usize = 16;
/// Bytes read at once while a header is waited for.
const HEADER: usize = 4096;
/// Bytes that most error replies have room in.
const REPLY: usize = 512;
/// Silence after which a component has written what it had to write.
const PAUSE: Duration = Duration::from_millis(50);
/// An idle connection keeps room for no more than so many stanzas.
const IDLE_CAPACITY: usize = 8;

/// Who is read: what may pass, and where it goes.
pub(crate) trait Party: Send {
    /// Whether the stream goes on behind a stanza that exceeds a bound (contract F9).
    const SKIPS: bool = false;

    /// Bytes that it may have sent in all, as things are.
    fn most(&self) -> u64 {
        u64::MAX
    }

    /// Whether an element is no stanza of this party's, but for the stream itself.
    fn is_for_stream(&mut self, buffer: &[u8], element: &Stanza) -> bool;

    /// A stanza has come, whatever becomes of it.
    fn note_stanza(&mut self) {}

    /// Input is about to be handled. True if it must be discarded should the peer have reset the connection.
    fn note_input(&mut self) -> bool {
        false
    }

    /// All input has been handled.
    fn note_idle(&mut self) {}

    /// Whether stanzas go to [`RouteSession::bounce_uncertain`]. With `Some(0)`, the last such stanza has been noted.
    fn uncertain(&self) -> Option<u32> {
        None
    }

    /// The uncertain stanzas have been bounced.
    fn end_uncertain(&mut self) {}

    /// Deals with such an element, which may end the stream.
    fn hear(&mut self, framer: &Framer, buffer: &[u8], element: &Stanza) -> ControlFlow<ReadEnd>;

    /// What is wrong with a stanza, if anything is.
    fn check(&self, buffer: &[u8], stanza: &Stanza) -> Result<Passage, StanzaFault>;

    /// The session that routes the party's valid stanzas.
    fn session(&mut self) -> &mut impl RouteSession;

    /// Sends the party an error reply. False if that cannot be done.
    fn answer(&self, reply: Delivery) -> bool;
}

/// Reads an open stream: frames it, checks the stanzas, answers the bad ones and routes the rest.
pub(crate) struct Reader<P> {
    pub(crate) socket: ReadHalf,
    pub(crate) framer: Framer,
    pub(crate) buffer: ReadBuffer,
    pub(crate) shaper: Shaper,
    pub(crate) party: P,
    unfinished: Unfinished,
    /// What is written to the party: whoever does not read that is not read.
    outbox: Arc<Outbox>,
    metrics: Arc<ListenerMetrics>,
    /// Bytes read from the open stream.
    heard: u64,
    /// The session has received stanzas since the last read that it buffered across.
    has_fed: bool,
    /// Reading ended for another reason than [`ReadEnd::Stopped`].
    has_ended: bool,
    /// The input ended without a closing tag or a stream error.
    is_cut_off: bool,
    /// Reused from batch to batch.
    stanzas: Vec<Stanza>,
    rewritten: Rewritten,
    /// In the midst of a stanza that goes no further.
    skipper: Option<Box<Skipper>>,
}

/// A run of neighbouring stanzas that could not go out as they came in (contract X5).
#[derive(Default)]
struct Rewritten {
    bytes: BytesMut,
    stanzas: Vec<Stanza>,
}

/// Why reading ended.
#[derive(Debug)]
pub(crate) enum ReadEnd {
    /// `</stream:stream>` or a stream error, or the component stopped sending without either.
    Ended,
    /// The connection broke.
    Lost(io::Error),
    /// The connection is to be closed.
    Stopped,
    /// The party sent what no stream may hold.
    Xml(XmlError),
    /// It did what ends a stream.
    Refused(StreamError),
    /// A new stream begins on the connection, in TLS from now on.
    StartTls,
    /// A new stream begins on the connection, since the party has shown who it is.
    Restart,
}

// === impl ReadEnd ===

impl ReadEnd {
    /// What an operator may want to know beyond a stream error.
    pub(crate) fn lost(&self) -> Option<String> {
        match self {
            Self::Lost(error) => Some(format!("connection lost: {error}")),
            Self::Stopped => Some("connection lost: a write failed".to_owned()),
            _ => None,
        }
    }
}

// === impl Reader ===

impl<P: Party> Reader<P> {
    /// Reads `party` from `socket`, and keeps to what may wait in `outbox`, which is written to it.
    pub(crate) fn new(
        socket: ReadHalf,
        framer: Framer,
        party: P,
        outbox: Arc<Outbox>,
        shaper: Shaper,
        metrics: Arc<ListenerMetrics>,
    ) -> Box<Self> {
        Box::new(Self {
            socket,
            framer,
            buffer: ReadBuffer::default(),
            shaper,
            party,
            unfinished: Unfinished::new(Arc::clone(outbox.account())),
            outbox,
            metrics,
            heard: 0,
            has_fed: false,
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
            let reading = self.buffer.read_from(&mut self.socket, HEADER);
            match reading.await.map_err(ReadEnd::Lost)? {
                0 => return Err(ReadEnd::Ended),
                read => self.heard += read as u64,
            }
        }
    }

    /// Runs until the stream ends or `stop` is cancelled, which is looked at between batches alone:
    /// whatever was read from the component is routed (contract D1).
    pub(crate) async fn run(mut self: Box<Self>, stop: CancellationToken) -> (Box<Self>, ReadEnd) {
        let end = self.read(&stop).await;
        (self, end)
    }

    /// Like [`Self::run`], by reference.
    pub(crate) async fn read(&mut self, stop: &CancellationToken) -> ReadEnd {
        let end = self.read_all(stop).await;
        if let ReadEnd::Xml(error) = &end {
            self.note_fatal(error);
            self.route_rewritten().await;
        }
        self.party.session().flush().await;
        self.has_ended = !matches!(end, ReadEnd::Stopped);
        end
    }

    pub(super) const fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Whether the input ended without a closing tag or a stream error.
    pub(crate) const fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    /// Continues a stopped reader with the party that `replace` makes of this one.
    pub(crate) fn map_party<Q: Party, T>(
        self,
        replace: impl FnOnce(P) -> (Q, T),
    ) -> (Box<Reader<Q>>, T) {
        let (party, rest) = replace(self.party);
        let (outbox, metrics) = (self.outbox, self.metrics);
        let mut reader = Reader::new(
            self.socket,
            self.framer,
            party,
            outbox,
            self.shaper,
            metrics,
        );
        reader.buffer = self.buffer;
        (reader, rest)
    }

    /// Runs until the stream ends, for so long at most.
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

    /// Runs until the component pauses, which may not know yet that it has to go, for so long at most.
    pub(crate) async fn run_until_pause(
        mut self: Box<Self>,
        most: Duration,
    ) -> (Box<Self>, ReadEnd) {
        let deadline = Instant::now() + most;
        loop {
            let heard = self.heard;
            let (reader, end) = self.run_for(PAUSE).await;
            let goes_on = reader.heard > heard && Instant::now() < deadline;
            if !goes_on || !matches!(end, ReadEnd::Stopped) {
                return (reader, end);
            }
            self = reader;
        }
    }

    async fn read_all(&mut self, stop: &CancellationToken) -> ReadEnd {
        let mut stopped = pin!(stop.cancelled());
        loop {
            if self.party.note_input() && is_reset(&self.socket) {
                return ReadEnd::Lost(io::ErrorKind::ConnectionReset.into());
            }
            self.route_rewritten().await;
            let outcome = match self.skip() {
                ControlFlow::Continue(true) => self.route_buffered().await,
                ControlFlow::Continue(false) => ControlFlow::Continue(Outcome::More),
                ControlFlow::Break(end) => return end,
            };
            // Who sends without end, and has it answered or dropped at once, never waits for anything.
            if is_turn_over() {
                yield_now().await;
            }
            // Whoever causes more error replies than it reads is not read either.
            if self.outbox.is_overfull() {
                self.party.session().flush().await;
                let _held = self.outbox.meter().hold_up(Holdup::Replies);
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
                Outcome::Error(error) if self.may_skip(&error) => match self.begin_to_skip(error) {
                    ControlFlow::Continue(()) => continue,
                    ControlFlow::Break(end) => return end,
                },
                Outcome::Error(error) => return ReadEnd::Xml(error),
            }
            let left = self.party.most().saturating_sub(self.heard);
            if left == 0 {
                return ReadEnd::Refused(flooded());
            }
            let portion = self
                .shaper
                .portion()
                .min(usize::try_from(left).unwrap_or(usize::MAX));
            self.shrink();
            self.unfinished.note(self.buffer.as_slice().len());
            let is_shaped = self.shaper.wait().is_some();
            if self.party.session().is_buffering() {
                // The session keeps coalescing only while more stanzas are ready to be read.
                let may_read = !is_shaped
                    && !stop.is_cancelled()
                    && self.skipper.is_none()
                    && std::mem::take(&mut self.has_fed);
                if may_read
                    && let Some(read) = self.buffer.try_read_from(&mut self.socket, portion).await
                {
                    match self.count_read(read) {
                        ControlFlow::Continue(()) => continue,
                        ControlFlow::Break(end) => return end,
                    }
                }
                self.party.session().flush().await;
            }
            if is_shaped {
                let _held = self.outbox.meter().hold_up(Holdup::Shaper);
                tokio::select! {
                    biased;
                    () = &mut stopped => return ReadEnd::Stopped,
                    () = Box::pin(self.shaper.pause(&self.metrics)) => {}
                }
            }
            tokio::select! {
                biased;
                () = &mut stopped => return ReadEnd::Stopped,
                () = self.unfinished.given_up() => {
                    if !P::SKIPS {
                        return ReadEnd::Xml(too_slow());
                    }
                    if let ControlFlow::Break(end) = self.begin_to_skip(too_slow()) {
                        return end;
                    }
                    continue;
                }
                read = async {
                    self.unfinished.wait_for_room().await;
                    self.buffer.read_from(&mut self.socket, portion).await
                } => if let ControlFlow::Break(end) = self.count_read(read) {
                    return end;
                },
                () = async {
                    self.party.note_idle();
                    pending().await
                } => {}
            }
        }
    }

    fn count_read(&mut self, read: io::Result<usize>) -> ControlFlow<ReadEnd> {
        match read {
            Ok(0) => {
                self.is_cut_off = true;
                ControlFlow::Break(ReadEnd::Ended)
            }
            Ok(read) => {
                ListenerMetrics::add(&self.metrics.bytes_in, read as u64);
                self.heard += read as u64;
                self.shaper.charge(read);
                ControlFlow::Continue(())
            }
            Err(error) => ControlFlow::Break(ReadEnd::Lost(error)),
        }
    }

    /// Deals with the complete stanzas in the buffer, one batch of them.
    async fn route_buffered(&mut self) -> ControlFlow<ReadEnd, Outcome> {
        let mut stanzas = std::mem::take(&mut self.stanzas);
        let most = match self.outbox.is_strained() {
            true => SMALL_BATCH,
            false => BATCH,
        };
        let progress = self
            .framer
            .read_elements(self.buffer.as_slice(), most, &mut stanzas);
        let chunk = self.buffer.split_to(progress.consumed);
        self.outbox.meter().count_in(0, chunk.len() as u64);
        if !stanzas.is_empty() {
            ListenerMetrics::add(&self.metrics.stanzas_in, stanzas.len() as u64);
            // Boxed, like the other futures that an idle connection does not need.
            Box::pin(self.forward(&chunk, &stanzas)).await?;
            stanzas.clear();
        }
        self.stanzas = stanzas;
        ControlFlow::Continue(progress.outcome)
    }

    /// Routes `stanzas`, which lie in `chunk`, in their order, in runs as long as possible. Where an
    /// element ends the stream, what is behind it is not looked at.
    async fn forward(&mut self, chunk: &Bytes, stanzas: &[Stanza]) -> ControlFlow<ReadEnd> {
        // Those from here on are fine as they are, and wait to be routed together.
        let mut start = 0;
        for (index, stanza) in stanzas.iter().enumerate() {
            if self.party.uncertain() == Some(0) {
                self.route_rewritten().await;
                self.route(chunk, &stanzas[start..index]).await;
                start = index;
                self.party.end_uncertain();
            }
            if self.party.is_for_stream(chunk, stanza) {
                self.route_rewritten().await;
                self.route(chunk, &stanzas[start..index]).await;
                start = index + 1;
                self.party.session().flush().await;
                self.party.hear(&self.framer, chunk, stanza)?;
                continue;
            }
            self.party.note_stanza();
            if self.framer.needs_rewrite(stanza) {
                self.route(chunk, &stanzas[start..index]).await;
                start = index + 1;
                self.rewrite(chunk, stanza);
                continue;
            }
            if !self.rewritten.stanzas.is_empty() {
                self.route_rewritten().await;
            }
            let checked = self.party.check(chunk, stanza);
            if matches!(checked, Ok(Passage::AsItIs)) {
                continue;
            }
            self.route(chunk, &stanzas[start..index]).await;
            start = index + 1;
            match checked {
                Ok(_) => self.rewrite(chunk, stanza),
                Err(fault) if stanza.is_hazardous() => self.reject_payload(chunk, stanza, &fault),
                Err(fault) => self.answer(chunk, stanza, &fault),
            }
            // An answer is much more work than a stanza of four bytes.
            if is_turn_over() {
                yield_now().await;
            }
        }
        self.route_rewritten().await;
        self.route(chunk, &stanzas[start..]).await;
        ControlFlow::Continue(())
    }

    /// Adds `stanza` to the rewritten run, unless it is faulty.
    fn rewrite(&mut self, chunk: &Bytes, stanza: &Stanza) {
        let start = self.rewritten.bytes.len();
        let rewritten = self
            .framer
            .rewrite(chunk, stanza, &mut self.rewritten.bytes);
        // What the stream header adds is paid for like what has been read (contract G3).
        let added = rewritten.span.len().saturating_sub(stanza.span.len());
        self.shaper.charge(added);
        match self.party.check(&self.rewritten.bytes, &rewritten) {
            Ok(_) => self.rewritten.stanzas.push(rewritten),
            Err(fault) => {
                self.answer(&self.rewritten.bytes, &rewritten, &fault);
                self.rewritten.bytes.truncate(start);
            }
        }
    }

    async fn route_rewritten(&mut self) {
        if self.rewritten.stanzas.is_empty() {
            return;
        }
        let Rewritten { bytes, stanzas } = std::mem::take(&mut self.rewritten);
        Box::pin(self.route(&bytes.freeze(), &stanzas)).await;
    }

    async fn route(&mut self, bytes: &Bytes, stanzas: &[Stanza]) {
        if stanzas.is_empty() {
            return;
        }
        let (batch, meter) = (StanzaBatch { bytes, stanzas }, self.outbox.meter());
        meter.count_in(stanzas.len() as u64, 0);
        if let Some(observer) = meter.observer() {
            observer.received(batch);
        }
        if self.party.uncertain().is_some() {
            return self.party.session().bounce_uncertain(batch);
        }
        self.has_fed = true;
        self.party.session().feed(batch).await;
    }

    /// Rejects a stanza for its content or size.
    fn reject_payload(&mut self, buffer: &[u8], stanza: &Stanza, fault: &StanzaFault) {
        let is_broadcast = stanza.kind == StanzaKind::Presence
            && matches!(&*stanza.type_in(buffer), "" | "unavailable");
        if P::SKIPS && is_broadcast {
            // A room removes an occupant that bounces presence, so any other occupant could remove the component.
            self.count_invalid(buffer, stanza, fault);
            ListenerMetrics::add(&self.metrics.faults_unanswered, 1);
            return;
        }
        self.answer(buffer, stanza, fault);
        self.replace_response(buffer, stanza, fault.condition, &fault.text);
    }

    /// Adds an error to the rewritten run in place of a discarded iq response.
    fn replace_response(
        &mut self,
        buffer: &[u8],
        stanza: &Stanza,
        condition: StanzaCondition,
        text: &str,
    ) {
        let (mut error, mut found) = (BytesMut::new(), Vec::new());
        if error_in_place(buffer, stanza, condition, text, &mut error) {
            Framer::for_stanzas(Limits::forwarded())
                .lenient()
                .read_elements(&error, 1, &mut found);
        }
        // The error carries the same addresses, so it must pass the same checks.
        if let Some(found) = found
            .pop()
            .filter(|it| self.party.check(&error, it).is_ok())
        {
            self.rewrite(&error.freeze(), &found);
        }
    }

    fn count_invalid(&self, buffer: &[u8], stanza: &Stanza, fault: &StanzaFault) {
        let meter = self.outbox.meter();
        meter.count_in(1, 0);
        meter.count_refused("invalid", 1);
        if let Some(observer) = meter.observer() {
            observer.invalid(buffer, stanza, fault);
        }
    }

    /// Answers a faulty stanza, unless it must not be answered (contract V1 to V6).
    fn answer(&self, buffer: &[u8], stanza: &Stanza, fault: &StanzaFault) {
        self.count_invalid(buffer, stanza, fault);
        let mut reply = BytesMut::with_capacity(REPLY);
        let text = Some(&*fault.text);
        // The copy drops spare capacity, which the outbox budget does not count.
        let answered = error_reply(buffer, stanza, fault.condition, text, &mut reply)
            && self
                .party
                .answer(Delivery::reply(Bytes::copy_from_slice(&reply), 1));
        let count = if answered {
            &self.metrics.stanza_errors
        } else {
            &self.metrics.faults_unanswered
        };
        ListenerMetrics::add(count, 1);
    }

    /// Shows the observer which stanza ends the stream, if its addresses can be read.
    fn note_fatal(&mut self, error: &XmlError) {
        let rest = self.buffer.as_slice();
        let rest = rest.get(..HEADER).unwrap_or(rest);
        let head = rest
            .starts_with(b"<")
            .then(|| self.framer.without_content(rest));
        let Some((bytes, head)) = head.flatten() else {
            return;
        };
        if let Some(observer) = self.outbox.meter().observer() {
            observer.fatal(&bytes, &head, error.kind.condition());
        }
        if error.kind == XmlErrorKind::Policy && !self.party.is_for_stream(&bytes, &head) {
            self.replace_response(&bytes, &head, StanzaCondition::PolicyViolation, &error.text);
        }
    }

    /// Whether the stream can go on although `error` is wrong with a stanza.
    fn may_skip(&self, error: &XmlError) -> bool {
        let is_stanza = !self.buffer.as_slice().starts_with(b"</");
        // Prosody and ejabberd write `<xml:x/>` in a way that no namespace permits.
        let is_bounded = matches!(error.kind, XmlErrorKind::Policy | XmlErrorKind::Namespace);
        P::SKIPS && is_stanza && is_bounded
    }

    /// Answers the stanza at the front of the buffer, of which nothing is kept.
    fn begin_to_skip(&mut self, error: XmlError) -> ControlFlow<ReadEnd> {
        match self.framer.without_content(self.buffer.as_slice()) {
            Some((_, element)) if element.kind == StanzaKind::Other => {
                return ControlFlow::Break(ReadEnd::Xml(error));
            }
            Some((bytes, stanza)) if self.party.is_for_stream(&bytes, &stanza) => {
                self.party.hear(&self.framer, &bytes, &stanza)?;
            }
            Some((bytes, stanza)) => {
                let fault = StanzaFault {
                    condition: match error.kind {
                        XmlErrorKind::Namespace => StanzaCondition::BadRequest,
                        _ => StanzaCondition::PolicyViolation,
                    },
                    text: error.text,
                };
                self.reject_payload(&bytes, &stanza, &fault);
            }
            None => {
                tracing::debug!(reason = %error.text, "A stanza that cannot be answered is dropped");
                ListenerMetrics::add(&self.metrics.faults_unanswered, 1);
            }
        }
        self.party.note_stanza();
        self.skipper = Some(Box::default());
        ControlFlow::Continue(())
    }

    /// Drops what belongs to a stanza that goes no further. True: nothing of one is left to come.
    fn skip(&mut self) -> ControlFlow<ReadEnd, bool> {
        let Some(skipper) = &mut self.skipper else {
            return ControlFlow::Continue(true);
        };
        match skipper.advance(self.buffer.as_slice()) {
            Ok(Some(end)) => {
                drop(self.buffer.split_to(end));
                self.skipper = None;
                ControlFlow::Continue(true)
            }
            Ok(None) => {
                drop(self.buffer.split_to(self.buffer.as_slice().len()));
                ControlFlow::Continue(false)
            }
            Err(error) => ControlFlow::Break(ReadEnd::Xml(error)),
        }
    }

    /// Gives memory back before waiting.
    fn shrink(&mut self) {
        if self.stanzas.capacity() > IDLE_CAPACITY {
            self.stanzas = Vec::new();
        }
        // Empty between batches, but for memory that faulty stanzas may have left.
        self.rewritten = Rewritten::default();
    }
}

/// A large stanza has not arrived completely, and others need the memory.
fn too_slow() -> XmlError {
    XmlError {
        kind: XmlErrorKind::Policy,
        text: "a large stanza takes too long to arrive, and memory is short".into(),
        at: 0,
    }
}

/// More than may come from somebody who has not shown who he is (contract S7, F3).
fn flooded() -> StreamError {
    StreamError::new(
        StreamCondition::PolicyViolation,
        "Too many bytes before authentication",
    )
}

/// Logs the stream error with which the other side gives its stream up: it is not answered
/// (RFC 6120 §4.9.1.1).
pub(crate) fn note_stream_error(buffer: &[u8], stanza: &Stanza) {
    const LOGGED: usize = 512;
    let element = stanza.span.of(buffer);
    let element = element.get(..LOGGED).unwrap_or(element).escape_ascii();
    tracing::debug!(%element, "The other side ended its stream with an error");
}
