//! Records users' room joins, and replays them when another instance takes over a room service
//! (XEP-0045, contract J).
//!
//! [`Rooms`] owns the joins: it holds this node's copy of the record, and has no I/O. [`Rejoin`]
//! shares it between tasks, shows it the router's stanzas and sends its output. [`Replication`]
//! copies changes to the other nodes, and [`RecordKeeper`] keeps the record across a restart.
//!
//! Calls `instances`, the registry and `telemetry`, and the router only through [`RoomRouter`].
//! Start at [`Rejoin`] in `rejoin/`, then [`Rooms`] in `state.rs`. `traffic.rs`, `transit.rs` and
//! `undelivered.rs` update the record from the stanzas that `delivery.rs` and `watch.rs` pick.
//! `placement.rs` moves joins between instances, `replay/` follows them there with the state in
//! `guards/`, and `endings.rs` reports their ends, with the state in `notices.rs` and
//! `recent_notices.rs`.

mod delivery;
mod departures;
mod endings;
mod fuzzing;
mod guards;
mod join;
#[cfg(test)]
mod model_test;
mod notices;
mod overtaken;
mod placement;
mod presence;
mod proto;
mod recent_notices;
mod record;
mod rejoin;
mod replay;
mod replication;
mod restart;
mod state;
mod traffic;
mod transit;
mod undelivered;
mod usage;
mod view;
mod watch;

pub(crate) use delivery::{PushOutcome, Recorded};
pub use fuzzing::RoomsDriver;
pub(crate) use guards::gates::ReleasedDelivery;
pub(crate) use join::{CrashCount, Join, JoinChange, JoinId, JoinLocation, JoinPhase};
pub(crate) use presence::{Occupant, Presence, RoomNotice, UserRequest, is_join};
pub(crate) use rejoin::{Rejoin, RoomRouter};
pub(crate) use replication::Replication;
pub(crate) use restart::RecordKeeper;
pub(crate) use state::Rooms;
pub(crate) use view::{DomainView, OpenUplink, RoomInstance};
pub(crate) use watch::PresenceSource;
