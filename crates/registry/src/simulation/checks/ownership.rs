//! Checks the rows of each domain.

use std::collections::BTreeMap;

use super::Check;
use crate::simulation::record::Sample;
use crate::table::ComponentRow;
use crate::{DomainKey, NodeId};

/// Every row belongs to a joined node, a node has at most one row per domain under any name, and an
/// exclusive row is the only one.
#[derive(Debug, Default)]
pub(super) struct Ownership;

impl Check for Ownership {
    fn observe(&mut self, sample: &Sample) -> Result<(), String> {
        let is_joined = |node| {
            let row = sample.table.node(node);
            row.is_some_and(|row| row.incarnation.is_some())
        };
        let mut domains = BTreeMap::<DomainKey, Vec<ComponentRow>>::new();
        for (name, rows) in sample.table.names() {
            for row in rows {
                for domain in name.domains(&*sample.table.hosts(row.node)) {
                    domains.entry(domain).or_default().push(*row);
                }
            }
        }
        for (domain, rows) in &mut domains {
            rows.sort_by_key(|row| row.node);
            well_formed(domain, rows, is_joined)
                .map_err(|e| format!("node {}: {e}", sample.node))?;
        }
        Ok(())
    }
}

fn well_formed(
    domain: &DomainKey,
    rows: &[ComponentRow],
    is_joined: impl Fn(NodeId) -> bool,
) -> Result<(), String> {
    if let Some(dead) = rows.iter().find(|row| !is_joined(row.node)) {
        return Err(format!("{domain} is held by {}, which is gone", dead.node));
    }
    // The rows are sorted by node, so duplicates are adjacent.
    if rows.windows(2).any(|pair| pair[0].node >= pair[1].node) {
        return Err(format!("{domain} has two rows of one node"));
    }
    if rows.len() > 1 && rows.iter().any(|row| row.exclusive) {
        return Err(format!("{domain} has two owners where one is promised"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RegistrationId;

    #[test]
    fn rows_of_dead_nodes_and_duplicate_rows_are_found() {
        let row = |node, id| ComponentRow {
            node: NodeId(node),
            id: RegistrationId(id),
            hidden: false,
            internal: false,
            hold_ms: 0,
            exclusive: false,
            placement: Default::default(),
            rank: Default::default(),
            record: None,
        };
        let check = |rows: &[ComponentRow]| {
            well_formed(&DomainKey::least(), rows, |node| node != NodeId(9))
        };
        check(&[row(1, 1), row(2, 1)]).unwrap();
        check(&[row(1, 1), row(1, 2)]).unwrap_err();
        check(&[row(1, 1), row(9, 1)]).unwrap_err();
        let owner = ComponentRow {
            exclusive: true,
            ..row(2, 1)
        };
        check(&[owner]).unwrap();
        check(&[row(1, 1), owner]).unwrap_err();
    }
}
