//! Links between nodes: stanzas for components of other nodes, each exactly once and in order for
//! as long as both nodes live (contract D1, D2). `docs/internals/links.md` has the whole picture.
//!
//! Sending: [`Peers`] keeps a [`Link`] to every peer; its state machine decides what happens to
//! the parcels in its window, a driver task keeps it connected. Receiving: [`receiving::LinkService`] serves
//! the links of peers and hands what is new to [`LocalDelivery`].

mod batch;
mod config;
mod counters;
mod destination;
mod ends;
mod hello;
mod lineup;
mod parcel;
mod peers;
pub(crate) mod proto;
mod receiving;
mod returns;
mod sending;
mod transport;

pub(crate) use config::{PeersConfig, Timings, WindowLimits};
pub(crate) use counters::LinkCounters;
pub(crate) use destination::{ConnectionRef, Destination};
pub(crate) use ends::{Life, Peer};
pub(crate) use lineup::Lineup;
pub(crate) use parcel::Parcel;
pub(crate) use peers::Peers;
pub(crate) use receiving::{LocalDelivery, Outcome};
pub(crate) use returns::{ReturnReason, Returns};
pub(crate) use sending::{Link, LinkEvents, LinkStatus, SendError};
pub(crate) use transport::tune;

#[cfg(test)]
mod tests;
