//! What only the leader does: it says who is alive, who belongs to the cluster and who votes.

mod address_check;
mod admission;
mod holds;
mod lease;
mod liveness;
mod membership;
mod operations;
mod roster;
mod transfer;
mod upkeep;

pub(crate) use self::address_check::AddressCheck;
pub(crate) use self::holds::end_holds;
pub(crate) use self::liveness::{Liveness, Renewal, lease_ms};
pub(crate) use self::membership::Membership;
pub(crate) use self::operations::Operations;
pub(crate) use self::transfer::keep_all_heard;
pub(crate) use self::upkeep::keep_membership;
