//! What has happened to components, uplinks and nodes (`switchyard events`).
//!
//! Owns this node's copy of the cluster's events: `Timeline` merges and bounds them without I/O,
//! and [`EventLog`] is its handle. A node records what happens on its own connections, and derives
//! takeovers and node losses from the table (`table_events`, `recorder`). `copies` pulls the other
//! nodes' events, and `file` keeps them across restarts.
//!
//! Calls only the registry, so that every subsystem can record here. Start at `timeline.rs`.

mod contacts;
mod copies;
mod event;
mod file;
mod log;
#[cfg(test)]
mod model_test;
pub(crate) mod proto;
mod recorder;
mod table_events;
mod timeline;

pub(crate) use copies::EventCopier;
pub(crate) use event::{EventKind, printable};
pub(crate) use file::EventFile;
pub(crate) use log::{EventLog, EventSource};
pub(crate) use recorder::follow_table;
