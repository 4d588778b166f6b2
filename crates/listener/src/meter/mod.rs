//! What is known of one connection, for operators (contract A5).
//!
//! Reader and writer count once for each batch. Everything else is noted only when something waits or fails.

mod backlog;
mod counters;

pub use backlog::{Backlog, Timestamp};
pub use counters::{Counts, Endpoint, HeldUp, Holdup, Meter, Observer};
