//! Connections to servers that accept the cluster as a component (contract U). One node holds each.
//!
//! - `connections` starts a `driver` for each configured uplink, and `status` reports its state.
//! - `machine` decides which node connects, and when. The driver executes its commands on `rows` and `dial`.
//! - `exchange` runs a connection. `host_session`, `replay`, `overlap` and `trust` handle the server's stanzas.
//! - `reset` ends the components' streams after `gaps`, and `outages` ends them while a required uplink is down.

mod announcements;
mod connection_task;
mod context;
mod driver;
mod host_session;
mod machine;
mod manager;
mod overlap;
mod reset;
mod rows;
mod status;
mod table;

pub(crate) use announcements::Announcements;
pub(crate) use context::{UplinkContext, UplinkRouter, UplinkState};
pub(crate) use manager::Connections;
pub(crate) use status::LOSS;
pub(crate) use table::{Uplink, UplinkGroup, Uplinks};
