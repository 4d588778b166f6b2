//! Links between nodes, which deliver stanzas to remote components exactly once and in order for as
//! long as both nodes live (contract D1, D2). See `docs/internals/links.md`.
//!
//! Owns the [`PeerLink`] to each peer (`sending`), the receiving ends of the peers' links
//! (`receiving`), and every batch that a peer has not confirmed as written. Calls `signal` and
//! `telemetry`, and reaches the router only through [`LocalDelivery`] and [`ReturnSink`]. Start at
//! [`Peers`] in `peers.rs`.
//!
//! A *batch* is a run of stanzas for one destination, and a *frame* carries several batches.
//! `link.proto` calls them `Parcel` and `Batch`. A batch is *taken* once it is in an
//! outbox on the peer, and *written* once the component has it.

mod batch;
mod config;
mod frame;
mod hello;
mod peers;
pub(crate) mod proto;
mod receiving;
mod sending;

pub(crate) use batch::{
    ConnectionRef, Destination, InstanceSetHash, LinkBatch, ReturnReason, ReturnSink,
};
pub(crate) use config::{PeersConfig, WindowLimits, configure_server};
pub(crate) use hello::{LinkPeer, LocalIncarnation};
pub(crate) use peers::Peers;
pub(crate) use receiving::{DeliveryOutcome, LocalDelivery};
pub(crate) use sending::{LinkCounters, LinkEvents, LinkStatus, PeerLink, SendError};

#[cfg(test)]
mod tests;
