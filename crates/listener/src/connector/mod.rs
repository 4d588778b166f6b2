//! `switchyard connect`: keeps a component's connection open while its instance moves between nodes
//! (`docs/internals/resumption.md`), and can run the component as a command.
//!
//! Owns the local port, one session per component, and the command's lease. Calls `client` for the
//! handshake with a node, `component` for the one with a component, and `port`, `wire`, `settings`,
//! `guard` and `xmpp`. Start at [`Connector`] in `server.rs`. `login` authenticates a component,
//! `session` is its state machine, `relay` runs that on sockets, and `dial` finds it a node.
//! `checks` tries all nodes in advance, and `status` collects what decides readiness.
//!
//! **`Supervisor` in `supervisor/machine.rs` owns the command's lease**: it starts the command only
//! under a lease, and stops it before that expires. The node grants the lease in `<run/>`. The
//! session only converts that to a `CommandLease` on the local clock (`session/lease.rs`).

mod checks;
mod dial;
mod failure;
mod fuzzing;
mod header;
mod login;
mod relay;
mod secrets;
mod server;
mod session;
mod status;
mod supervisor;
mod suspend;

pub use dial::NodeAddress;
pub use fuzzing::ConnectorDriver;
pub use secrets::SecretSource;
pub use server::{Connector, ConnectorConfig};
pub use status::{CheckResults, CommandStage, CommandStatus, ConnectorState, ConnectorStatus};
pub use suspend::boot_time;
