//! Rebuilds a table from a snapshot, and finds the changes that the snapshot skipped.

use std::sync::Arc;

use super::component_table::Table;
use super::delta::{Change, Delta, Ending};
use super::rows::{NodeRow, Row};
use crate::{Name, NodeId};

impl Table {
    /// Puts a table together again from what [`Self::nodes`] and [`Self::names`] listed. Rows
    /// that break an invariant are left out; they cannot come from a table.
    pub(crate) fn restore(
        nodes: impl IntoIterator<Item = (NodeId, NodeRow)>,
        rows: impl IntoIterator<Item = (Name, Row)>,
    ) -> Self {
        let mut table = Self {
            nodes: nodes.into_iter().collect(),
            ..Self::default()
        };
        let mut ignored = Delta::new(0);
        for (name, row) in rows {
            let joined = table
                .node(row.node)
                .is_some_and(|node| node.incarnation.is_some());
            let rivals = table.rivals(&name, row.node);
            if joined && !rivals.values().any(|it| it.blocks(&row, false)) {
                for ((name, key), _) in rivals.iter().filter(|(_, it)| it.yields_to(&row, false)) {
                    table.remove_row(name, *key, &mut ignored);
                }
                table.insert_row(&name, row, &mut ignored);
            }
        }
        table
    }

    /// Puts back what [`Self::removed`] listed.
    pub(crate) fn restore_removed(
        &mut self,
        removed: impl IntoIterator<Item = (NodeId, Arc<str>)>,
    ) {
        self.removed.extend(removed);
    }

    /// What turns `self` into `newer`, a table of log index `revision`.
    pub(crate) fn difference(&self, newer: &Self, revision: u64) -> Delta {
        let mut delta = Delta::new(revision);
        for (name, rows) in self.names() {
            for row in rows.iter().filter(|row| !newer.holds(self, name, row)) {
                let removed = self.full_row(name, row);
                delta.changes.push(Change::Removed(removed));
            }
        }
        for (id, row) in self.nodes() {
            let Some(incarnation) = row.incarnation else {
                continue;
            };
            if !newer.is_current(id, incarnation) {
                let ending = match newer.is_removed(id) {
                    true => Ending::Removed,
                    false => Ending::Unknown,
                };
                delta.push_gone(id, incarnation, &row.name, ending);
            }
        }
        for (id, row) in newer.nodes() {
            let Some(incarnation) = row.incarnation else {
                continue;
            };
            if !self.is_current(id, incarnation) {
                delta.push_joined(id, row, incarnation);
            }
        }
        for (name, rows) in newer.names() {
            for row in rows.iter().filter(|row| !self.holds(newer, name, row)) {
                delta.changes.push(Change::Added(newer.full_row(name, row)));
            }
        }
        for (table, other) in [(self, newer), (newer, self)] {
            let awaited = table.vacancies.all_awaited();
            let changed = awaited.filter(|(name, it)| !other.vacancies.awaited(name).contains(it));
            let rows = changed.map(|(name, it)| table.awaited_row(name, it));
            delta.changes.extend(rows.map(Change::Awaited));
        }
        newer.repeat_affected(&mut delta, 0);
        delta
    }

    /// True if `self` has `row` of `other` in the same life of its node.
    fn holds(&self, other: &Self, name: &Name, row: &Row) -> bool {
        let life = |table: &Self| table.node(row.node).and_then(|node| node.incarnation);
        // Older releases do not store ranks in their snapshots.
        let is_same = |it: &Row| {
            Row {
                rank: row.rank,
                ..*it
            } == *row
        };
        self.rows_on(name, row.node).iter().any(is_same) && life(self) == life(other)
    }
}
