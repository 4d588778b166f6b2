//! Users stay in their rooms when the instance changes, or are told that they have left (contract J).
//!
//! The tests compare one line for each stanza that the service or a user gets. A line starts with its
//! room or its user, and only the order of lines with the same start matters.

mod crashes;
mod nodes;
mod record;
pub(crate) mod scene;
pub(crate) mod service;
mod takeovers;
mod waits;
