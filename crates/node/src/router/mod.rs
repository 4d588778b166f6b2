//! The path of a stanza between components, other nodes, uplinks and remote servers.
//!
//! Owns the route decision, backpressure, the pending queues and bounces. Calls `instances`,
//! `rooms`, `uplink`, `peer`, `federation`, `entity` and `telemetry`, and sees the cluster through
//! `topology`. Start at [`Switch`] in `switch.rs`, then follow a stanza:
//!
//! 1. `ingress` implements the traits through which listeners and links hand over stanzas.
//! 2. `session` groups a connection's stanzas into batches and applies backpressure.
//! 3. `resolver` decides the `route` of a `batch`, and `balance` chooses among instances.
//! 4. `egress` removes what `admission` rejects, and hands the rest to an outbox or a link.
//! 5. `pending` holds batches that cannot be sent yet, and a `worker` drains each queue.
//!
//! `dispatcher` joins the last three steps, and returns rejected stanzas with errors from `bounce`.
//! `subsystems` implements the traits through which `instances` and `uplink` call back, and `joins`
//! that of `rooms`. `handover` passes on the bounces that a stopping node still has.

mod admission;
mod balance;
mod batch;
mod bounce;
mod dispatcher;
mod egress;
mod handover;
mod inbound;
mod ingress;
mod joins;
mod pending;
mod resolver;
mod route;
mod session;
mod subsystems;
mod switch;
mod worker;

pub(crate) use pending::QueueStatus;
pub(crate) use resolver::Chain;
pub(crate) use route::{ComponentTarget, HoldReason, RouteSink};
pub(crate) use switch::{Switch, SwitchConfig};
