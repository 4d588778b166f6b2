//! The uplink state that routing reads (contract U). `crate::uplink` runs the connections.

mod announcement;
mod announcements;
mod stream_key;
mod table;

pub(crate) use announcement::Announcement;
pub(crate) use announcements::Announcements;
pub(crate) use stream_key::StreamKey;
pub(crate) use table::{Uplink, UplinkGroup, Uplinks};
