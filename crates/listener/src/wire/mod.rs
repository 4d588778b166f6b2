//! Reads and writes one connection, for any of the stream protocols.
//!
//! Owns the socket and its TLS session ([`Transport`]), the read buffer, and the reader and writer
//! tasks. Each [`Writer`] holds its connection's ledger of unacknowledged stanzas, which `acks`
//! advances. Calls `outbox`, `xmpp`, `tls`, `port`, `guard`, `meter` and `settings`, and reaches
//! the protocol only through the traits in `handler.rs`. Start at [`Reader`] in `reader/mod.rs` and
//! [`Writer`] in `writer.rs`. `initiator.rs` opens outgoing streams, and `closing.rs` ends all
//! streams.

mod acks;
pub(crate) mod closing;
mod handler;
mod initiator;
mod read_buffer;
mod reader;
mod shaper;
mod tls_halves;
mod transport;
mod when_woken;
mod writer;

pub(crate) use acks::{
    AckPolicy, AckTracker, PingSource, Responder, SM, StanzaAcks, ack_element, request_element,
};
pub(crate) use closing::{
    ClosePolicy, ClosingReader, FINAL_COUNT_TIMEOUT, LateInput, close_stream, read_during,
};
pub use handler::RouteSession;
pub(crate) use handler::{ReadEnd, StreamHandler, note_stream_error};
pub use initiator::DialError;
pub(crate) use initiator::{Initiator, NegotiationTimeouts};
pub(crate) use read_buffer::ReadBuffer;
pub(crate) use reader::Reader;
pub(crate) use shaper::Shaper;
pub(crate) use transport::{
    ReadHalf, TlsFailure, Transport, WriteHalf, is_hung_up, is_reset, with_tcp,
};
pub use when_woken::WhenWoken;
pub(crate) use writer::{Flush, StanzaSizeLimit, Writer, WriterOutcome, WriterTask};
