//! Finds a node that accepts a component.
//!
//! - `node`: a configured node, its addresses and its failures; `opening`: a connection up to the node's header
//! - `search`: opens connections to the nodes in order; `handshake`: registers or resumes on one of them

mod handshake;
mod node;
mod opening;
mod search;

pub(super) use handshake::{Joined, handshake, release};
pub(super) use node::Node;
pub use node::NodeAddress;
pub(super) use opening::{AttemptError, Opened, reset};
pub(super) use search::{Avoid, Search};
