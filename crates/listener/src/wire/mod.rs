//! Bytes in and out of one connection.
//!
//! - `transport`: TCP, or TLS over it (`tls_halves`, `tls_failure`)
//! - `read_buffer`: what has arrived; `shaper`: how fast it is read; `unfinished`: half of a large stanza
//! - `conversation`: how both sides agree on a stream that was opened from here; `dial_error`: why they do not
//! - `reader`: finds the stanzas in it; `writer`: writes what an outbox holds; `closing`: the last bytes
//! - `acks`: which written stanzas the peer has acknowledged
//! - `lifecycle`: starts, flushes and closes a stream of any protocol
//! - `when_woken`: saves polls and wake-ups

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
    AckPolicy, AckTracker, Prober, SM, StanzaAcks, ack_element, request_element,
};
pub(crate) use closing::{
    Close, Input, LAST_ACK, LAST_COUNT, LateInput, close_stream, listen_during,
};
pub use handler::RouteSession;
pub(crate) use handler::{Party, ReadEnd, note_stream_error};
pub use initiator::DialError;
pub(crate) use initiator::{Conversation, Patience};
pub(crate) use read_buffer::ReadBuffer;
pub(crate) use reader::Reader;
pub(crate) use shaper::Shaper;
pub(crate) use transport::{
    ReadHalf, TlsFailure, Transport, WriteHalf, ask_tcp, is_hung_up, is_reset,
};
pub use when_woken::WhenWoken;
pub(crate) use writer::{Finished, Flush, StanzaSizeLimit, Writer, WriterTask};
