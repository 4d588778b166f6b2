//! The `switchyard` program: a cluster of routers for XMPP components (XEP-0114).
//!
//! It is a library only for its own tests and fuzz targets.
//!
//! `docs/internals/architecture.md` lists the modules. Start at `serve`, which connects them, or at
//! `router`, the path of a stanza.

mod admin;
mod allocator;
mod api_access;
mod cli;
mod config;
mod entity;
mod events;
mod federation;
pub mod fuzzing;
#[path = "../../../tests/golden/mod.rs"]
#[cfg(test)]
mod golden;
mod instances;
mod logging;
mod peer;
mod process;
mod rooms;
mod router;
mod serve;
mod signal;
mod stanzas;
mod task;
mod telemetry;
mod timers;
mod tls;
mod topology;
mod undeliverable;
mod units;
mod uplink;
mod version;

pub use cli::{main, run};
