//! `switchyard connect`: keeps a component's connection open while its instance moves between nodes.
//!
//! `docs/reference/resumption.md` describes the protocol between connector and node.
//!
//! - `header`, `failure`: the stream header that goes to a node, and the stream error that goes to a component
//! - `session`: one component's session as a state machine, without I/O
//! - `dial`: finds a node and opens a stream to it; `dialer`: does so whenever a session needs one
//! - `dial_context`: what the sessions share
//! - `login`: authenticates a component; `relay`: runs its session on sockets; `server`: the port
//! - `supervisor`: runs a component only while its instance takes traffic

mod dial;
mod failure;
mod fuzzing;
mod header;
mod login;
mod relay;
mod server;
mod session;
mod supervisor;

pub use dial::NodeAddress;
pub use fuzzing::ConnectorDriver;
pub use login::SecretSource;
pub use server::{Connector, ConnectorConfig};
pub use supervisor::{Program, ProgramEvent};
