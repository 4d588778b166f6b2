//! The table as one node reads it when it decides about its own instances.

use std::time::Duration;

use tokio::time::Instant;

use super::component_table::RegistryTable;
use super::rows::ComponentRow;
use crate::record::RecordKey;
use crate::timers::{hold_after_lease, isolation_margin};
use crate::{
    ConnectionKey, InstanceRecord, InstanceRole, Name, NodeId, Policy, Registration,
    RegistrationId, Timings, TokenDigest,
};

/// A node's copy of the table, and its standing in the cluster.
#[derive(Debug, Clone, Copy)]
pub struct NodeView<'a> {
    /// At least as new as `lease_end`.
    pub table: &'a RegistryTable,
    /// The node that reads.
    pub node: NodeId,
    /// When its lease expires or expired. `None` between two incarnations.
    pub lease_end: Option<Instant>,
    /// When it last heard from a leader. Renewals can succeed while the log does not reach it.
    pub leader_contact: Option<Instant>,
    /// The cluster's timings.
    pub timings: Timings,
    /// Whether it can reach a majority.
    pub has_quorum: bool,
}

/// The present or last row of an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InstanceRow {
    /// Unless it is connected, `hold_ms` is that of its [`Hold`](crate::Hold).
    pub registration: Registration,
    /// Present if the instance can outlive its connection.
    pub record: Option<InstanceRecord>,
    /// Whether it has a connection.
    pub presence: Presence,
}

/// Whether an instance has a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// It has one.
    Connected,
    /// It has none, and keeps its role.
    Awaited,
    /// Its hold has ended, but its token is valid.
    Expired,
}

impl InstanceRow {
    /// Its current or last connection.
    #[must_use]
    pub const fn key(&self) -> ConnectionKey {
        (self.registration.node, self.registration.id)
    }
}

impl NodeView<'_> {
    /// Until when the table keeps this node's rows that have `hold`, connected or awaited, if the
    /// node is cut off from now on.
    #[must_use]
    pub fn keeps_rows_until(&self, hold: Duration) -> Option<Instant> {
        let lease = self.timings.lease;
        let lease_end = self.lease_end?.min(self.leader_contact? + lease);
        Some(lease_end + hold_after_lease(hold, &self.timings))
    }

    /// Whether its lease is about to expire, because its renewals do not reach the leader.
    pub(crate) fn is_lease_ending(&self, now: Instant) -> bool {
        let margin = isolation_margin(self.timings.lease);
        self.lease_end.is_none_or(|end| end < now + margin)
    }

    /// The connected and the awaited instances that have a domain of `name`.
    #[must_use]
    pub fn rows(&self, name: &Name) -> Vec<InstanceRow> {
        self.iter_rows(name).collect()
    }

    /// [`Self::rows`] for a search that can end early.
    pub fn iter_rows(&self, name: &Name) -> impl Iterator<Item = InstanceRow> {
        let connected = self.table.overlapping(name, self.node);
        let awaited = self.table.awaited_overlapping(name, self.node).into_iter();
        connected
            .map(|(name, row)| self.convert(name, row, Presence::Connected))
            .chain(awaited.map(|(name, row)| self.convert(&name, &row, Presence::Awaited)))
    }

    /// For each other node and each name that has a domain of `name`: the newest connected instance
    /// whose record passes `test`.
    pub fn newest_elsewhere(
        &self,
        name: &Name,
        test: impl Fn(Option<&InstanceRecord>) -> bool,
    ) -> impl Iterator<Item = Registration> {
        let by_node = self.table.overlapping_by_node(name, self.node).into_iter();
        let remote = by_node.filter(|(_, rows)| rows[0].node != self.node);
        remote.filter_map(move |(name, rows)| {
            let row = rows.iter().rfind(|row| test(row.record.as_ref()))?;
            Some(self.table.registration(name, row))
        })
    }

    /// The name of each lease row, connected or awaited, with the domain that it is for.
    pub fn leases(&self) -> impl Iterator<Item = (&Name, &str)> {
        let connected = self.table.names().map(|(name, _)| name);
        let awaited = self.table.absent.all_awaited().map(|(name, _)| name);
        let names = connected.chain(awaited);
        names.filter_map(|name| match RecordKey::decode(&name.domain)? {
            RecordKey::Lease(domain) => Some((name, domain)),
            _ => None,
        })
    }

    /// The row of a connection of this node, once it is committed.
    #[must_use]
    pub fn own_row(&self, name: &Name, id: RegistrationId) -> Option<InstanceRow> {
        Some(self.convert(name, self.own(name, id)?, Presence::Connected))
    }

    /// The instance of `name` that has `token`.
    #[must_use]
    pub fn find_token(&self, name: &Name, token: &TokenDigest) -> Option<InstanceRow> {
        let absent = &self.table.absent;
        let connected = self.table.holders(name).iter();
        let (awaited, expired) = (absent.awaited(name).iter(), absent.expired(name).iter());
        let (row, presence) = connected
            .map(|it| (it, Presence::Connected))
            .chain(awaited.map(|it| (&it.row, Presence::Awaited)))
            .chain(expired.map(|it| (&it.row, Presence::Expired)))
            .find(|(row, _)| row.record.is_some_and(|it| it.token == Some(*token)))?;
        Some(self.convert(name, row, presence))
    }

    /// Whether it is the turn of this node's connection `id` to run its command (contract C7).
    ///
    /// That is the active role, except that under `standby` the turn passes only when an older,
    /// draining instance has left the table.
    #[must_use]
    pub fn may_run(&self, name: &Name, id: RegistrationId) -> bool {
        let Some(own) = self.own(name, id) else {
            return false;
        };
        if own.placement.policy != Policy::Standby {
            return self.table.role(name, own) == InstanceRole::Active;
        }
        let is_ranked =
            |record: Option<InstanceRecord>| record.is_none_or(|it| it.heir_to.is_none());
        let is_older = |it: InstanceRow| {
            is_ranked(it.record)
                && (it.registration.rank.order, it.key()) < (own.rank.order, own.key())
        };
        is_ranked(own.record) && !self.iter_rows(name).any(is_older)
    }

    fn own(&self, name: &Name, id: RegistrationId) -> Option<&ComponentRow> {
        self.table.row(name, (self.node, id))
    }

    fn convert(&self, name: &Name, row: &ComponentRow, presence: Presence) -> InstanceRow {
        InstanceRow {
            registration: self.table.registration(name, row),
            record: row.record,
            presence,
        }
    }
}
