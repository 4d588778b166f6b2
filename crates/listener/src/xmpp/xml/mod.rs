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
pub use text::{escape, unescape_attribute};

#[cfg(test)]
mod tests;
