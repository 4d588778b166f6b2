//! The state that keeps a replay from doing harm. [`Rooms`](super::Rooms) owns it, and `replay/`
//! acts on it. No I/O.
//!
//! | File | Keeps track of |
//! |---|---|
//! | `attempts.rs` | each replayed join, and what the instance has sent meanwhile |
//! | `bounced_leaves.rs` | the leaves whose joins only a cut-off node may have |
//! | `crash_count.rs` | the evidence that a join crashes instances |
//! | `former.rs` | the instances that a join has left, and may yet crash |
//! | `gate_order.rs` | the order of the stanzas that have waited at an earlier gate |
//! | `gates.rs` | the stanzas that wait for a join |
//! | `logins.rs` | the users whose private messages must wait too |
//! | `pacing.rs` | the attempts at an instance that has not written since |
//! | `room_check.rs` | whether a room has kept its password or members-only setting |
//! | `sessions.rs` | the users who may have gone offline in a gap of the uplink |
//! | `stranded.rs` | the stanzas whose join has ended between two gates |
//! | `suspects.rs` | the order in which an instance gets such joins |

pub(super) mod attempts;
pub(super) mod bounced_leaves;
pub(super) mod crash_count;
pub(super) mod former;
pub(super) mod gate_order;
pub(super) mod gates;
pub(super) mod logins;
pub(super) mod moved;
pub(super) mod pacing;
pub(super) mod room_check;
pub(super) mod sessions;
mod stranded;
pub(super) mod suspects;
