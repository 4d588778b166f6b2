//! Decides which instance a connection belongs to, and what remains of an instance when its
//! connection ends.

use super::absent::{AwaitedInstance, Expired};
use super::command::{HoldExpiry, Name};
use super::component_table::RegistryTable;
use super::delta::{Delta, TableChange};
use super::rows::ComponentRow;
use crate::{
    ConnectionKey, Hold, InstanceId, InstanceRecord, InstanceRequest, InstanceRole, Policy, Rank,
    Succession, TokenDigest,
};

/// The last row of the instance that a connection continues.
#[derive(Clone, Copy)]
struct Predecessor {
    row: ComponentRow,
    /// The instance is connected or awaited, so it still has its rank.
    has_rank: bool,
}

impl Predecessor {
    const fn ranked(row: &ComponentRow) -> Self {
        Self {
            row: *row,
            has_rank: true,
        }
    }
}

impl RegistryTable {
    /// The last connection of the instance of `name` that has `token`.
    pub(crate) fn find_token(&self, name: &Name, token: &TokenDigest) -> Option<ConnectionKey> {
        let has_token = |it: &InstanceRecord| it.token.as_ref() == Some(token);
        self.find_record(name, has_token)
    }

    /// Adds `new`, unless another instance or `request` prevents it.
    pub(super) fn register(
        &mut self,
        name: &Name,
        mut new: ComponentRow,
        takes_over: bool,
        request: Option<InstanceRequest>,
        delta: &mut Delta,
    ) {
        if self.update(name, new, request, delta) {
            return;
        }
        let predecessor = request.and_then(|it| self.predecessor(name, &new, &it));
        let is_other = |row: &ComponentRow| predecessor.is_none_or(|it| it.row.key() != row.key());
        let mut awaited = self.awaited_overlapping(name, new.node);
        awaited.retain(|(_, row)| is_other(row));

        let has_other_policy = |row: &ComponentRow| row.placement.policy != new.placement.policy;
        let is_displaced = |row: &ComponentRow| takes_over || has_other_policy(row);
        let excludes = |row: &ComponentRow| (row.exclusive || new.exclusive) && !is_displaced(row);
        let must_resume = request.is_some_and(|it| matches!(it.succession, Succession::Resumes(_)));
        if awaited.iter().any(|(_, it)| excludes(it)) || must_resume && predecessor.is_none() {
            return;
        }
        // Version 3 knows neither instance records nor predecessors.
        let (mut replaced, mut version_3) = (Vec::new(), Version3Rows::default());
        let is_ranked = request.is_some() && new.placement.policy != Policy::Local;
        for (name, rows) in self.overlapping_by_node(name, new.node) {
            for row in rows {
                if row.blocks(&new, takes_over) && is_other(row) {
                    return;
                } else if row.is_replaced_by(&new, takes_over) {
                    replaced.extend(is_other(row).then(|| (name.clone(), row.key())));
                } else if is_ranked {
                    version_3.add(row);
                }
            }
        }

        for (name, key) in replaced {
            self.disconnect(&name, key, None, delta);
        }
        for (name, row) in awaited.iter().filter(|(_, it)| is_displaced(it)) {
            self.stop_awaiting(name, row.key(), delta);
        }
        if let Some(Predecessor { row, .. }) = predecessor {
            self.remove_row(name, row.key(), delta);
            self.stop_awaiting(name, row.key(), delta);
            self.release_successors(name, row.key(), delta);
        }

        new.rank = match predecessor {
            Some(it) if it.has_rank && !has_other_policy(&it.row) => it.row.rank,
            _ => self.next_rank(name, &new, request.as_ref(), predecessor),
        };
        let is_hashed = matches!(new.placement.policy, Policy::Sender | Policy::Recipient);
        self.absent.retain_expired(name, |it| {
            let has_lost_slot = is_hashed && it.row.rank.slot == new.rank.slot;
            is_other(&it.row) && !is_displaced(&it.row) && !has_lost_slot
        });
        new.record = request.map(|request| {
            let former = predecessor.and_then(|it| Some((it.row.key(), it.row.record?)));
            InstanceRecord {
                resumptions: former.map_or(0, |(key, record)| {
                    record
                        .resumptions
                        .saturating_add(u32::from(key != new.key()))
                }),
                heir_to: match request.succession {
                    Succession::HeirTo(key) if former.is_none() => {
                        let silent = self.rows_until(name, key).iter();
                        let unclaimed = silent
                            .filter(|it| self.pending_successors(name, it.key()).next().is_none());
                        oldest_open(unclaimed, &new, &request).map(|it| it.key())
                    }
                    _ => None,
                },
                has_inherited_rank: version_3.route_differently(&new),
                ..InstanceRecord::new(
                    former.map_or_else(|| self.free_id(name, new.key()), |(_, it)| it.instance),
                    request.source,
                    request.token,
                )
            }
        });
        self.insert_row(name, new, delta);
    }

