//! Links between nodes: stanzas for components of other nodes, each exactly once and in order for
//! as long as both nodes live (contract D1, D2). `docs/internals/links.md` has the whole picture.
//!
//! Sending: [`Peers`] keeps a [`Link`] to every peer; its state machine decides what happens to
//! the parcels in its window, a driver task keeps it connected. Receiving: [`receiving::LinkService`] serves
//! the links of peers and hands what is new to [`LocalDelivery`].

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
