//! XML as XMPP uses it (RFC 6120 §11): framing and validation in one incremental walk, no DOM.
//!
//! - `framer`: first-level elements of a stream, and its end; `stanza`: where their parts lie
//! - `header`: what comes before them
//! - `element`: the walk through one first-level element; `tag`, `name`, `text`, `namespaces`: its
//!   steps; `fault`: what can be wrong on the way
//! - `skipper`: the way to the end of an element of which nothing is kept
//! - `for_servers`: stanzas as they can stand on a stream to another server
//! - `hazard`: what a stanza may not pass on, though it is well-formed
//! - `chars`: what bytes and characters are
//! - `rewriting`: a stanza as it can stand on another stream (contract X5); `rewrite`: whether it has to change

mod chars;
mod element;
mod error;
mod escape;
mod fault;
mod for_servers;
mod framer;
mod hazard;
mod header;
mod limits;
mod name;
mod namespaces;
mod rewrite;
mod rewriting;
mod scope;
mod skipper;
mod span;
mod stanza;
mod tag;
mod text;

pub use error::{Protocol, XmlError, XmlErrorKind};
pub use escape::{escape, unescape_attribute};
pub use for_servers::for_servers;
pub use framer::{Framer, Outcome, Progress};
pub(crate) use hazard::{Hazard, MAX_VALUE};
pub use header::StreamHeader;
pub use limits::Limits;
pub(crate) use namespaces::XML;
pub use namespaces::{COMPONENT_ACCEPT, STREAMS};
pub(crate) use rewrite::Rewrite;
pub(crate) use rewriting::{declarations, final_dot};
pub(crate) use skipper::Skipper;
pub use span::Span;
pub use stanza::{Stanza, StanzaKind};

#[cfg(test)]
mod tests;
