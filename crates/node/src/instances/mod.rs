//! The component instances on this node: registration, resumption, draining and command leases.
//!
//! Owns the index of local instances ([`LocalComponents`]), each instance's open iq requests
//! (`InstanceState`) and the leases under which connectors run their commands. `Leases` in
//! `leases.rs` owns a command's lease, and `CommandLeases` in `supervision.rs` grants it. The
//! registry's table decides which instance is active; [`ClusterView`] joins that table with the
//! local index for other folders to read.
//!
//! Calls the registry, `topology`, `peer` and `telemetry`, and the router only through
//! [`InstanceRouter`]. Start at [`Instances`] in `registrar.rs`.

mod context;
mod drain;
mod instance;
#[cfg(test)]
mod instance_test;
mod kick_damper;
mod leases;
mod local_components;
mod local_instance;
mod overlap;
mod registrar;
mod resumption;
mod silence;
mod succession;
mod supervision;
mod tag;
mod unanswered;
mod view;

pub(crate) use context::{InstanceContext, InstanceRouter, millis};
pub(crate) use drain::{withdraw_unacknowledged, withdraw_unwritten};
pub(crate) use instance::{ActiveSet, Requester};
pub(crate) use local_components::{LocalComponent, LocalComponents};
pub(crate) use local_instance::{InstanceStreamId, LocalInstance, StreamKey};
pub(crate) use overlap::OpenIds;
pub(crate) use registrar::Instances;
pub(crate) use tag::{Tag, hash, mix};
pub(crate) use view::{ClusterView, DEPARTURE_TIMEOUT, RouteGeneration};
