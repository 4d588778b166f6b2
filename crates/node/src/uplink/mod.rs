//! Connections to XMPP servers that accept the cluster as a component (contract U).
//!
//! Owns the configured uplinks ([`Uplinks`]), the election of the one node that connects each (its
//! *holder*), the connections, and the servers' [`Announcements`]. Calls the registry, `instances`,
//! `peer`, `config` and `telemetry`, and the router only through [`UplinkRouter`].
//!
//! Start at [`UplinkManager`] in `manager.rs`, which runs one `driver` per uplink. `machine`
//! decides when to connect, `rows` stores its records in the registry, and `host_session` handles
//! the stanzas from the server.

mod announcements;
mod connection_task;
mod context;
mod driver;
mod gaps;
mod holder_watch;
mod host_session;
mod listed;
mod loop_check;
mod loss;
mod machine;
mod manager;
mod overlap;
mod reset;
mod restart;
mod rows;
mod server_domains;
mod status;
mod table;

pub(crate) use announcements::Announcements;
pub(crate) use context::{UplinkContext, UplinkRouter, UplinkState};
pub(crate) use manager::UplinkManager;
pub(crate) use status::{LOSSY_MESSAGE, UNPROBED_MESSAGE};
pub(crate) use table::{Uplink, UplinkGroup, Uplinks};
