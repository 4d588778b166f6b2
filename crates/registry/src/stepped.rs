//! The parts of a registry that have no I/O, for the lifecycle model in the node crate. The model
//! takes the place of Raft and of the tasks, and calls these step by step.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::leader::{HoldClock, LeaseTable};
use crate::registrations::{DesiredRows, Proposal};
use crate::table::{Delta, HoldExpiry, RegistryTable, RowChange, RowChanges, TableCommand};
use crate::{
    ClusterVersion, ConnectionKey, Hold, Incarnation, InstanceRequest, Loss, Name, NewRegistration,
    NodeId, NodeSecret, Placement, RegistrationError, RegistrationId, Timings,
};

/// A command in the log.
#[derive(Clone)]
pub struct LogEntry(TableCommand);

/// A node's copy of the table, and the rows that the node wants.
pub struct SteppedReplica {
    /// The table.
    pub table: RegistryTable,
    node: NodeId,
    desired: DesiredRows,
    proposal: Option<Proposal>,
}

/// The clocks of a leader, during one term.
pub struct SteppedLeader {
    holds: HoldClock,
    leases: LeaseTable,
}

impl LogEntry {
    /// Begins the incarnation number `boot` of `node`.
    pub fn joined(node: NodeId, boot: u64) -> Self {
        Self(TableCommand::NodeJoined {
            node,
            name: format!("n{}", node.0),
            address: String::new(),
            boot,
            hosts: BTreeSet::new(),
            secret: NodeSecret::default(),
            version: ClusterVersion::CURRENT,
        })
    }

    /// Ends an incarnation gracefully.
    pub const fn left(node: NodeId, incarnation: Incarnation) -> Self {
        Self(TableCommand::NodeLeft { node, incarnation })
    }

    /// See [`Registry::dismiss`](crate::Registry::dismiss).
    pub fn dismissal(name: &Name, keys: &[ConnectionKey]) -> Self {
        Self(TableCommand::dismissal(name, keys))
    }
}

impl fmt::Display for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            TableCommand::NodeJoined { name, boot, .. } => write!(f, "{name} joins, boot {boot}"),
            TableCommand::ExpireHolds(all) => all.iter().try_for_each(|it| {
                let (HoldExpiry { name, key, .. }, is_final) = (it, it.is_final);
                let verb = if is_final { "dismiss" } else { "expire" };
                write!(f, "{verb} {name} n{}/{}; ", key.0.0, key.1)
            }),
            TableCommand::Changes(all) => all.changes.iter().try_for_each(|it| {
                write!(f, "n{} ", all.node.0)?;
                match it {
                    RowChange::RegisterWithRecord(new, placement, request) => {
                        let (name, id, succession) = (&new.name, new.id, request.succession);
                        let verb = if placement.is_draining {
                            "drain"
                        } else {
                            "add"
                        };
                        write!(f, "{verb} {name} {id} {succession:?}; ")
                    }
                    RowChange::Register(new) | RowChange::RegisterPlaced(new, _) => {
                        write!(f, "add {} {}; ", new.name, new.id)
                    }
                    RowChange::UnregisterWithHold { name, id, hold } => {
                        write!(f, "await {name} {id} {hold:?}; ")
                    }
                    RowChange::Unregister { name, id } => write!(f, "remove {name} {id}; "),
                }
            }),
            other => write!(f, "{other:?}"),
        }
    }
}

impl SteppedReplica {
    /// A process of `node` that starts with `table`.
    pub fn new(node: NodeId, table: RegistryTable) -> Self {
        let desired = DesiredRows::new(node, BTreeSet::new());
        Self {
            table,
            node,
            desired,
            proposal: None,
        }
    }

    /// Applies the entry at `index`, and returns the rows that it has taken over.
    pub fn apply(&mut self, index: u64, entry: &LogEntry) -> Vec<Loss> {
        let mut delta = Delta::new(index);
        self.table.apply(index, &entry.0, &mut delta);
        self.desired.follow(&delta)
    }

    /// The incarnation number `boot` of this node, while it is current.
    pub fn incarnation(&self, boot: u64) -> Option<Incarnation> {
        let row = self.table.node(self.node);
        row.filter(|it| it.boot == boot)?.incarnation
    }

    /// Wants a row.
    pub fn request(
        &mut self,
        new: NewRegistration,
        placement: Placement,
        record: Option<InstanceRequest>,
    ) -> oneshot::Receiver<Result<(), RegistrationError>> {
        let (reply, outcome) = oneshot::channel();
        self.desired.request(new, placement, record, reply);
        outcome
    }

