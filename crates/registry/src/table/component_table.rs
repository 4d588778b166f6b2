use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::sync::Arc;

use super::away::Away;
use super::command::{Changes, Command, Name, RowChange};
use super::delta::{Change, Delta, Ending, FullRow, NodeInfo};
use super::rows::{Hosts, NodeRow, Row};
use crate::{
    Claim, ClusterVersion, DomainKey, Incarnation, InstanceRole, NodeId, Placement, Policy, Rank,
    Registration, RegistrationId,
};

/// The replicated state machine: which node is in which life, and which domains it holds.
///
/// Pure and deterministic: the same commands at the same log indexes give the same table and the
/// same deltas on every node.
///
/// Invariants: a row's node is joined and the row belongs to its present incarnation; a node holds
/// a name once, apart from rows that share their node; all rows of a name have one policy;
/// who holds a name exclusively is its only holder; no two nodes share a name of their
/// own; no node is among the removed. Names that share a domain are one name here (see [`Name`]).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Table {
    pub(super) nodes: BTreeMap<NodeId, NodeRow>,
    /// Never an empty vector; sorted by [`Row::key`].
    pub(super) rows: BTreeMap<Name, Vec<Row>>,
    /// The names that each node holds: derived from `rows`.
    pub(crate) held: BTreeMap<NodeId, BTreeSet<Name>>,
    /// Identities that never come back, with the names that their nodes had.
    pub(super) removed: BTreeMap<NodeId, Arc<str>>,
    /// Domains that somebody held lately, and nobody holds now (contract P1).
    pub(crate) away: Away,
}

// === reading ===

