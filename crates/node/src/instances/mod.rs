//! The component instances on this node: registration, resumption, draining and command leases.
//!
//! `Lifecycle` in `lifecycle/` owns each instance's phase and lease, and decides without I/O.
//! [`Instances`] in `driver/` runs it. `InstanceState` owns an instance's open iq requests.
//! The registry's table decides the roles; [`ClusterView`] joins it with the index of local
//! instances ([`LocalComponents`]) for other folders to read, and `changes.rs` tells them when.
//!
//! Calls the registry, `topology`, `peer` and `telemetry`, and the router only through
//! [`InstanceRouter`]. Start at `lifecycle/mod.rs`.

mod changes;
mod drain;
mod driver;
mod instance;
#[cfg(test)]
mod instance_test;
mod lifecycle;
mod local_components;
mod local_instance;
mod overlap;
mod peers;
mod survey;
mod tag;
mod unanswered;
mod view;

pub(crate) use changes::{Changed, DomainFeed};
pub(crate) use drain::{withdraw_unacknowledged, withdraw_unwritten};
pub(crate) use driver::{InstanceRouter, Instances};
pub(crate) use instance::{ActiveSet, Requester};
pub(crate) use lifecycle::{lease_name, millis};
pub(crate) use local_components::{LocalComponent, LocalComponents};
pub(crate) use local_instance::{InstanceStreamId, LocalInstance, StreamKey};
pub(crate) use overlap::OpenIds;
pub(crate) use peers::refuses_connections;
pub(crate) use survey::survey_pause;
pub(crate) use tag::{Tag, hash, mix};
pub(crate) use view::{ClusterView, RouteGeneration};
