use std::io;
use std::ops::ControlFlow;
use std::sync::Weak;

use crate::outbox::{Delivery, Sender};
use crate::xmpp::xml::{Framer, XmlError};
use crate::xmpp::{SenderRule, Stanza, StanzaBatch, StreamError};

/// Who is read: what may pass, and where it goes.
pub(crate) trait Party: Send {
    /// Whether the stream goes on behind a stanza that exceeds a bound (contract F9).
    const SKIPS: bool = false;

    /// Bytes that it may have sent in all, as things are.
    fn max_bytes(&self) -> u64 {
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

    /// What its stanzas must hold.
    fn rule(&self) -> &SenderRule;

    /// The session that routes the party's valid stanzas.
    fn session(&mut self) -> &mut impl RouteSession;

    /// Sends the party an error reply. False if that cannot be done.
    fn answer(&self, reply: Delivery) -> bool;
}

/// Routing state of one connection, such as the last few destinations.
pub trait RouteSession: Send + 'static {
    /// Routes `batch`. Every stanza of it has been handed on or answered when the future is ready;
    /// the time it takes is back-pressure, during which the connection is not read.
    ///
    /// ### To ensure correctness
    ///
    /// Dropping the future half-way would lose the stanzas not yet handed on: the caller must run
    /// it to its end.
    fn route(&mut self, batch: StanzaBatch<'_>) -> impl Future<Output = ()> + Send;

    /// Like [`Self::route`], but the session may buffer stanzas to coalesce them with later ones. The caller must call
    /// [`Self::flush`] before it waits for anything or stops.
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

    /// Marks the stanzas routed since the previous call. The result has no strong references left once each of them has
    /// been delivered or bounced. Call [`Self::flush`] first.
    fn checkpoint(&mut self) -> Weak<Sender> {
        Weak::new()
    }

    /// Bounces stanzas that the client's previous node may or may not have delivered.
    fn bounce_uncertain(&mut self, _batch: StanzaBatch<'_>) {}

    /// Prepares the client's move to another node: takes back, in order, its stanzas that still wait for their
    /// receivers, and waits briefly until later stanzas cannot overtake the rest. Call [`Self::flush`] first.
    fn recall(&mut self) -> impl Future<Output = Vec<Delivery>> + Send {
        async { Vec::new() }
    }

    /// Ready when all that was routed has its outcome, if the component could not hear of it any more after the
    /// end of this connection. Else none: it hears the rest wherever it connects again.
    fn until_answered(&self) -> Option<impl Future<Output = ()> + Send>;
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

/// Logs the stream error with which the other side gives its stream up: it is not answered
/// (RFC 6120 §4.9.1.1).
pub(crate) fn note_stream_error(buffer: &[u8], stanza: &Stanza) {
    const LOGGED: usize = 512;
    let element = stanza.span.of(buffer);
    let element = element.get(..LOGGED).unwrap_or(element).escape_ascii();
    tracing::debug!(%element, "The other side ended its stream with an error");
}
