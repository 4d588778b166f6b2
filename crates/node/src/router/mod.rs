//! Routes stanzas between components, other nodes, uplinks and remote servers.
//!
//! - `session` groups a connection's stanzas into batches and applies backpressure.
//! - `resolver` decides the route of a batch, and `balance` chooses among instances.
//! - `egress` filters a batch and hands it to an outbox or a link.
//! - `pending` holds batches that cannot be sent yet, and a `worker` drains each queue.
//! - `dispatcher` joins these parts and bounces what they reject.
//! - `rooms` records room joins, and `rejoin` replays them to new instances.
//! - `switch`, `registrar`, `links` and `servers` connect the router to the rest of the node.

mod balance;
mod batch;
mod bounce;
mod claims;
mod components;
mod dispatcher;
mod drain;
mod egress;
mod fenced;
mod links;
mod lookup;
mod losses;
mod metrics;
#[cfg(test)]
mod model_test;
mod pending;
mod registrar;
mod rejoin;
mod resolver;
mod resumption;
mod rooms;
mod route;
mod servers;
mod session;
mod silence;
mod succession;
mod supervision;
mod switch;
mod topology;
mod undeliverable;
mod uplinks;
mod upstream;
mod worker;

pub(crate) use batch::domain_of;
pub(crate) use components::LocalInstance;
pub(crate) use dispatcher::Dispatcher;
pub(crate) use egress::{Blocked, canonical_sender, rewrite_addresses};
pub(crate) use losses::follow as follow_losses;
pub(crate) use pending::Waiting;
pub(crate) use rejoin::Replication;
pub(crate) use resolver::Chain;
pub use rooms::RoomsDriver;
pub(crate) use route::Sink;
pub(crate) use session::Session;
pub(crate) use switch::{Switch, SwitchConfig};
pub(crate) use undeliverable::Undeliverable;
pub(crate) use uplinks::{Announcement, Announcements, Uplink, UplinkGroup};
pub(crate) use upstream::UplinkState;
