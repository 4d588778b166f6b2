//! The instances that are connected to this node, and their fights over names.

mod instance;
#[cfg(test)]
mod instance_test;
mod iq_ids;
mod kick_damper;
mod leases;
mod local_components;
mod local_instance;
mod overlap;
mod silence_queries;
mod unanswered;

pub(crate) use instance::{ActiveSet, DrainStep, Requester};
pub(crate) use kick_damper::{Damping, KickDamper};
pub(crate) use leases::Leases;
pub(crate) use local_components::{Local, LocalComponents, Superseded};
pub(crate) use local_instance::LocalInstance;
pub(crate) use overlap::OpenIds;
pub(crate) use silence_queries::{SilenceQueries, VALIDITY};
