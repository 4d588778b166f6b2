//! The component table: its queries, its row operations, and its conversion to and from snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::iter;
use std::sync::Arc;

use super::absent::{AbsentInstances, AwaitedInstance};
use super::away::AwayDomains;
use super::command::Name;
use super::delta::{Delta, FullRow, IncarnationEnd, NodeInfo, TableChange};
use super::precedence::Precedence;
use super::rows::{ComponentRow, NodeRecord, ServedHosts};
use crate::{
    ConnectionKey, DomainKey, Incarnation, InstanceRole, NodeId, Policy, RegisteredInstance,
    Registration, RegistrationId,
};

const fn precedence(row: &ComponentRow) -> Precedence {
    Precedence::of(row.placement, row.rank)
}

/// The replicated state machine: each node's incarnation, and the names that it holds.
///
/// Deterministic: the same commands at the same log indexes yield the same table and the same
/// deltas on every node.
///
/// Invariants, where names that share a domain count as one (see [`Name`]):
///
/// - A row's node is joined, and the row belongs to its current incarnation.
/// - A node holds a name once, apart from rows with `shares_node`.
/// - All rows of a name have the same policy.
/// - An exclusive row is the only row of its name.
/// - Node names are unique, and no node is also in `removed`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RegistryTable {
    pub(super) nodes: BTreeMap<NodeId, NodeRecord>,
    /// Each vector is non-empty and sorted by [`ComponentRow::key`].
    pub(super) rows: BTreeMap<Name, Vec<ComponentRow>>,
    /// The names that each node holds. Derived from `rows`.
    pub(crate) held: BTreeMap<NodeId, BTreeSet<Name>>,
    /// Permanently banned node ids, with the names that their nodes had.
    pub(super) removed: BTreeMap<NodeId, Arc<str>>,
    /// Domains that lost their last holder recently (contract P1).
    pub(crate) away: AwayDomains,
    pub(crate) absent: AbsentInstances,
}

// === reading ===

impl RegistryTable {
    pub(crate) fn node(&self, id: NodeId) -> Option<&NodeRecord> {
        self.nodes.get(&id)
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = (NodeId, &NodeRecord)> {
        self.nodes.iter().map(|(id, row)| (*id, row))
    }

    /// Whether `id` is permanently banned, because its node was removed or lost its data.
    pub(crate) fn is_removed(&self, id: NodeId) -> bool {
        self.removed.contains_key(&id)
    }

    /// The banned node ids, with the names that their nodes had.
    pub(crate) fn removed(&self) -> impl Iterator<Item = (NodeId, &Arc<str>)> {
        self.removed.iter().map(|(id, name)| (*id, name))
    }

    /// The rows of `name`, sorted by node.
    pub(crate) fn holders(&self, name: &Name) -> &[ComponentRow] {
        self.rows.get(name).map_or(&[], Vec::as_slice)
    }

    /// The rows of `name` on `node`, oldest first.
    pub(crate) fn rows_on(&self, name: &Name, node: NodeId) -> &[ComponentRow] {
        let rows = self.holders(name);
        &rows[rows.partition_point(|row| row.node < node)
            ..rows.partition_point(|row| row.node <= node)]
    }

    /// The served hosts of `node`.
    pub(crate) fn hosts(&self, node: NodeId) -> ServedHosts {
        self.node(node)
            .map_or_else(ServedHosts::default, |row| Arc::clone(&row.hosts))
    }

    /// The prefixes that resolve to `domain` on at least one node, each with its host.
    fn prefixes_of<'a>(&self, domain: &'a DomainKey) -> impl Iterator<Item = (Name, &'a str)> {
        let is_served = |host: &str| self.nodes.values().any(|node| node.hosts.contains(host));
        Name::prefixes_under(domain, is_served)
    }

    /// The names that resolve to `domain` on at least one node.
    pub(crate) fn names_of(&self, domain: &DomainKey) -> Vec<Name> {
        let itself = Name::of_domain(domain.clone());
        iter::once(itself)
            .chain(self.prefixes_of(domain).map(|(prefix, _)| prefix))
            .collect()
    }

