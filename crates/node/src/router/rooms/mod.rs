//! The room joins that are in force at instances, and the rules that keep users in their rooms (contract J). No I/O.
//!
//! - `presence` reads and builds the stanzas of XEP-0045.
//! - `record` stores the joins. Every node has a copy, and copies merge in any order.
//! - [`Rooms`] owns this node's copy. `traffic` updates it from stanzas, and `placement` moves joins between instances.
//! - `gates` holds a user's stanzas while a replayed join is under way.

mod gates;
#[cfg(test)]
mod model_test;
mod placement;
mod presence;
mod record;
mod state;
mod traffic;
mod view;

pub(crate) use gates::Released;
pub(crate) use presence::{Notice, Occupant, Presence, Request};
pub(crate) use record::{Change, Join, JoinId, Phase, Place};
pub(crate) use state::Rooms;
pub(crate) use view::{Member, View};
