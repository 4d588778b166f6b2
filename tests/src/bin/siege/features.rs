//! The optional features that a seed combines.

use clap::ValueEnum;
use fastrand::Rng;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Feature {
    /// The room service has `rejoin`, and users join, leave and are banned.
    Rejoin,
    /// Every listener has `ping_timeout`.
    Pings,
    /// Connectors run the copies of the room service as commands.
    Commands,
    /// The room service's users are on a server behind an uplink.
    Uplink,
    /// The outbox budget is small, and stalled pairs fill it.
    Budgets,
    /// The room service and the crowd's domains with a policy each have a `[[component]]` table.
    Declared,
}

impl Feature {
    /// A random subset. `with` and `without` do not change the choice of the other features.
    pub(crate) fn pick(rng: &mut Rng, with: &[Self], without: &[Self]) -> Vec<Self> {
        let all = Self::value_variants().iter().copied();
        all.filter(|it| (rng.u8(..3) > 0 || with.contains(it)) && !without.contains(it))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn seeds_reach_every_subset_and_flags_change_only_their_features() {
        let mut subsets = HashSet::new();
        for seed in 0..10_000 {
            let mut free = Feature::pick(&mut Rng::with_seed(seed), &[], &[]);
            subsets.insert(format!("{free:?}"));
            let (with, without) = (Feature::Rejoin, Feature::Pings);
            free.retain(|it| ![with, without].contains(it));
            free.insert(0, with);
            assert_eq!(
                Feature::pick(&mut Rng::with_seed(seed), &[with], &[without]),
                free
            );
        }
        assert_eq!(subsets.len(), 1 << Feature::value_variants().len());
    }
}
