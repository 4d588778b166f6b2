//! XML as XMPP uses it (RFC 6120 §11): framing and validation in one incremental pass, without a
//! DOM. Start at [`Framer`].
//!
//! - `framer` drives `header` and `element`, and yields the spans in `stanza`.
//! - `tag`, `name`, `text`, `chars` and `namespaces` check the tokens.
//! - `hazard` lists well-formed XML that is unsafe to forward.
//! - `scope` and `rewrite` make a stanza independent of its stream header (contract X5), and
//!   `for_servers` adapts it to s2s.
//! - `skipper` finds the end of an element that exceeds a limit.

mod chars;
mod element;
mod error;
mod for_servers;
mod framer;
mod hazard;
mod header;
mod limits;
mod name;
mod namespaces;
mod rewrite;
mod scope;
mod skipper;
pub(super) mod stanza;
mod tag;
mod text;

pub use error::{Protocol, XmlError, XmlErrorKind};
pub use for_servers::for_servers;
pub use framer::{Framer, Outcome, Progress};
pub(crate) use hazard::{Hazard, MAX_VALUE};
pub use header::StreamHeader;
pub use limits::Limits;
pub(crate) use namespaces::XML;
pub use namespaces::{COMPONENT_ACCEPT, STREAMS};
pub(crate) use rewrite::{declarations, final_dot};
pub(crate) use scope::Rewrite;
pub(crate) use skipper::Skipper;
pub use stanza::{Span, Stanza, StanzaKind};
pub(crate) use tag::recipient_in_start_tag;
pub use text::{escape, unescape_attribute};

#[cfg(test)]
mod tests;
