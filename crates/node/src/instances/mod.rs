//! The instances that are connected to this node, and their fights over names.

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
pub(crate) use local_components::{Local, LocalComponents};
pub(crate) use local_instance::{LocalInstance, StreamId, StreamKey};
pub(crate) use overlap::OpenIds;
pub(crate) use registrar::Instances;
pub(crate) use tag::{Tag, hash, mix};
pub(crate) use view::{ClusterView, DEPARTURE_TIMEOUT, RouteGeneration};