    /// The connected instances that are reached at `domain`, by name or by prefix.
    pub(crate) fn instances(&self, domain: &DomainKey) -> Vec<(Name, &ComponentRow)> {
        let name = Name::of_domain(domain.clone());
        let mut instances: Vec<_> = self
            .holders(&name)
            .iter()
            .map(|row| (name.clone(), row))
            .collect();
        for (prefix, host) in self.prefixes_of(domain) {
            let serves = |row: &&ComponentRow| {
                let node = self.node(row.node);
                node.is_some_and(|node| node.hosts.contains(host))
            };
            let rows = self.holders(&prefix).iter().filter(serves);
            instances.extend(rows.map(|row| (prefix.clone(), row)));
        }
        instances
    }

    /// The awaited instances that were reached at `domain`.
    pub(crate) fn awaited_at(&self, domain: &DomainKey) -> Vec<(Name, &AwaitedInstance)> {
        if !self.absent.has_awaited() {
            return Vec::new();
        }
        let mut found = Vec::new();
        for name in Name::all_with(domain) {
            let is_reached =
                |it: &&AwaitedInstance| name.domains(&*self.hosts(it.row.node)).contains(domain);
            let awaited = self.absent.awaited(&name).iter().filter(is_reached);
            found.extend(awaited.map(|it| (name.clone(), it)));
        }
        found
    }

    /// Like [`Self::overlapping`], for awaited instances. The result may contain duplicates.
    pub(super) fn awaited_overlapping(
        &self,
        name: &Name,
        node: NodeId,
    ) -> Vec<(Name, ComponentRow)> {
        if !self.absent.has_awaited() {
            return Vec::new();
        }
        let same = self.absent.awaited(name).iter();
        let domains = name.domains(&*self.hosts(node));
        let others = domains.iter().flat_map(|domain| self.awaited_at(domain));
        same.map(|it| (name.clone(), it))
            .chain(others)
            .map(|(name, it)| (name, it.row))
            .collect()
    }

    /// The connected and awaited instances at `domain` that have an instance record.
    pub(crate) fn registered_instances(&self, domain: &DomainKey) -> Vec<RegisteredInstance> {
        let connected = self
            .instances(domain)
            .into_iter()
            .filter_map(|(name, row)| {
                let record = row.record?;
                Some(RegisteredInstance::new(
                    self.registration(&name, row),
                    record,
                    false,
                ))
            });
        let awaited = self
            .awaited_at(domain)
            .into_iter()
            .filter_map(|(name, it)| {
                let registration = self.awaited_row(&name, it).registration;
                Some(RegisteredInstance::new(registration, it.row.record?, true))
            });
        connected.chain(awaited).collect()
    }

    /// The id by which operators refer to the instance of `row`: the node and number of its first
    /// connection.
    pub(crate) fn instance_name(&self, row: &ComponentRow) -> String {
        let (node, id) = row
            .record
            .map_or_else(|| row.key(), |record| record.instance.0);
        let name = self.node(node).map(|it| &it.name);
        let name = name.or_else(|| self.removed.get(&node));
        // `format!` would grow the string twice.
        let name = name.map_or("", |it| it);
        let mut text = String::with_capacity(name.len() + "/18446744073709551615".len());
        let _infallible = write!(text, "{name}/{id}");
        text
    }

    /// The result of a lookup: the rows reached at `domain`, and those that have it as their
    /// prefix.
    pub(crate) fn find(&self, domain: &DomainKey) -> BTreeMap<Name, Vec<ComponentRow>> {
        let prefix = Name::of_prefix(domain.clone());
        let holders = self.holders(&prefix).iter();
        let holders = holders.map(|row| (prefix.clone(), row));
        let mut found = BTreeMap::<Name, Vec<ComponentRow>>::new();
        for (name, row) in holders.chain(self.instances(domain)) {
            found.entry(name).or_default().push(*row);
        }
        found
    }

    /// The rows of `name`, and the rows that share a domain with `name` if `node` holds it. They
    /// are in order of name and key, in one slice for each name and node.
    pub(super) fn overlapping_by_node(
        &self,
        name: &Name,
        node: NodeId,
    ) -> Vec<(&Name, &[ComponentRow])> {
        let mut found = Vec::from_iter(self.holders_by_node(name));
        for domain in name.domains(&*self.hosts(node)) {
            for (prefix, host) in self.prefixes_of(&domain) {
                let serves = |(_, rows): &(_, &[ComponentRow])| {
                    let node = self.node(rows[0].node);
                    node.is_some_and(|node| node.hosts.contains(host))
                };
                found.extend(self.holders_by_node(&prefix).filter(serves));
            }
            if name.is_subdomain {
                found.extend(self.holders_by_node(&Name::of_domain(domain)));
            }
        }
        found.sort_by_key(|(name, rows)| (*name, rows[0].node));
        found.dedup_by_key(|(name, rows)| (*name, rows[0].node));
        found
    }

