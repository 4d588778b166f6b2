//! Per-connection statistics for operators (contract A5).
//!
//! Owns the counters of a connection and the summary of a queue. Calls only `xmpp`. Start at
//! [`Meter`] in `counters.rs`.
//!
//! The reader and the writer count once per batch. Everything else is recorded only when something
//! blocks or fails.

mod counters;
mod line;

pub use counters::{Backlog, Timestamp};
pub use counters::{BlockReason, BlockedGuard, Counts, Endpoint, Meter, Observer};
pub use counters::{COMMAND_NOT_CONNECTED, COMMAND_NOT_RUNNING, CommandProgress, PingStanding};
