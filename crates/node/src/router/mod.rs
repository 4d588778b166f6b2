//! Routes stanzas between components, other nodes, uplinks and remote servers.
//!
//! - `session` groups a connection's stanzas into batches and applies backpressure.
//! - `resolver` decides the route of a batch, and `balance` chooses among instances.
//! - `egress` filters a batch and hands it to an outbox or a link.
//! - `pending` holds batches that cannot be sent yet, and a `worker` drains each queue.
//! - `dispatcher` joins these parts and bounces what they reject.
//! - `rooms` records room joins, and `rejoin` replays them to new instances.
//! - `switch`, `registrar`, `links` and `servers` connect the router to the rest of the node.

mod admission;
mod balance;
mod batch;
mod bounce;
mod dispatcher;
mod egress;
mod ingress;
#[cfg(test)]
mod model_test;
mod pending;
mod resolver;
mod route;
mod session;
mod subsystems;
mod switch;
mod worker;

pub(crate) use pending::Waiting;
pub(crate) use resolver::Chain;
pub(crate) use route::Sink;
pub(crate) use switch::{Switch, SwitchConfig};
