//! The instances that are connected to this node, and their fights over names.

mod context;
mod drain;
mod fenced;
mod instance;
#[cfg(test)]
mod instance_test;
mod iq_ids;
mod kick_damper;
mod leases;
mod local_components;
mod local_instance;
mod losses;
mod overlap;
mod registrar;
mod resumption;
mod silence;
mod silence_queries;
mod stream_key;
mod succession;
mod supervision;
mod tag;
mod unanswered;

pub(crate) use instance::{ActiveSet, DrainStep, Requester};
pub(crate) use kick_damper::{Damping, KickDamper};
pub(crate) use leases::Leases;
pub(crate) use local_components::{Local, LocalComponents, Superseded};
pub(crate) use local_instance::LocalInstance;
pub(crate) use overlap::OpenIds;
pub(crate) use silence_queries::{SilenceQueries, VALIDITY};

pub(crate) use fenced::Fenced;
pub(crate) use losses::follow as follow_losses;
pub(crate) use stream_key::{StreamId, StreamKey};
pub(crate) use tag::{Tag, hash, is_request, is_response, mix};

pub(crate) use context::millis;