    /// [`Self::overlapping_by_node`], row by row.
    pub(super) fn overlapping<'a>(
        &'a self,
        name: &Name,
        node: NodeId,
    ) -> impl Iterator<Item = (&'a Name, &'a ComponentRow)> + use<'a> {
        let by_node = self.overlapping_by_node(name, node).into_iter();
        by_node.flat_map(|(name, rows)| rows.iter().map(move |row| (name, row)))
    }

    /// The rows of `name`, in one non-empty slice for each node.
    fn holders_by_node<'a>(
        &'a self,
        name: &Name,
    ) -> impl Iterator<Item = (&'a Name, &'a [ComponentRow])> + use<'a> {
        let found = self.rows.get_key_value(name);
        let mut rest = found.map(|(name, rows)| (name, rows.as_slice()));
        iter::from_fn(move || {
            let (name, rows) = rest.as_mut()?;
            let node = rows.first()?.node;
            let end = rows.partition_point(|row| row.node <= node);
            Some((*name, rows.split_off(..end)?))
        })
    }

    /// The row of `name` that has `key`.
    pub(crate) fn row(&self, name: &Name, key: ConnectionKey) -> Option<&ComponentRow> {
        let rows = self.holders(name);
        rows.get(rows.binary_search_by_key(&key, ComponentRow::key).ok()?)
    }

    /// The newest registration on `node` that overlaps `name` and replaces older ones.
    pub(crate) fn newest(&self, name: &Name, node: NodeId) -> Option<RegistrationId> {
        let overlapping = self.overlapping_by_node(name, node).into_iter();
        let own = overlapping.filter(|(_, rows)| rows[0].node == node);
        // Such a row has replaced the older rows of its name, so it is the first.
        let first = own.map(|(_, rows)| &rows[0]);
        let replacing = first.filter(|row| !row.placement.shares_node);
        replacing.map(|row| row.id).max()
    }

    /// The names of components in order, with their rows.
    pub(crate) fn components(&self) -> impl Iterator<Item = (&Name, &[ComponentRow])> {
        self.names().filter(|(name, _)| name.domain.is_domain())
    }

    /// Like [`Self::components`], starting at `start`.
    pub(crate) fn components_from(
        &self,
        start: &Name,
    ) -> impl Iterator<Item = (&Name, &[ComponentRow])> {
        let rows = self.rows.range(start..);
        let components = rows.filter(|(name, _)| name.domain.is_domain());
        components.map(|(name, rows)| (name, rows.as_slice()))
    }

    /// All names in order, with their rows. Includes internal keys, such as those of uplinks.
    pub(crate) fn names(&self) -> impl Iterator<Item = (&Name, &[ComponentRow])> {
        self.rows.iter().map(|(name, rows)| (name, rows.as_slice()))
    }

    /// Converts a row to its public form.
    pub(crate) fn registration(&self, name: &Name, row: &ComponentRow) -> Registration {
        // A row never outlives its node's incarnation (see the invariants).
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

    /// Derives the role of `row` from the ranks. An older awaited instance keeps a standby waiting.
    pub(crate) fn role(&self, name: &Name, row: &ComponentRow) -> InstanceRole {
        let is_ahead = |other: &ComponentRow| precedence(other) < precedence(row);
        let has_older = || {
            let awaited = self.awaited_overlapping(name, row.node);
            let mut connected = self.overlapping(name, row.node);
            connected.any(|(_, other)| is_ahead(other))
                || awaited.iter().any(|(_, other)| is_ahead(other))
        };
        if row.placement.is_draining {
            InstanceRole::Draining
        } else if row.record.is_some_and(|it| it.heir_to.is_some())
            || row.placement.policy == Policy::Standby && has_older()
        {
            InstanceRole::Standby
        } else {
            InstanceRole::Active
        }
    }

    /// The oldest [overlapping](Self::overlapping) row that is not draining.
    fn oldest(&self, name: &Name, node: NodeId) -> Option<(Name, ComponentRow)> {
        self.overlapping(name, node)
            .filter(|(_, row)| !row.placement.is_draining)
            .min_by_key(|(_, row)| precedence(row))
            .map(|(name, row)| (name.clone(), *row))
    }

    /// [`Self::oldest`] for each name that overlaps `name` under `hosts`. A prefix can have kept
    /// the standbys of several domains waiting.
    fn oldest_at(&self, name: &Name, hosts: &ServedHosts) -> Vec<(Name, ComponentRow)> {
        let mut rows = Vec::from_iter(self.holders(name).iter().map(|row| (name.clone(), row)));
        for domain in name.domains(&**hosts) {
            rows.extend(self.instances(&domain));
        }
        // Only the overlaps of a prefix depend on the node.
        let rivals = rows.into_iter().map(|(name, row)| {
            let node = name.is_subdomain.then_some(row.node);
            ((name, node), row.node)
        });
        let rivals = BTreeMap::from_iter(rivals).into_iter();
        Vec::from_iter(rivals.filter_map(|((name, _), node)| self.oldest(&name, node)))
    }

    /// Repeats the rows that the changes from index `start` on affect: a promoted standby, and a
    /// remaining instance on the same node. Watchers that keep one row per name and node need the
    /// latter.
    pub(super) fn repeat_affected(&self, delta: &mut Delta, start: usize) {
        let (mut affected, mut vacated) = (BTreeMap::new(), BTreeMap::new());
        for change in &delta.changes[start..] {
            let (TableChange::Removed(row) | TableChange::Updated(row) | TableChange::Awaited(row)) =
                change
            else {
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
            affected.extend(sibling.map(|it| ((name.clone(), it.key()), *it)));
            if placement.policy == Policy::Standby {
                vacated.insert((name, *node), &row.hosts);
            }
        }
        for ((name, _), hosts) in vacated {
            let active = self.oldest_at(name, hosts).into_iter();
            affected.extend(active.map(|(name, row)| ((name, row.key()), row)));
        }
        let rows = affected
            .iter()
            .map(|((name, _), row)| self.full_row(name, row));
        delta.changes.extend(rows.map(TableChange::Updated));
    }

    pub(crate) fn full_row(&self, name: &Name, row: &ComponentRow) -> FullRow {
        let node_name = self.node(row.node).map(|node| Arc::clone(&node.name));
        FullRow {
            registration: self.registration(name, row),
            role: self.role(name, row),
            node_name: node_name.unwrap_or_default(),
            record: row.record,
            instance: self.instance_name(row),
            hosts: self.hosts(row.node),
        }
    }

    pub(crate) fn awaited_row(&self, name: &Name, awaited: &AwaitedInstance) -> FullRow {
        let mut row = self.full_row(name, &awaited.row);
        row.registration.incarnation = awaited.incarnation;
        row.role = InstanceRole::Awaited;
        row
    }
}

// === rows ===

impl RegistryTable {
    /// Adds a row. The caller has checked that no other row blocks it.
    pub(super) fn insert_row(&mut self, name: &Name, row: ComponentRow, delta: &mut Delta) {
        // Most names have one holder.
        let rows = self.rows.entry(name.clone());
        let rows = rows.or_insert_with(|| Vec::with_capacity(1));
        let at = rows.partition_point(|present| present.key() < row.key());
        rows.insert(at, row);
        self.held.entry(row.node).or_default().insert(name.clone());
        for domain in name.domains(&*self.hosts(row.node)) {
            self.away.remove(&domain);
        }
        delta
            .changes
            .push(TableChange::Added(self.full_row(name, &row)));
    }

    /// Removes a row, if the table has it.
    pub(super) fn remove_row(
        &mut self,
        name: &Name,
        (node, id): (NodeId, RegistrationId),
        delta: &mut Delta,
    ) {
        let Some(&row) = self.row(name, (node, id)) else {
            return;
        };
        if self.rows_on(name, node).len() == 1
            && let Some(held) = self.held.get_mut(&node)
        {
            held.remove(name);
            if held.is_empty() {
                self.held.remove(&node);
            }
        }
        let removed = self.full_row(name, &row);
        delta.changes.push(TableChange::Removed(removed));
        if let Some(rows) = self.rows.get_mut(name) {
            rows.retain(|row| row.key() != (node, id));
            if rows.is_empty() {
                self.rows.remove(name);
            }
        }
        for domain in name.domains(&*self.hosts(node)) {
            let is_held = !self.holders(&Name::of_domain(domain.clone())).is_empty();
            if !is_held && self.instances(&domain).is_empty() {
                self.away.insert(domain, row.hold_ms);
            }
        }
    }
}

// === deltas ===

impl Delta {
    pub(super) fn push_joined(&mut self, id: NodeId, row: &NodeRecord, incarnation: Incarnation) {
        let info = NodeInfo {
            name: Arc::clone(&row.name),
            address: Arc::clone(&row.address),
            incarnation,
        };
        self.changes.push(TableChange::NodeJoined { id, info });
    }

    pub(super) fn push_gone(
        &mut self,
        id: NodeId,
        incarnation: Incarnation,
        name: &Arc<str>,
        ending: IncarnationEnd,
    ) {
        self.changes.push(TableChange::NodeGone {
            id,
            incarnation,
            name: Arc::clone(name),
            ending,
        });
    }
}

// === snapshots ===

impl RegistryTable {
    /// Rebuilds a table from the output of [`Self::nodes`] and [`Self::names`]. Skips rows that
    /// break an invariant, which a valid table cannot have produced.
    pub(crate) fn restore(
        nodes: impl IntoIterator<Item = (NodeId, NodeRecord)>,
        rows: impl IntoIterator<Item = (Name, ComponentRow)>,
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
            let overlapping = || table.overlapping(&name, row.node);
            if joined && !overlapping().any(|(_, it)| it.blocks(&row, false)) {
                let replaced = overlapping().filter(|(_, it)| it.is_replaced_by(&row, false));
                let replaced = replaced.map(|(name, it)| (name.clone(), it.key()));
                for (name, key) in Vec::from_iter(replaced) {
                    table.remove_row(&name, key, &mut ignored);
                }
                table.insert_row(&name, row, &mut ignored);
            }
        }
        table
    }

    /// Restores the output of [`Self::removed`].
    pub(crate) fn restore_removed(
        &mut self,
        removed: impl IntoIterator<Item = (NodeId, Arc<str>)>,
    ) {
        self.removed.extend(removed);
    }

    /// The delta that turns `self` into `newer`, the table at log index `revision`.
    pub(crate) fn difference(&self, newer: &Self, revision: u64) -> Delta {
        let mut delta = Delta::new(revision);
        for (name, rows) in self.names() {
            for row in rows.iter().filter(|row| !newer.holds(self, name, row)) {
                let removed = self.full_row(name, row);
                delta.changes.push(TableChange::Removed(removed));
            }
        }
        for (id, row) in self.nodes() {
            let Some(incarnation) = row.incarnation else {
                continue;
            };
            if !newer.is_current(id, incarnation) {
                let ending = match newer.is_removed(id) {
                    true => IncarnationEnd::Removed,
                    false => IncarnationEnd::Unknown,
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
                delta
                    .changes
                    .push(TableChange::Added(newer.full_row(name, row)));
            }
        }
        for (table, other) in [(self, newer), (newer, self)] {
            let awaited = table.absent.all_awaited();
            let changed = awaited.filter(|(name, it)| !other.absent.awaited(name).contains(it));
            let rows = changed.map(|(name, it)| table.awaited_row(name, it));
            delta.changes.extend(rows.map(TableChange::Awaited));
        }
        newer.repeat_affected(&mut delta, 0);
        delta
    }

    /// Whether `self` also has `row` of `other`, in the same incarnation of its node.
    fn holds(&self, other: &Self, name: &Name, row: &ComponentRow) -> bool {
        let incarnation_in = |table: &Self| table.node(row.node).and_then(|node| node.incarnation);
        // Older releases do not store ranks in their snapshots.
        let is_same = |it: &ComponentRow| {
            ComponentRow {
                rank: row.rank,
                ..*it
            } == *row
        };
        self.row(name, row.key()).is_some_and(is_same)
            && incarnation_in(self) == incarnation_in(other)
    }
}
