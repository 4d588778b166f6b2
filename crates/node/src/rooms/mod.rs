//! Records users' room joins, and replays them when another instance takes over a room service
//! (XEP-0045, contract J).
//!
//! `machine/` has the rules and no I/O; start at its [`machine::Rooms`]. [`Rejoin`] is its driver, which
//! shows it the router's stanzas (`watch`) and sends its output. `storage/` copies the `record` to the
//! other nodes and keeps it across a restart.
//!
//! Calls `instances`, the registry and `telemetry`, and the router only through [`RoomRouter`].

mod driver;
mod join;
mod machine;
pub(crate) mod proto;
mod record;
mod storage;
mod usage;
mod view;
mod watch;
mod xml;

pub(crate) use driver::{Rejoin, RoomRouter};
pub(crate) use machine::Recipient;
pub(crate) use storage::{REQUEST_BYTES, RecordKeeper, Replication};
pub(crate) use view::{DomainView, OpenUplink, RoomInstance};
pub(crate) use watch::{Keep, RoomSource};
pub(crate) use xml::{Element, Occupant, Presence};
