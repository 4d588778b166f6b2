//! Connects the room joins of `rooms` to the routes of this node, and to the other nodes (contract J).
//!
//! A replayed join is an announcement, like a server's grants and initial presence: each stream gets it once, after
//! those and before the user's next stanza, and it is never rerouted or bounced.

mod hooks;
mod proto;
mod replay;
mod replication;

pub(crate) use replication::Replication;
