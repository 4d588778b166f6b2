//! The interfaces through which a reader calls its protocol and the router.

use std::io;
use std::ops::ControlFlow;
use std::sync::Weak;

use crate::outbox::{Delivery, Sender};
use crate::xmpp::xml::{Framer, XmlError};
use crate::xmpp::{SenderRule, Stanza, StanzaBatch, StanzaFault, StreamError};

/// The protocol-specific part of a reader: handles stream-level elements, and decides which stanzas
/// are valid and where they go.
pub(crate) trait StreamHandler: Send {
    /// Whether a stanza that exceeds a limit is skipped instead of ending the stream (contract F9).
    const SKIPS_OVERSIZED: bool = false;

    /// The current limit on the total bytes that the peer may send.
    fn max_bytes(&self) -> u64 {
        u64::MAX
    }

    /// Whether `element` goes to [`Self::handle_element`] instead of being routed.
    fn is_for_stream(&mut self, buffer: &[u8], element: &Stanza) -> bool;

    /// Counts a received stanza, whatever its outcome.
    fn note_stanza(&mut self) {}

    /// Sees a whole stanza before it is checked and routed.
    fn inspect(&mut self, _buffer: &[u8], _stanza: &Stanza) {}

    /// Input is about to be handled. True if it must be discarded should the peer have reset the
    /// connection.
    fn note_input(&mut self) -> bool {
        false
    }

    /// Follows [`Self::note_input`]. `is_hung_up` asks the kernel whether the peer has closed the
    /// connection behind that input.
    fn check_peer(&mut self, _is_hung_up: impl FnOnce() -> bool) {}

    /// All input has been handled, and the socket has no more.
    fn note_idle(&mut self) {}

    /// Whether stanzas go to [`RouteSession::bounce_uncertain`]. With `Some(0)`, the last such
    /// stanza has been noted.
    fn uncertain(&self) -> Option<u32> {
        None
    }

    /// The uncertain stanzas have been bounced.
    fn end_uncertain(&mut self) {}

    /// Handles an element that [`Self::is_for_stream`] selected. This may end the stream.
    fn handle_element(
        &mut self,
        framer: &Framer,
        buffer: &[u8],
        element: &Stanza,
    ) -> ControlFlow<ReadEnd>;

    /// The rule that the addresses of the peer's stanzas must satisfy.
    fn rule(&self) -> &SenderRule;

    /// Why a stanza that satisfies [`Self::rule`] is refused all the same, if it is.
    fn veto(&self, _buffer: &[u8], _stanza: &Stanza) -> Option<StanzaFault> {
        None
    }

    /// The session that routes the peer's valid stanzas.
    fn session(&mut self) -> &mut impl RouteSession;

    /// Sends an error reply to the peer. False if that is impossible.
    fn send_bounce(&self, reply: Delivery) -> bool;
}

/// Routing state of one connection, such as the last few destinations.
pub trait RouteSession: Send + 'static {
    /// Routes `batch`. When the future completes, every stanza has been passed on or bounced. The
    /// connection is not read meanwhile, which provides backpressure.
    ///
    /// # Cancel safety
    ///
    /// The caller must poll the future to completion. Dropping it loses the remaining stanzas.
    fn route(&mut self, batch: StanzaBatch<'_>) -> impl Future<Output = ()> + Send;

    /// Like [`Self::route`], but the session may buffer stanzas to coalesce them with later ones.
    /// The caller must call [`Self::flush`] before it waits for anything or stops.
    fn feed(&mut self, batch: StanzaBatch<'_>) -> impl Future<Output = ()> + Send {
        self.route(batch)
    }

    /// Whether [`Self::flush`] has anything to do.
    fn is_buffering(&self) -> bool {
        false
    }

    /// Routes the stanzas that [`Self::feed`] buffered.
    fn flush(&mut self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Waits while a stanza for the address `to` would block the connection, so that the rest of a
    /// long one stays in the kernel. Call [`Self::flush`] first. Cancel safe.
    fn wait_for_receiver(&mut self, _to: &[u8]) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Marks the stanzas routed since the previous call. The result has no strong references left
    /// once each of them has been delivered or bounced. Call [`Self::flush`] first.
    fn checkpoint(&mut self) -> Weak<Sender> {
        Weak::new()
    }

    /// Like [`Self::checkpoint`], for a session that may need several markers.
    fn checkpoints(&mut self) -> Vec<Weak<Sender>> {
        vec![self.checkpoint()]
    }

    /// An origin number above those of the stanzas routed so far, and not above any later one.
    fn next_number(&self) -> u64 {
        0
    }

    /// Bounces stanzas that the client's previous node may or may not have delivered.
    fn bounce_uncertain(&mut self, _batch: StanzaBatch<'_>) {}

    /// Prepares the client's move to another node: takes back, in order, its stanzas that still
    /// wait for their receivers, and waits briefly until later stanzas cannot overtake the rest.
    /// Call [`Self::flush`] first.
    fn recall(&mut self) -> impl Future<Output = Vec<Delivery>> + Send {
        async { Vec::new() }
    }

    /// The rest of a closed stream must be read now, so a slow receiver must no longer block it. Its
    /// stanzas queue instead, and the overflow bounces.
    fn stop_blocking(&mut self) {}

    /// Whether the sender should not move to another node yet, because its later stanzas could
    /// overtake some that this node still has. Call [`Self::flush`] first.
    fn may_be_overtaken(&self) -> bool {
        false
    }

    /// Returns a future that completes when every routed stanza has an outcome. `None` if there is
    /// no need to wait, because the component gets later bounces wherever it reconnects.
    fn until_answered(&self) -> Option<impl Future<Output = ()> + Send>;
}

/// Why reading ended.
#[derive(Debug)]
pub(crate) enum ReadEnd {
    /// The peer sent `</stream:stream>` or a stream error, or its input ended.
    Ended,
    /// The connection broke.
    Lost(io::Error),
    /// The caller stopped the reader.
    Stopped,
    /// The input is malformed or forbidden XML.
    Xml(XmlError),
    /// The peer violated the protocol.
    Refused(StreamError),
    /// The stream restarts in TLS.
    StartTls,
    /// The stream restarts after authentication.
    Restart,
}

impl ReadEnd {
    /// The reason to log if the connection was lost, which no stream error describes.
    pub(crate) fn lost(&self) -> Option<String> {
        match self {
            Self::Lost(error) => Some(format!("connection lost: {error}")),
            Self::Stopped => Some("connection lost: a write failed".to_owned()),
            _ => None,
        }
    }
}

/// Logs the stream error with which the peer ends its stream. It gets no error in response (RFC
/// 6120 §4.9.1.1).
pub(crate) fn note_stream_error(buffer: &[u8], stanza: &Stanza) {
    const LOGGED: usize = 512;
    let element = stanza.span.of(buffer);
    let element = element.get(..LOGGED).unwrap_or(element).escape_ascii();
    tracing::debug!(%element, "The other side ended its stream with an error");
}
