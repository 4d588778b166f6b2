//! XEP-0114 as the component: connections to servers that take us for a component of theirs (contract U).
//!
//! - `stream`: what is said until the server has accepted us, as a state machine; `connection`: exchanges it, and what follows
//! - `host`: the server as one that sends; `server_type`: how servers differ; `fault`: why a connection fails
//! - `probes`: end-to-end liveness and acknowledgements; `schedule`: their state machine

mod connection;
mod fault;
mod host;
mod probes;
mod schedule;
mod server_type;
mod stream;

pub use connection::{HostDial, HostStream};
pub use fault::{HostEnd, HostError, HostFault};
pub use host::HostRouter;
pub use probes::{ProbeId, Probes};
pub use schedule::ProbeReport;
pub use server_type::ServerType;
pub use stream::Joining;
