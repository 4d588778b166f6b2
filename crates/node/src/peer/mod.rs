//! Links between nodes, which deliver stanzas to remote components exactly once and in order for as
//! long as both nodes live (contract D1, D2). See `docs/internals/links.md`.
//!
//! Owns the [`Link`] to each peer (`sending`), the receiving ends of the peers' links
//! (`receiving`), and every batch that a peer has not confirmed as written. Calls `signal` and
//! `telemetry`, and reaches the router only through [`LocalDelivery`] and [`Returns`]. Start at
//! [`Peers`] in `peers.rs`.
//!
//! A *batch* is a run of stanzas for one destination, and a *frame* carries several batches.
//! `link.proto` calls them `Parcel` and `Batch`. A batch is *taken* once it is in an outbox on the
//! peer, and *written* once the component has it.

mod batch;
mod config;
mod frame;
mod hello;
mod peers;
pub(crate) mod proto;
mod receiving;
mod sending;

pub(crate) use batch::{ConnectionRef, Destination, Lineup, Parcel, ReturnReason, Returns};
pub(crate) use config::{PeersConfig, Timings, WindowLimits, tune};
pub(crate) use hello::{Life, Peer};
pub(crate) use peers::Peers;
pub(crate) use receiving::{LocalDelivery, Outcome};
pub(crate) use sending::{Link, LinkCounters, LinkEvents, LinkStatus, SendError};

#[cfg(test)]
mod tests;