    /// Applies a repeated registration. False if `new` is not a repeat.
    fn update(
        &mut self,
        name: &Name,
        new: ComponentRow,
        request: Option<InstanceRequest>,
        delta: &mut Delta,
    ) -> bool {
        let Some(&before) = self.row(name, new.key()) else {
            return false;
        };
        let mut row = before;
        row.placement.is_draining |= new.placement.is_draining;
        if let Some(request) = request {
            let first = InstanceRecord::new(InstanceId(new.key()), request.source, request.token);
            let record = row.record.get_or_insert(first);
            record
                .heir_to
                .take_if(|_| !matches!(request.succession, Succession::HeirTo(_)));
        }
        if row != before {
            self.set_row(name, row, delta);
            return true;
        }
        let (rank, record) = (row.rank, row.record);
        row == ComponentRow {
            rank,
            record,
            ..new
        }
    }

    fn predecessor(
        &self,
        name: &Name,
        new: &ComponentRow,
        request: &InstanceRequest,
    ) -> Option<Predecessor> {
        let find = |key| match self.row(name, key) {
            Some(row) => Some(Predecessor::ranked(row)),
            None => self.absent_instances(name).find(|it| it.row.key() == key),
        };
        // A node that was declared dead registers its connections again.
        let own = find(new.key());
        if let Succession::Resumes(key) = request.succession {
            return own.or_else(|| find(key)).filter(|it| {
                it.row
                    .record
                    .is_some_and(|record| record.token == request.token)
                    && !it.row.placement.is_draining
                    && !self.has_lost_role(name, &it.row)
            });
        }
        let dead = match request.succession {
            Succession::Replaces(key) => self.rows_until(name, key),
            _ => &[],
        };
        let awaited = self.absent.awaited(name).iter().map(|it| &it.row);
        let oldest = oldest_open(awaited.chain(dead), new, request);
        own.or_else(|| oldest.as_ref().map(Predecessor::ranked))
    }

    /// The id of a new instance with the connection `key`.
    ///
    /// A node that was declared dead can register a connection again whose instance another one has
    /// continued. That one keeps the id, and its own key becomes the id of the new instance.
    fn free_id(&self, name: &Name, key: ConnectionKey) -> InstanceId {
        let holder = |key: &ConnectionKey| {
            let holder = self.find_record(name, |it| it.instance.0 == *key);
            holder.filter(|it| it != key)
        };
        let keys = std::iter::successors(Some(key), holder);
        // The bound only matters if `key` is still known.
        let known = self.holders(name).len() + self.absent_instances(name).count();
        let last = keys.take(known + 1).last();
        InstanceId(last.unwrap_or(key))
    }

    /// Whether `row` expired as the active instance under `standby`, and another has taken its
    /// place.
    fn has_lost_role(&self, name: &Name, row: &ComponentRow) -> bool {
        let mut expired = self.absent.expired(name).iter();
        expired.any(|it| it.row.key() == row.key() && it.was_active)
            && !(self.overlapping_by_node(name, row.node).is_empty()
                && self.awaited_overlapping(name, row.node).is_empty())
    }

