//! What is known of one connection, for operators (contract A5).
//!
//! Reader and writer count once for each batch. Everything else is noted only when something waits or fails.

mod backlog;
mod counts;
mod instrument;
mod observer;
mod stopwatch;
mod timestamp;

pub use backlog::Backlog;
pub use counts::Counts;
pub use instrument::{Endpoint, HeldUp, Holdup, Meter};
pub use observer::Observer;
pub use timestamp::Timestamp;
