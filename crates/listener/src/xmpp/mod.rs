//! XMPP syntax and validation, without I/O.
//!
//! Owns XML framing (`xml`, `tree`), addresses (`jid`, `domain`), the checks on stanzas
//! (`sender_rule`, `filter`), and stanza and stream errors (`stanza_error`, `stream`). Calls no
//! other module. Start at [`xml::Framer`] in `xml/framer.rs`, then [`SenderRule`] in
//! `sender_rule.rs`.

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
pub use sender_rule::{Component, Forwarding, SenderRule, StanzaFault};
pub use stanza_condition::StanzaCondition;
pub use stanza_error::{error_in_place, error_reply, may_bounce};
pub use stream::{CloseFrame, StreamError, XmppStreamId};
pub use stream_condition::StreamCondition;
pub(crate) use stringprep_profiles::fold;
pub use tree::Tree;
pub(crate) use tree::start_tag;
pub use xml::stanza::StanzaBatch;
pub use xml::{Span, Stanza, StanzaKind};
