//! Logs cluster events: nodes joining and leaving, elections and quorum changes. Every node logs
//! them, because an operator may have only one node's log.
//!
//! Owns only the last state that it logged. Reads from `cluster`, `raft` and `table`. Start at
//! [`log_events`] in `logger.rs`.

mod event;
mod logger;
#[cfg(test)]
mod logger_test;

pub(crate) use logger::log_events;
