//! Uplinks: connections on which this node is a component of an XMPP server (contract U).
//!
//! Owns one such connection and its liveness probes; the node decides when to connect. Calls
//! `client` for the handshake, `ping` for the probes, `component` for the routing traits, and
//! `wire`, `outbox`, `port`, `meter`, `guard` and `xmpp`. Start at [`HostStream`] in
//! `connection.rs`.

mod acks;
mod connection;
mod fault;
mod handshake;
mod host_router;
mod last_bounces;
mod probe_address;
mod probe_policy;
mod probes;
mod server_type;
mod silence;

pub use connection::{HostDial, HostStream};
pub use fault::{HostEnd, HostError, HostFault};
pub use handshake::HostHandshake;
pub use host_router::HostRouter;
pub use probe_policy::ProbeReport;
pub use probes::{ProbeId, Probes};
pub use server_type::ServerType;
pub use silence::Silence;
