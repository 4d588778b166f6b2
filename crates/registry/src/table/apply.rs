//! Applies commands to the table.

use std::sync::Arc;

use super::command::{RowChange, RowChanges, TableCommand};
use super::component_table::RegistryTable;
use super::delta::{Delta, IncarnationEnd};
use super::rows::{ComponentRow, NodeRecord, ServedHosts};
use crate::{Claim, ClusterVersion, Hold, Incarnation, NodeId, Rank};

impl RegistryTable {
    /// Applies the command at log index `revision` and appends its effects to `delta`.
    pub(crate) fn apply(&mut self, revision: u64, command: &TableCommand, delta: &mut Delta) {
        let start = delta.changes.len();
        match command {
            TableCommand::NodeJoined {
                node,
                name,
                address,
                boot,
                hosts,
                secret,
                version,
            } => {
                let row = NodeRecord {
                    name: name.as_str().into(),
                    address: address.as_str().into(),
                    boot: *boot,
                    incarnation: Some(Incarnation(revision)),
                    sequence: 0,
                    hosts: Arc::new(hosts.clone()),
                    secret: secret.clone(),
                    version: *version,
                };
                self.join(Incarnation(revision), *node, row, delta);
            }
            TableCommand::NodeLeft { node, incarnation } => {
                self.end_if_current(*node, *incarnation, IncarnationEnd::Left, delta);
            }
            TableCommand::NodeExpired { node, incarnation } => {
                self.end_if_current(*node, *incarnation, IncarnationEnd::LeaseExpired, delta);
            }
            TableCommand::NodeRemoved { node, name } => self.remove(*node, name, delta),
            TableCommand::HourPassed => {
                self.away.hour_passed();
                self.absent.prune(self.away.hour());
            }
            TableCommand::Expected(domains) => {
                for (domain, hold_ms) in domains {
                    if self.instances(domain).is_empty() {
                        self.away.insert(domain.clone(), *hold_ms);
                    }
                }
            }
            TableCommand::Changes(changes) => self.change(changes, delta),
            TableCommand::ExpireHolds(expiries) => {
                expiries.iter().for_each(|it| self.end_hold(it, delta))
            }
        }
        self.repeat_affected(delta, start);
    }

    /// Fills in the hosts of nodes recorded at cluster version 1. That version does not replicate
    /// them, and expects `general.hosts` to be the same on every node.
    pub(crate) fn assume_hosts(&mut self, hosts: &ServedHosts) {
        for row in self.nodes.values_mut() {
            if row.version == ClusterVersion::V1 && row.hosts.is_empty() {
                row.hosts = Arc::clone(hosts);
            }
        }
    }

    /// Whether `incarnation` is the current incarnation of `node`.
    pub(crate) fn is_current(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.node(node)
            .is_some_and(|row| row.incarnation == Some(incarnation))
    }

    fn join(&mut self, incarnation: Incarnation, node: NodeId, row: NodeRecord, delta: &mut Delta) {
        if let Some(known) = self.nodes.get_mut(&node)
            && known.boot == row.boot
            && known.version < row.version
        {
            (known.version, known.secret) = (row.version, row.secret);
            return;
        }
        if self.is_removed(node) || self.node(node).is_some_and(|old| old.boot >= row.boot) {
            return;
        }
        self.end_incarnation(node, IncarnationEnd::Rejoined, delta);
        self.remove_same_name(node, &row.name, delta);
        if row.version < ClusterVersion::V4 {
            self.remove_records(delta);
        }
        delta.push_joined(node, &row, incarnation);
        self.nodes.insert(node, row);
    }

    /// Removes other nodes called `name`. A node that lost its data rejoins under its old name with
    /// a new id.
    fn remove_same_name(&mut self, node: NodeId, name: &str, delta: &mut Delta) {
        let same_name: Vec<NodeId> = self
            .nodes()
            .filter(|(id, row)| *id != node && &*row.name == name)
            .map(|(id, _)| id)
            .collect();
        for id in same_name {
            self.remove(id, name, delta);
        }
    }

    /// Removes a node permanently. An id that never joined is banned too, under `name`.
    fn remove(&mut self, node: NodeId, name: &str, delta: &mut Delta) {
        self.end_incarnation(node, IncarnationEnd::Removed, delta);
        let row = self.nodes.remove(&node);
        let name = row.map_or_else(|| name.into(), |row| row.name);
        self.removed.entry(node).or_insert(name);
    }

    fn end_if_current(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        ending: IncarnationEnd,
        delta: &mut Delta,
    ) {
        if self.is_current(node, incarnation) {
            self.end_incarnation(node, ending, delta);
        }
    }

    /// Ends the node's current incarnation, if it has one, and removes its rows.
    fn end_incarnation(&mut self, node: NodeId, ending: IncarnationEnd, delta: &mut Delta) {
        for name in self.held.remove(&node).unwrap_or_default() {
            while let Some(row) = self.rows_on(&name, node).last() {
                let hold = Hold::new(row.hold_ms, true);
                self.disconnect(&name, row.key(), Some(hold), delta);
            }
        }
        let Some(row) = self.nodes.get_mut(&node) else {
            return;
        };
        if let Some(incarnation) = row.incarnation.take() {
            delta.push_gone(node, incarnation, &row.name, ending);
        }
    }

    fn change(&mut self, changes: &RowChanges, delta: &mut Delta) {
        let Some(node) = self.nodes.get_mut(&changes.node) else {
            return;
        };
        if node.incarnation != Some(changes.incarnation) || changes.sequence <= node.sequence {
            return;
        }
        node.sequence = changes.sequence;
        for change in &changes.changes {
            let (new, placement, request) = match change {
                RowChange::Register(new, placement, request) => (new, *placement, *request),
                RowChange::Unregister(name, id, hold) => {
                    self.disconnect(name, (changes.node, *id), *hold, delta);
                    continue;
                }
            };
            let row = ComponentRow {
                node: changes.node,
                id: new.id,
                hidden: new.hidden,
                internal: new.internal,
                hold_ms: new.hold_ms,
                exclusive: new.claim.is_exclusive(),
                placement,
                rank: Rank::default(),
                record: None,
            };
            self.register(&new.name, row, new.claim == Claim::TakeOver, request, delta);
        }
    }
}
