use std::collections::BTreeMap;

use super::Check;
use crate::NodeId;
use crate::simulation::record::Sample;

/// Removal is permanent: every later table marks the node as removed and has no incarnation of it.
#[derive(Debug, Default)]
pub(super) struct Removal {
    /// The lowest revision at which each node was seen as removed.
    since: BTreeMap<NodeId, u64>,
}

impl Check for Removal {
    fn observe(&mut self, sample: &Sample) -> Result<(), String> {
        let revision = sample.applied.map_or(0, |applied| applied.index);
        for (id, _) in sample.table.removed() {
            let since = self.since.entry(id).or_insert(revision);
            *since = revision.min(*since);
        }
        let known = self.since.iter().filter(|(_, since)| **since <= revision);
        for (id, since) in known {
            let row = sample.table.node(*id);
            let is_joined = row.is_some_and(|row| row.incarnation.is_some());
            if is_joined || !sample.table.is_removed(*id) {
                return Err(format!(
                    "{id} was removed at {since} and is back at {revision}"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::sample::{joined, sample};
    use super::*;
    use crate::table::{Delta, TableCommand};

    #[test]
    fn a_removed_node_that_rejoins_is_found() {
        let mut check = Removal::default();
        let mut before = sample(0, 5);
        before.table = joined(&[(2, 5)]);
        check.observe(&before).unwrap();
        let mut table = (*before.table).clone();
        let removed = TableCommand::NodeRemoved {
            node: NodeId(2),
            name: "n2".to_owned(),
        };
        table.apply(6, &removed, &mut Delta::new(6));
        let mut after = sample(1, 6);
        after.table = table.into();
        check.observe(&after).unwrap();
        // A lagging table is no violation.
        check.observe(&before).unwrap();
        let mut back = sample(0, 7);
        back.table = joined(&[(2, 7)]);
        check.observe(&back).unwrap_err();
    }
}
