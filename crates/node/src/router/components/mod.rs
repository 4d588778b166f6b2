//! The components that are connected to this node, and their fights over names.

mod holder;
mod kick_damper;
mod local_components;
mod requests;

pub(crate) use holder::{Holder, Replica};
pub(crate) use kick_damper::{Damping, KickDamper};
pub(crate) use local_components::{Local, LocalComponents, Superseded};
