//! Components on real sockets, with a router of one node in memory behind the listener.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "these tests are not simulated"
)]
#![allow(clippy::unwrap_used, reason = "a test may panic anywhere")]

mod accepting;
mod client;
mod delivery;
mod ending;
mod fixture;
mod handshakes;
mod negotiation;
mod pki;
mod receipts;
mod reload;
mod resumption;
mod servers;
mod stanzas;
mod switch;
mod tls;
mod tls_client;
mod unauthenticated;
