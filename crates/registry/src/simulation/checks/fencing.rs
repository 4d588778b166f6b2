//! Checks that a lease ends before its incarnation does.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Check;
use crate::simulation::node::TICK;
use crate::simulation::record::Sample;
use crate::{Incarnation, NodeId};

/// A node knows first that it is declared dead: once any table shows its incarnation as ended, its
/// lease is no longer valid.
#[derive(Debug, Default)]
pub(super) struct Fencing {
    /// Each node's incarnation in the most advanced table, with the revision and time of the
    /// change.
    incarnations: BTreeMap<NodeId, (u64, Option<Incarnation>, Duration)>,
}

/// The maximum time between samples of different nodes.
const SKEW: Duration = Duration::from_millis(2 * TICK.as_millis() as u64);

impl Check for Fencing {
    fn observe(&mut self, sample: &Sample) -> Result<(), String> {
        self.note(sample);
        let (true, Some(alive)) = (sample.lease_runs, sample.alive) else {
            return Ok(());
        };
        match self.incarnations.get(&sample.id) {
            Some((revision, incarnation, since))
                if *incarnation != Some(alive)
                    && *revision > alive.0
                    && sample.at > *since + SKEW =>
            {
                Err(format!(
                    "node {} has a lease for {alive}, given up at log index {revision}",
                    sample.node
                ))
            }
            _ => Ok(()),
        }
    }
}

impl Fencing {
    fn note(&mut self, sample: &Sample) {
        let revision = sample.applied.map_or(0, |applied| applied.index);
        for (id, row) in sample.table.nodes() {
            let known =
                self.incarnations
                    .entry(id)
                    .or_insert((revision, row.incarnation, sample.at));
            if revision > known.0 && known.1 != row.incarnation {
                *known = (revision, row.incarnation, sample.at);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::sample::{joined, sample};
    use super::*;

    #[test]
    fn a_lease_that_outlasts_its_incarnation_is_found() {
        let mut check = Fencing::default();
        let mut own = sample(0, 5);
        own.table = joined(&[(own.id.0, 5)]);
        own.alive = Some(Incarnation(5));
        own.lease_runs = true;
        check.observe(&own).unwrap();
        // Another node has seen it end.
        let mut other = sample(1, 9);
        other.at += TICK;
        other.table = joined(&[(own.id.0, 0)]);
        check.observe(&other).unwrap();
        own.at += 2 * TICK;
        check.observe(&own).unwrap();
        own.at += 2 * TICK;
        check.observe(&own).unwrap_err();
        own.lease_runs = false;
        check.observe(&own).unwrap();
    }

    #[test]
    fn a_lagging_table_ends_no_incarnation() {
        let mut check = Fencing::default();
        let mut own = sample(0, 9);
        own.table = joined(&[(own.id.0, 9)]);
        own.alive = Some(Incarnation(9));
        own.lease_runs = true;
        check.observe(&own).unwrap();
        let mut behind = sample(1, 6);
        behind.table = joined(&[(own.id.0, 5)]);
        check.observe(&behind).unwrap();
        own.at += 9 * TICK;
        check.observe(&own).unwrap();
    }
}