    /// The rank of a new instance. It prefers the slot that it had, then that of the latest
    /// instance to leave from its address, then that of the latest to leave at all.
    fn next_rank(
        &self,
        name: &Name,
        new: &ComponentRow,
        request: Option<&InstanceRequest>,
        predecessor: Option<Predecessor>,
    ) -> Rank {
        let awaited = self.awaited_overlapping(name, new.node);
        let mut ranks = Vec::from_iter(awaited.iter().map(|(_, row)| row.rank));
        for (_, rows) in self.overlapping_by_node(name, new.node) {
            ranks.extend(rows.iter().map(|row| row.rank));
        }
        let rank = Rank::after(&ranks, new.placement.policy);
        let expired = self.absent.expired(name);
        let Some(request) = request.filter(|_| !expired.is_empty()) else {
            return rank;
        };
        ranks.sort_unstable_by_key(|it| it.slot);
        let free = expired.iter().map(|it| it.row).filter(|row| {
            row.placement.policy == new.placement.policy
                && (ranks.binary_search_by_key(&row.rank.slot, |it| it.slot)).is_err()
        });
        let preferred = free.max_by_key(|row| {
            (
                predecessor.is_some_and(|it| it.row.key() == row.key()),
                row.record.is_some_and(|it| it.token.is_none()),
                row.record.is_some_and(|it| it.source == request.source),
            )
        });
        Rank {
            slot: preferred.map_or(rank.slot, |it| it.rank.slot),
            ..rank
        }
    }

    /// Removes a row. Its pending successor, if any, takes its place. Otherwise the instance is
    /// awaited, if it has a `hold` and can return.
    pub(super) fn disconnect(
        &mut self,
        name: &Name,
        key: ConnectionKey,
        hold: Option<Hold>,
        delta: &mut Delta,
    ) {
        let Some(mut row) = self.row(name, key).copied() else {
            return;
        };
        let incarnation = self.registration(name, &row).incarnation;
        self.remove_row(name, key, delta);
        let Some(mut record) = row.record else { return };
        let successor = self
            .pending_successors(name, key)
            .min_by_key(|it| it.rank.order);
        if let Some(successor) = successor.filter(|_| !row.placement.is_draining) {
            self.remove_row(name, successor.key(), delta);
            let record = successor.record.map(|own| InstanceRecord {
                instance: record.instance,
                resumptions: record.resumptions.saturating_add(1),
                heir_to: None,
                has_inherited_rank: true,
                ..own
            });
            let rank = row.rank;
            self.insert_row(
                name,
                ComponentRow {
                    rank,
                    record,
                    ..successor
                },
                delta,
            );
            return self.release_successors(name, key, delta);
        }
        self.release_successors(name, key, delta);
        if record.heir_to.is_some() {
            // It never had a role or a share.
            return;
        }
        let hold = hold.filter(|_| !row.placement.is_draining);
        record.token = record
            .token
            .filter(|_| hold.is_some_and(|it| it.keeps_token));
        row.record = Some(record);
        match hold.filter(|_| record.token.is_some() || row.placement.policy != Policy::Local) {
            Some(hold) => {
                row.hold_ms = hold.hold_ms;
                if let Some(TableChange::Removed(removed)) = last_removal(delta) {
                    removed.role = InstanceRole::Awaited;
                }
                let awaited = AwaitedInstance { row, incarnation };
                self.absent.add_awaited(name.clone(), awaited);
            }
            None => self.record_expired(name, row, false),
        }
    }

    /// Expires an awaited instance. A final expiry also revokes its token.
    pub(super) fn end_hold(&mut self, expiry: &HoldExpiry, delta: &mut Delta) {
        let HoldExpiry { name, key, .. } = expiry;
        if let Some(mut row) = self.stop_awaiting(name, *key, delta) {
            if let Some(record) = row.record.as_mut().filter(|_| expiry.is_final) {
                record.token = None;
            }
            let was_active = row.placement.policy == Policy::Standby
                && self.role(name, &row) == InstanceRole::Active;
            self.record_expired(name, row, was_active);
        } else if expiry.is_final {
            self.absent.retain_expired(name, |it| it.row.key() != *key);
        }
    }

    /// Drops all instance records, because a member that cannot read them has joined.
    pub(super) fn remove_records(&mut self, delta: &mut Delta) {
        let absent = std::mem::take(&mut self.absent);
        for (name, awaited) in absent.all_awaited() {
            delta
                .changes
                .push(TableChange::Awaited(self.awaited_row(name, awaited)));
        }
        let rows = self.names().flat_map(|(name, rows)| {
            let with_record = rows.iter().filter(|it| it.record.is_some());
            with_record.map(|row| (name.clone(), *row))
        });
        for (name, row) in rows.collect::<Vec<_>>() {
            self.set_row(
                &name,
                ComponentRow {
                    record: None,
                    ..row
                },
                delta,
            );
        }
    }

    fn record_expired(&mut self, name: &Name, row: ComponentRow, was_active: bool) {
        let expired = Expired {
            row,
            hour: self.away.hour(),
            was_active,
        };
        self.absent.add_expired(name.clone(), expired);
    }

