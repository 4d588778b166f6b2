//! Federation with remote XMPP servers (s2s, contract F).
//!
//! Owns the outgoing stream of each pair of local and remote domain, DNS lookup, dialback keys, the
//! s2s policy, and the list of inbound sessions. Calls `telemetry`, and reaches the router only
//! through [`BounceSink`]. The listener crate implements the protocol. Start at [`Federation`] in
//! `streams.rs`; `driver.rs` runs one stream, and `dialer.rs` opens it.

mod context;
mod diagnosis;
mod dialer;
mod dns;
mod driver;
mod failure;
mod outgoing;
mod policy;
mod settings;
mod streams;

#[cfg(test)]
mod dns_tests;

pub(crate) use context::DialbackKeys;
pub(crate) use diagnosis::DiagnosisStep;
pub(crate) use driver::BounceSink;
pub(crate) use failure::S2sFailureKind;
pub(crate) use policy::{AddressScope, FederationPolicy};
pub(crate) use settings::{FederationSettings, ServerAddress};
pub(crate) use streams::Federation;
