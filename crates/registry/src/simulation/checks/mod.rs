//! The invariants of a run, one per file. Each sees every sample of every node, in time order.

mod agreement;
mod convergence;
mod fencing;
mod leadership;
mod monotonicity;
mod ownership;
mod removal;
#[cfg(test)]
mod sample;

pub(super) use self::convergence::converged;
use super::record::Sample;

/// An invariant. The error describes the violation.
pub(super) trait Check {
    fn observe(&mut self, sample: &Sample) -> Result<(), String>;
}

pub(super) fn all() -> Vec<Box<dyn Check>> {
    vec![
        Box::<agreement::Agreement>::default(),
        Box::<fencing::Fencing>::default(),
        Box::<leadership::Leadership>::default(),
        Box::<monotonicity::Monotonicity>::default(),
        Box::<ownership::Ownership>::default(),
        Box::<removal::Removal>::default(),
    ]
}
