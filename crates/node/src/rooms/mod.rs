//! The room joins that are in force at instances, and the rules that keep users in their rooms (contract J). No I/O.
//!
//! - `presence` reads and builds the stanzas of XEP-0045.
//! - `record` stores each `join`. Every node has a copy, and copies merge in any order.
//! - [`Rooms`] owns this node's copy. `traffic` updates it from stanzas, and `placement` moves joins between instances.
//! - `gates` holds a user's stanzas while a replayed join is under way.
//! - `usage` decides whose join gives way when one of these stores is full.

mod fuzzing;
mod gates;
mod join;
#[cfg(test)]
mod model_test;
mod placement;
mod presence;
mod proto;
mod record;
mod rejoin;
mod replication;
mod state;
mod traffic;
mod usage;
mod view;

pub use fuzzing::RoomsDriver;
pub(crate) use gates::Released;
pub(crate) use join::{Join, JoinChange, JoinId, JoinLocation, JoinPhase};
pub(crate) use presence::{Occupant, Presence, RoomNotice, UserRequest};
pub(crate) use rejoin::{Rejoin, RoomRouter};
pub(crate) use replication::Replication;
pub(crate) use state::Rooms;
pub(crate) use view::{Member, View};
