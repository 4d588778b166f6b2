//! What the program `switchyard` is made of: a cluster of routers for XMPP components (XEP-0114).
//!
//! A library for the sake of its own tests and fuzz targets alone. What others can build upon is
//! `switchyard-listener` and `switchyard-registry`.

mod admin;
mod allocator;
mod api_access;
mod cli;
mod config;
mod entity;
mod federation;
#[doc(hidden)]
pub mod fuzzing;
#[path = "../../../tests/golden/mod.rs"]
#[cfg(test)]
mod golden;
mod instances;
mod logging;
mod peer;
mod rooms;
mod router;
mod serve;
mod signal;
mod stanzas;
mod telemetry;
mod tls;
mod topology;
mod undeliverable;
mod units;
mod uplink;
mod version;

pub use cli::main;
