//! The uplink state that routing reads (contract U). `crate::uplink` runs the connections.

mod announcement;
mod announcements;
mod outage;
mod stream_key;
mod table;

pub(crate) use announcement::Announcement;
pub(crate) use announcements::Announcements;
pub(crate) use outage::Outage;
pub(crate) use stream_key::{StreamId, StreamKey};
pub(super) use table::PROBES;
pub(crate) use table::{Uplink, UplinkGroup, Uplinks};