    fn stop_awaiting(
        &mut self,
        name: &Name,
        key: ConnectionKey,
        delta: &mut Delta,
    ) -> Option<ComponentRow> {
        let awaited = self.absent.take_awaited(name, key)?;
        let change = TableChange::Awaited(self.awaited_row(name, &awaited));
        delta.changes.push(change);
        Some(awaited.row)
    }

    fn pending_successors(
        &self,
        name: &Name,
        key: ConnectionKey,
    ) -> impl Iterator<Item = ComponentRow> {
        let rows = self.holders(name).iter();
        rows.filter(move |row| row.record.is_some_and(|it| it.heir_to == Some(key)))
            .copied()
    }

    /// Turns the remaining pending successors of `key` into independent instances.
    fn release_successors(&mut self, name: &Name, key: ConnectionKey, delta: &mut Delta) {
        for mut row in self.pending_successors(name, key).collect::<Vec<_>>() {
            row.record.iter_mut().for_each(|it| it.heir_to = None);
            self.set_row(name, row, delta);
        }
    }

    /// The awaited and expired instances of `name`.
    fn absent_instances(&self, name: &Name) -> impl Iterator<Item = Predecessor> {
        let awaited = self.absent.awaited(name).iter();
        let expired = self.absent.expired(name).iter().map(|it| Predecessor {
            row: it.row,
            has_rank: false,
        });
        awaited
            .map(|it| Predecessor::ranked(&it.row))
            .chain(expired)
    }

    /// The last connection of the first connected, awaited or expired instance that passes `test`.
    fn find_record(
        &self,
        name: &Name,
        test: impl Fn(&InstanceRecord) -> bool,
    ) -> Option<ConnectionKey> {
        let awaited = self.absent.awaited(name).iter().map(|it| &it.row);
        let expired = self.absent.expired(name).iter().map(|it| &it.row);
        let mut rows = self.holders(name).iter().chain(awaited).chain(expired);
        let found = rows.find(|row| matches!(&row.record, Some(record) if test(record)));
        found.map(ComponentRow::key)
    }

    /// The rows of the node of `key`, up to `key`.
    fn rows_until(&self, name: &Name, (node, id): ConnectionKey) -> &[ComponentRow] {
        let rows = self.rows_on(name, node);
        &rows[..rows.partition_point(|it| it.id <= id)]
    }

    fn set_row(&mut self, name: &Name, row: ComponentRow, delta: &mut Delta) {
        let rows = self.rows.get_mut(name).into_iter().flatten();
        rows.filter(|it| it.key() == row.key())
            .for_each(|it| *it = row);
        let change = TableChange::Updated(self.full_row(name, &row));
        delta.changes.push(change);
    }
}

/// The oldest of `rows` that `new` may continue without a token.
fn oldest_open<'a>(
    rows: impl Iterator<Item = &'a ComponentRow>,
    new: &ComponentRow,
    request: &InstanceRequest,
) -> Option<ComponentRow> {
    let open = rows.filter(|row| {
        row.placement.policy == new.placement.policy
            && !row.placement.is_draining
            && row.record.is_some_and(|it| it.is_open_to(request.source))
    });
    open.min_by_key(|row| row.rank.order).copied()
}

fn last_removal(delta: &mut Delta) -> Option<&mut TableChange> {
    let mut changes = delta.changes.iter_mut();
    changes.rfind(|it| matches!(it, TableChange::Removed(_)))
}

/// The overlapping rows that a node of cluster version 3 keeps beside a new one.
#[derive(Default)]
struct Version3Rows {
    ranks: Vec<Rank>,
    has_inherited_rank: bool,
}

impl Version3Rows {
    fn add(&mut self, row: &ComponentRow) {
        self.ranks.push(row.rank);
        self.has_inherited_rank |= matches!(&row.record, Some(it) if it.has_inherited_rank);
    }

    /// Whether that node would route differently after registering `new`.
    fn route_differently(&self, new: &ComponentRow) -> bool {
        match new.placement.policy {
            Policy::Local => false,
            Policy::Standby => self.ranks.iter().any(|it| it.order >= new.rank.order),
            policy @ (Policy::Sender | Policy::Recipient) => {
                self.has_inherited_rank || Rank::after(&self.ranks, policy).slot != new.rank.slot
            }
        }
    }
}
