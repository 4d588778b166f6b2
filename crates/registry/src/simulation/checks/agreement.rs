use std::collections::BTreeMap;
use std::rc::Rc;

use super::Check;
use crate::raft::LogId;
use crate::simulation::record::Sample;
use crate::table::RegistryTable;

/// Nodes that have applied the same log index have the same entry and the same table: no committed
/// entry is ever lost, changed or applied differently.
#[derive(Debug, Default)]
pub(super) struct Agreement {
    tables: BTreeMap<u64, (LogId, Rc<RegistryTable>)>,
    /// Each node's last sample, which has been compared already.
    seen: BTreeMap<usize, (LogId, Rc<RegistryTable>)>,
}

impl Check for Agreement {
    fn observe(&mut self, sample: &Sample) -> Result<(), String> {
        let Some(applied) = sample.applied else {
            return Ok(());
        };
        let now = (applied, Rc::clone(&sample.table));
        let last = self.seen.insert(sample.node, now);
        if last.is_some_and(|last| last.0 == applied && Rc::ptr_eq(&last.1, &sample.table)) {
            return Ok(());
        }
        let seen = self
            .tables
            .entry(applied.index)
            .or_insert_with(|| (applied, Rc::clone(&sample.table)));
        if seen.0 != applied {
            return Err(format!("{applied} was committed, and so was {}", seen.0));
        }
        if seen.1 != sample.table {
            return Err(format!(
                "two tables at {applied}: {:?} and {:?}",
                seen.1, sample.table
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::sample::{joined, log_id, sample};
    use super::*;

    #[test]
    fn two_tables_at_one_index_are_found() {
        let mut check = Agreement::default();
        let mut first = sample(0, 1);
        first.table = joined(&[(1, 5)]);
        check.observe(&first).unwrap();
        let mut second = sample(1, 1);
        second.table = joined(&[(1, 5)]);
        check.observe(&second).unwrap();
        second.table = joined(&[(1, 6)]);
        check.observe(&second).unwrap_err();
    }

    #[test]
    fn two_entries_at_one_index_are_found() {
        let mut check = Agreement::default();
        check.observe(&sample(0, 1)).unwrap();
        let mut second = sample(1, 1);
        second.applied = Some(log_id(2, 1));
        check.observe(&second).unwrap_err();
    }
}
