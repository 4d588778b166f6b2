//! The order in which the instances of a `standby` domain get its traffic (contract B1).

use crate::{Placement, Rank};

/// The least comes first: the oldest instance that is not draining, and a draining one only if
/// there is no other. The table's roles and the router's choice both follow this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Precedence {
    is_draining: bool,
    order: u64,
}

impl Precedence {
    /// The precedence of the instance that the table lists with these values.
    #[must_use]
    pub const fn of(placement: Placement, rank: Rank) -> Self {
        Self {
            is_draining: placement.is_draining,
            order: rank.order,
        }
    }
}
