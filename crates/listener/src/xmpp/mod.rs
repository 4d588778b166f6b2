//! What XMPP says, without I/O: XML, addresses, stanzas and their errors.
//!
//! - `domain`, `jid`: addresses and their preparation (RFC 7622, `docs/reference/limits.md`);
//!   `stringprep_profiles`: how older programs read them
//! - `xml`: the framer, which finds the stanzas of a stream; `lanes`: tests on many bytes at once
//! - `sender_rule`: what a component may send, and in whose name; `stanza_batch`: several stanzas at once
//! - `filter`: stanzas that a receiving component's library cannot parse
//! - `tree`: a small element, read as a whole
//! - `stanza_error`, `stream_error`: what is answered otherwise; `farewell`: the last words of a stream

mod bidi;
mod domain;
pub mod filter;
pub mod jid;
mod sender_rule;
mod simd;
mod stanza_condition;
mod stanza_error;
mod stream;
mod stream_condition;
mod stringprep_profiles;
mod tree;
pub mod xml;

pub use bidi::{escape_bidi, is_bidi_control};
pub use domain::{Domain, DomainError};
pub use sender_rule::{Component, Passage, SenderRule, StanzaFault};
pub use stanza_condition::StanzaCondition;
pub use stanza_error::{error_in_place, error_reply, may_be_answered};
pub use stream::{Farewell, StreamError, StreamId};
pub use stream_condition::StreamCondition;
pub(crate) use stringprep_profiles::fold;
pub use tree::Tree;
pub use xml::stanza::StanzaBatch;
pub use xml::{Span, Stanza, StanzaKind};