impl Table {
    pub(crate) fn node(&self, id: NodeId) -> Option<&NodeRow> {
        self.nodes.get(&id)
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = (NodeId, &NodeRow)> {
        self.nodes.iter().map(|(id, row)| (*id, row))
    }

    /// True if the identity never comes back: its node was removed, or lost its data.
    pub(crate) fn is_removed(&self, id: NodeId) -> bool {
        self.removed.contains_key(&id)
    }

    /// The identities that never come back, with the names that their nodes had.
    pub(crate) fn removed(&self) -> impl Iterator<Item = (NodeId, &Arc<str>)> {
        self.removed.iter().map(|(id, name)| (*id, name))
    }

    /// The holders of a name, sorted by node.
    pub(crate) fn holders(&self, name: &Name) -> &[Row] {
        self.rows.get(name).map_or(&[], Vec::as_slice)
    }

    /// The rows by which `node` holds `name`, oldest first.
    pub(crate) fn rows_on(&self, name: &Name, node: NodeId) -> &[Row] {
        let rows = self.holders(name);
        &rows[rows.partition_point(|row| row.node < node)
            ..rows.partition_point(|row| row.node <= node)]
    }

    /// What `node` serves itself.
    pub(crate) fn hosts(&self, node: NodeId) -> Hosts {
        self.node(node)
            .map_or_else(Hosts::default, |row| Arc::clone(&row.hosts))
    }

    /// The names that have `domain` among their domains on some node.
    pub(crate) fn names_of(&self, domain: &DomainKey) -> Vec<Name> {
        let is_served = |host: &str| self.nodes.values().any(|node| node.hosts.contains(host));
        let prefixes = Name::prefixes_of(domain).filter(|(_, host)| is_served(host));
        let itself = Name::of_domain(domain.clone());
        iter::once(itself)
            .chain(prefixes.map(|(prefix, _)| prefix))
            .collect()
    }

    /// Who is reached at `domain`, by that name or by a prefix of it.
    pub(crate) fn instances(&self, domain: &DomainKey) -> Vec<(Name, &Row)> {
        let name = Name::of_domain(domain.clone());
        let mut instances: Vec<_> = self
            .holders(&name)
            .iter()
            .map(|row| (name.clone(), row))
            .collect();
        for (prefix, host) in Name::prefixes_of(domain) {
            let serves = |row: &&Row| {
                let node = self.node(row.node);
                node.is_some_and(|node| node.hosts.contains(host))
            };
            let rows = self.holders(&prefix).iter().filter(serves);
            instances.extend(rows.map(|row| (prefix.clone(), row)));
        }
        instances
    }

    /// What a question for `domain` is about, sorted: who is reached there, and who has it as a prefix.
    pub(crate) fn find(&self, domain: &DomainKey) -> BTreeMap<Name, Vec<Row>> {
        let prefix = Name::of_prefix(domain.clone());
        let holders = self.holders(&prefix).iter();
        let holders = holders.map(|row| (prefix.clone(), row));
        let mut found = BTreeMap::<Name, Vec<Row>>::new();
        for (name, row) in holders.chain(self.instances(domain)) {
            found.entry(name).or_default().push(*row);
        }
        found
    }

    /// Who has `name`, or would share a domain with `node` if that held it.
    fn rivals(&self, name: &Name, node: NodeId) -> BTreeMap<(Name, (NodeId, RegistrationId)), Row> {
        let same = self.holders(name).iter().map(|row| (name.clone(), row));
        let domains = name.domains(&*self.hosts(node));
        let others = domains.iter().flat_map(|domain| self.instances(domain));
        same.chain(others)
            .map(|(name, row)| ((name, row.key()), *row))
            .collect()
    }

    /// The latest registration by which `node` has `name`, or one that is the same, and which replaces older ones.
    pub(crate) fn newest(&self, name: &Name, node: NodeId) -> Option<RegistrationId> {
        let rivals = self.rivals(name, node).into_values();
        let own = rivals.filter(|row| row.node == node && !row.placement.shares_node);
        own.map(|row| row.id).max()
    }

    /// The names of components in order, with their holders.
    pub(crate) fn components(&self) -> impl Iterator<Item = (&Name, &[Row])> {
        self.names().filter(|(name, _)| name.domain.is_domain())
    }

    /// The same from `start` on.
    pub(crate) fn components_from(&self, start: &Name) -> impl Iterator<Item = (&Name, &[Row])> {
        let rows = self.rows.range(start..);
        let components = rows.filter(|(name, _)| name.domain.is_domain());
        components.map(|(name, rows)| (name, rows.as_slice()))
    }

    /// All names in order, with their holders: those of components, and what nodes keep beside them.
    pub(crate) fn names(&self) -> impl Iterator<Item = (&Name, &[Row])> {
        self.rows.iter().map(|(name, rows)| (name, rows.as_slice()))
    }

    /// A row as others see it.
    pub(crate) fn registration(&self, name: &Name, row: &Row) -> Registration {
        // A row outlives neither its node nor its node's life (see the invariants).
        let incarnation = self.node(row.node).and_then(|node| node.incarnation);
        Registration {
            name: name.clone(),
            node: row.node,
            incarnation: incarnation.unwrap_or(Incarnation(0)),
            id: row.id,
            hidden: row.hidden,
            internal: row.internal,
            hold_ms: row.hold_ms,
            exclusive: row.exclusive,
            placement: row.placement,
            rank: row.rank,
        }
    }

    pub(crate) fn role(&self, name: &Name, row: &Row) -> InstanceRole {
        let is_ahead = |(_, active): (Name, Row)| active.rank.order < row.rank.order;
        if row.placement.is_draining {
            InstanceRole::Draining
        } else if row.placement.policy == Policy::Standby
            && self.oldest(name, row.node).is_some_and(is_ahead)
        {
            InstanceRole::Standby
        } else {
            InstanceRole::Active
        }
    }

    /// The oldest of the [rivals](Self::rivals) that is not draining.
    fn oldest(&self, name: &Name, node: NodeId) -> Option<(Name, Row)> {
        let rivals = self
            .rivals(name, node)
            .into_iter()
            .map(|((name, _), row)| (name, row));
        rivals
            .filter(|(_, row)| !row.placement.is_draining)
            .min_by_key(|(_, row)| row.rank.order)
    }

    /// Repeats the rows that the changes from index `start` on affect: a promoted standby, and a remaining instance on
    /// the same node. Watchers that keep one row per name and node need the latter.
    pub(super) fn repeat_affected(&self, delta: &mut Delta, start: usize) {
        let mut affected = BTreeMap::new();
        for change in &delta.changes[start..] {
            let (Change::Removed(row) | Change::Updated(row)) = change else {
                continue;
            };
            let Registration {
                name,
                node,
                id,
                placement,
                ..
            } = &row.registration;
            let sibling = self.rows_on(name, *node).last();
            let sibling = sibling
                .filter(|it| it.id != *id && (placement.shares_node || it.placement.shares_node));
            let active = (placement.policy == Policy::Standby).then(|| self.oldest(name, *node));
            for (name, row) in sibling
                .map(|it| (name.clone(), *it))
                .into_iter()
                .chain(active.flatten())
            {
                affected.insert((name, row.key()), row);
            }
        }
        let rows = affected
            .iter()
            .map(|((name, _), row)| self.full_row(name, row));
        delta.changes.extend(rows.map(Change::Updated));
    }

    pub(super) fn full_row(&self, name: &Name, row: &Row) -> FullRow {
        let node_name = self.node(row.node).map(|node| Arc::clone(&node.name));
        FullRow {
            registration: self.registration(name, row),
            role: self.role(name, row),
            node_name: node_name.unwrap_or_default(),
            hosts: self.hosts(row.node),
        }
    }
}

// === applying ===

impl Table {
    /// Applies the command of log index `revision` and says in `delta` what it changed.
    pub(crate) fn apply(&mut self, revision: u64, command: &Command, delta: &mut Delta) {
        let start = delta.changes.len();
        match command {
            Command::NodeJoined {
                node,
                name,
                address,
                boot,
                hosts,
                secret,
                version,
            } => {
                let row = NodeRow {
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
            Command::NodeLeft { node, incarnation } => {
                self.end_if_current(*node, *incarnation, Ending::Left, delta);
            }
            Command::NodeExpired { node, incarnation } => {
                self.end_if_current(*node, *incarnation, Ending::LeaseEnded, delta);
            }
            Command::NodeRemoved { node, name } => self.remove(*node, name, delta),
            Command::HourPassed => self.away.hour_passed(),
            Command::Expected(domains) => {
                for (domain, hold_ms) in domains {
                    if self.instances(domain).is_empty() {
                        self.away.left(domain.clone(), *hold_ms);
                    }
                }
            }
            Command::Changes(changes) => self.change(changes, delta),
        }
        self.repeat_affected(delta, start);
    }

    /// Fills in the hosts of nodes recorded at cluster version 1. That version does not replicate them, and expects
    /// `general.hosts` to be the same on every node.
    pub(crate) fn assume_hosts(&mut self, hosts: &Hosts) {
        for row in self.nodes.values_mut() {
            if row.version == ClusterVersion::V1 && row.hosts.is_empty() {
                row.hosts = Arc::clone(hosts);
            }
        }
    }

    /// True while `incarnation` is the present life of `node`.
    pub(crate) fn is_current(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.node(node)
            .is_some_and(|row| row.incarnation == Some(incarnation))
    }

    fn join(&mut self, incarnation: Incarnation, node: NodeId, row: NodeRow, delta: &mut Delta) {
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
        self.end_life(node, Ending::Renewed, delta);
        self.forget_namesakes(node, &row.name, delta);
        delta.push_joined(node, &row, incarnation);
        self.nodes.insert(node, row);
    }

    /// A node that lost its data comes back with another id under its old name.
    fn forget_namesakes(&mut self, node: NodeId, name: &str, delta: &mut Delta) {
        let namesakes: Vec<NodeId> = self
            .nodes()
            .filter(|(id, row)| *id != node && &*row.name == name)
            .map(|(id, _)| id)
            .collect();
        for id in namesakes {
            self.remove(id, name, delta);
        }
    }

    /// Forgets a node for good. One that never joined is noted all the same, as `name`: it must not.
    fn remove(&mut self, node: NodeId, name: &str, delta: &mut Delta) {
        self.end_life(node, Ending::Removed, delta);
        let row = self.nodes.remove(&node);
        let name = row.map_or_else(|| name.into(), |row| row.name);
        self.removed.entry(node).or_insert(name);
    }

    fn end_if_current(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        ending: Ending,
        delta: &mut Delta,
    ) {
        if self.is_current(node, incarnation) {
            self.end_life(node, ending, delta);
        }
    }

    /// Ends the present life of a node, if it is in one, and removes what it holds.
    fn end_life(&mut self, node: NodeId, ending: Ending, delta: &mut Delta) {
        for name in self.held.remove(&node).unwrap_or_default() {
            while let Some(row) = self.rows_on(&name, node).last() {
                self.remove_row(&name, row.key(), delta);
            }
        }
        let Some(row) = self.nodes.get_mut(&node) else {
            return;
        };
        if let Some(incarnation) = row.incarnation.take() {
            delta.push_gone(node, incarnation, &row.name, ending);
        }
    }

    fn change(&mut self, changes: &Changes, delta: &mut Delta) {
        let Some(node) = self.nodes.get_mut(&changes.node) else {
            return;
        };
        if node.incarnation != Some(changes.incarnation) || changes.sequence <= node.sequence {
            return;
        }
        node.sequence = changes.sequence;
        for change in &changes.changes {
            let (new, placement) = match change {
                RowChange::Register(new) => (new, Placement::default()),
                RowChange::Place(new, placement) => (new, *placement),
                RowChange::Unregister { name, id } => {
                    self.remove_row(name, (changes.node, *id), delta);
                    continue;
                }
            };
            let row = Row {
                node: changes.node,
                id: new.id,
                hidden: new.hidden,
                internal: new.internal,
                hold_ms: new.hold_ms,
                exclusive: new.claim.is_exclusive(),
                placement,
                rank: Rank::default(),
            };
            if !self.update(&new.name, row, delta)
                && let Some(others) =
                    self.make_room(&new.name, &row, new.claim == Claim::TakeOver, delta)
            {
                let rank = Rank::after(&others, placement.policy);
                self.insert_row(&new.name, Row { rank, ..row }, delta);
            }
        }
    }

    /// Applies a repeated registration, which can only start a drain. False if `new` is not a repeat.
    fn update(&mut self, name: &Name, mut new: Row, delta: &mut Delta) -> bool {
        let Some(row) = self
            .rows
            .get_mut(name)
            .into_iter()
            .flatten()
            .find(|it| it.key() == new.key())
        else {
            return false;
        };
        new.rank = row.rank;
        if new.placement.is_draining && !row.placement.is_draining {
            row.placement.is_draining = true;
            let row = *row;
            delta
                .changes
                .push(Change::Updated(self.full_row(name, &row)));
            return true;
        }
        *row == new
    }

    /// Removes the rows that `new` replaces, and returns the ranks of the others. `None` if a row blocks it.
    pub(super) fn make_room(
        &mut self,
        name: &Name,
        new: &Row,
        takes_over: bool,
        delta: &mut Delta,
    ) -> Option<Vec<Rank>> {
        let rivals = self.rivals(name, new.node);
        if rivals.values().any(|it| it.blocks(new, takes_over)) {
            return None;
        }
        let mut ranks = Vec::new();
        for ((name, key), rival) in rivals {
            if rival.yields_to(new, takes_over) {
                self.remove_row(&name, key, delta);
            } else {
                ranks.push(rival.rank);
            }
        }
        Some(ranks)
    }

    /// Adds a row that nothing is in the way of.
    pub(super) fn insert_row(&mut self, name: &Name, row: Row, delta: &mut Delta) {
        // Most names have one holder.
        let rows = self.rows.entry(name.clone());
        let rows = rows.or_insert_with(|| Vec::with_capacity(1));
        let at = rows.partition_point(|present| present.key() < row.key());
        rows.insert(at, row);
        self.held.entry(row.node).or_default().insert(name.clone());
        for domain in name.domains(&*self.hosts(row.node)) {
            self.away.back(&domain);
        }
        delta.changes.push(Change::Added(self.full_row(name, &row)));
    }

    /// Removes a row, if the table has it.
    fn remove_row(&mut self, name: &Name, (node, id): (NodeId, RegistrationId), delta: &mut Delta) {
        let on_node = self.rows_on(name, node);
        let Some(row) = on_node.iter().find(|it| it.id == id).copied() else {
            return;
        };
        if on_node.len() == 1
            && let Some(held) = self.held.get_mut(&node)
        {
            held.remove(name);
            if held.is_empty() {
                self.held.remove(&node);
            }
        }
        let removed = self.full_row(name, &row);
        delta.changes.push(Change::Removed(removed));
        if let Some(rows) = self.rows.get_mut(name) {
            rows.retain(|row| row.key() != (node, id));
            if rows.is_empty() {
                self.rows.remove(name);
            }
        }
        for domain in name.domains(&*self.hosts(node)) {
            if self.instances(&domain).is_empty() {
                self.away.left(domain, row.hold_ms);
            }
        }
    }
}

// === what an entry has changed ===

impl Delta {
    pub(super) fn push_joined(&mut self, id: NodeId, row: &NodeRow, incarnation: Incarnation) {
        let info = NodeInfo {
            name: Arc::clone(&row.name),
            address: Arc::clone(&row.address),
            incarnation,
        };
        self.changes.push(Change::NodeJoined { id, info });
    }

    pub(super) fn push_gone(
        &mut self,
        id: NodeId,
        incarnation: Incarnation,
        name: &Arc<str>,
        ending: Ending,
    ) {
        self.changes.push(Change::NodeGone {
            id,
            incarnation,
            name: Arc::clone(name),
            ending,
        });
    }
}
