//! Routes stanzas between components, other nodes, uplinks and remote servers.
//!
//! - `session` groups a connection's stanzas into batches and applies backpressure.
//! - `resolver` decides the route of a batch, and `balance` chooses among instances.
//! - `egress` filters a batch and hands it to an outbox or a link.
//! - `pending` holds batches that cannot be sent yet, and a `worker` drains each queue.
//! - `dispatcher` joins these parts and bounces what they reject.
//! - `rooms` records room joins, and `rejoin` replays them to new instances.
//! - `switch`, `registrar`, `links` and `servers` connect the router to the rest of the node.

pub(crate) mod balance;
pub(crate) mod batch;
mod bounce;
pub(crate) mod dispatcher;
pub(crate) mod egress;
mod links;
mod lookup;
mod metrics;
#[cfg(test)]
mod model_test;
mod pending;
pub(crate) mod resolver;
pub(crate) mod route;
mod servers;
mod session;
pub(crate) mod switch;
mod worker;

pub(crate) use batch::domain_of;
pub(crate) use dispatcher::Dispatcher;
pub(crate) use egress::{Blocked, canonical_sender, rewrite_addresses};
pub(crate) use pending::Waiting;
pub(crate) use resolver::Chain;
pub(crate) use route::Sink;
pub(crate) use session::Session;
pub(crate) use switch::{Switch, SwitchConfig};
