//! Connections to servers that accept the cluster as a component (contract U). One node holds each.
//!
//! - `connections` starts a `driver` for each configured uplink, and `status` reports its state.
//! - `vacancy`, `turn` and `handover` choose the node, through the registry's `rows`.
//! - `exchange` runs a connection. `host_session`, `replay` and `overlap` handle the server's stanzas.
//! - `privileges` decides whether an old and a new connection may overlap.
//! - `reset` ends the components' streams after `gaps`.

mod connections;
mod driver;
mod exchange;
mod gaps;
mod handover;
mod host_session;
mod overlap;
mod privileges;
mod replay;
mod reset;
mod rows;
mod status;
mod turn;
mod vacancy;

pub(crate) use connections::Connections;
