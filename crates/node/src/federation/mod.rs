//! Federation with remote XMPP servers (s2s, contract F).
//!
//! Owns the outgoing stream of each pair of local and remote domain, DNS lookup, dialback keys, the
//! s2s policy, and the list of inbound sessions. Calls `telemetry`, and reaches the router only
//! through [`Answering`]. The listener crate implements the protocol. Start at [`Federation`] in
//! `streams.rs`; `driver.rs` runs one stream, and `dialer.rs` opens it.

mod context;
mod diagnosis;
mod dialer;
mod dns;
mod driver;
mod failure;
mod keys;
mod outgoing;
mod policy;
mod settings;
mod streams;

#[cfg(test)]
mod dns_tests;

pub(crate) use diagnosis::Step;
pub(crate) use driver::Answering;
pub(crate) use failure::FailureKind;
pub(crate) use keys::Keys;
pub(crate) use policy::{Policy, Reach};
pub(crate) use settings::{Address, Settings};
pub(crate) use streams::Federation;
