//! XEP-0114 as the component: connections to servers that take us for a component of theirs (contract U).
//!
//! - `stream`: what is said until the server has accepted us, as a state machine; `connection`: exchanges it, and what follows
//! - `host`: the server as one that sends; `server_type`: how servers differ; `fault`: why a connection fails
//! - `probes`: end-to-end liveness and acknowledgements; `probe_policy`: their state machine

mod connection;
mod fault;
mod handshake;
mod probe_policy;
mod probes;
mod server_type;

pub use connection::{HostDial, HostRouter, HostStream};
pub use fault::{HostEnd, HostError, HostFault};
pub use handshake::Joining;
pub use probe_policy::ProbeReport;
pub use probes::{ProbeId, Probes};
pub use server_type::ServerType;
