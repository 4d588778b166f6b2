//! The components that are connected to this node, and their fights over names.

mod kick_damper;
mod local_components;

pub(crate) use kick_damper::{Damping, KickDamper};
pub(crate) use local_components::{Holder, Local, LocalComponents, Superseded};
