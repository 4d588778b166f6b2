//! What only the leader does: it says who is alive, who belongs to the cluster and who votes.

mod admission;
mod holds;
mod lease;
mod liveness;
mod membership;
mod operations;
mod roster;
mod transfer;

pub(crate) use self::admission::AddressCheck;
pub(crate) use self::holds::end_holds;
pub(crate) use self::liveness::{Liveness, RenewalOutcome, lease_ms};
pub(crate) use self::membership::{Membership, keep_membership};
pub(crate) use self::operations::Operations;
pub(crate) use self::transfer::keep_all_heard;