    /// Accepts a pending row without a quorum. False if it cannot be.
    pub fn accept_locally(&mut self, name: &Name, id: RegistrationId) -> bool {
        self.desired.accept_locally(name, id)
    }

    /// Gives a row up.
    pub fn release(&mut self, name: &Name, id: RegistrationId, hold: Option<Hold>) {
        match hold {
            Some(hold) => self.desired.release_with_hold(name, id, hold),
            None => self.desired.release(name, id),
        }
    }

    /// Marks a row as draining.
    pub fn drain(&mut self, name: &Name, id: RegistrationId) {
        self.desired.drain(name, id);
    }

    /// See [`Registry::set_aside`](crate::Registry::set_aside).
    pub fn set_aside(&mut self, name: &Name, id: RegistrationId, is_aside: bool) {
        self.desired.set_aside(name, id, is_aside);
    }

    /// See [`Registry::set_hold`](crate::Registry::set_hold).
    pub fn set_hold(&mut self, name: &Name, id: RegistrationId, hold_ms: u32) {
        self.desired.set_hold(name, id, hold_ms);
    }

    /// See [`Registry::cancel_succession`](crate::Registry::cancel_succession).
    pub fn cancel_succession(&mut self, name: &Name, id: RegistrationId) {
        self.desired.cancel_succession(name, id);
    }

    /// An incarnation begins.
    pub fn begin(&mut self) {
        self.desired.mark_all_dirty();
    }

    /// The next proposal, and whether it has changes. `None` if no name is dirty.
    pub fn propose(&mut self, incarnation: Incarnation, sequence: u64) -> Option<(LogEntry, bool)> {
        self.proposal = self.desired.next_proposal(&self.table);
        let changes = self.proposal.as_ref()?.changes.clone();
        let has_changes = !changes.is_empty();
        let changes = RowChanges {
            node: self.node,
            incarnation,
            sequence,
            changes,
        };
        Some((LogEntry(TableCommand::Changes(changes)), has_changes))
    }

    /// The last proposal is applied. Returns the rows that the table has refused to take back.
    pub fn settle(&mut self) -> Vec<Loss> {
        let (node, proposal) = (self.node, self.proposal.take().unwrap_or_default());
        let lost = self.desired.settle(proposal, &self.table).into_iter();
        let loss = |(name, registration)| Loss {
            name,
            node,
            registration,
            by: None,
        };
        lost.map(loss).collect()
    }

    /// See [`Registry::absent_instances`](crate::Registry::absent_instances).
    pub fn absent_instances(&self, name: &Name) -> Vec<ConnectionKey> {
        self.table.absent.returning(name)
    }

    /// Whether a hold is running.
    pub fn has_awaited(&self) -> bool {
        self.table.absent.has_awaited()
    }

    /// Whether no row is wanted, connected or awaited.
    pub fn is_empty(&self) -> bool {
        self.desired.len() == 0 && self.table.names().next().is_none() && !self.has_awaited()
    }
}

impl SteppedLeader {
    /// A leader that has just been elected.
    pub fn new(timings: Timings, now: Instant) -> Self {
        Self {
            holds: HoldClock::new(timings.election_max, now),
            leases: LeaseTable::new(timings.lease),
        }
    }

    /// Serves a renewal, after a quorum has confirmed the leadership. False if the incarnation has
    /// ended, and `None` while its end is being committed.
    pub fn renew(
        &mut self,
        table: &RegistryTable,
        (node, incarnation): (NodeId, Incarnation),
        now: Instant,
    ) -> Option<bool> {
        if !table.is_current(node, incarnation) {
            return Some(false);
        }
        self.leases.prove(now);
        self.leases.renew(node, incarnation, now).then_some(true)
    }

    /// Call it at least every `period`. Returns the expiries to commit.
    pub fn tick(
        &mut self,
        table: &RegistryTable,
        last_heard: impl Fn(NodeId) -> Option<Instant>,
        has_quorum: bool,
        (period, now): (Duration, Instant),
    ) -> Vec<LogEntry> {
        let nodes = table.nodes();
        let joined = nodes.filter_map(|(id, row)| Some((id, row.incarnation?)));
        let expired = self.leases.tick(&joined.collect::<Vec<_>>(), period, now);
        let renewals = self.leases.renewals();
        let holds = self.holds.tick(table, last_heard, &renewals, now);
        let mut due = Vec::new();
        if has_quorum && !expired.is_empty() {
            self.leases.prove(now);
            for (node, incarnation) in self.leases.mark_expiring(expired, now) {
                due.push(LogEntry(TableCommand::NodeExpired { node, incarnation }));
            }
        }
        if has_quorum && !holds.is_empty() {
            due.push(LogEntry(TableCommand::ExpireHolds(holds)));
        }
        due
    }
}
