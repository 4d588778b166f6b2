//! The leader's record of node leases. No I/O; `liveness.rs` drives it.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::timers::{MAX_TICK_DELAY, max_proof_gap, overdue_margin};
use crate::{Incarnation, NodeId};

/// When each incarnation last renewed its lease.
pub(crate) type Renewals = BTreeMap<(NodeId, Incarnation), Instant>;

/// The leases of the joined nodes, kept only in the leader's memory.
///
/// A new leader knows no earlier renewals, and grants every node a full lease. That is safe because
/// its predecessor confirmed its leadership for each renewal, so every node counts its lease from
/// before the election.
///
/// Silence proves nothing while nodes cannot renew. A leader that was stalled therefore extends all
/// leases by the stall, and one that lacked a quorum for long grants full leases again.
#[derive(Debug)]
pub(crate) struct LeaseTable {
    lease: Duration,
    /// The term in which this node leads.
    term: Option<u64>,
    /// Ordered, so that the log entry for simultaneous expiries is deterministic.
    leases: BTreeMap<NodeId, NodeLease>,
    last_tick: Option<Instant>,
    /// When this node last confirmed its leadership, or began to lead.
    proved_at: Option<Instant>,
}

#[derive(Debug, Clone, Copy)]
struct NodeLease {
    incarnation: Incarnation,
    until: Instant,
    /// `None` if the lease was only granted.
    renewed_at: Option<Instant>,
    /// The expiry is being committed, so renewals are refused.
    is_expiring: bool,
}

impl LeaseTable {
    /// An empty table, for leases of the length `lease`.
    pub(crate) fn new(lease: Duration) -> Self {
        Self {
            lease,
            term: None,
            leases: BTreeMap::new(),
            last_tick: None,
            proved_at: None,
        }
    }

    /// Records that this node leads in `term`. A new term clears the table.
    pub(crate) fn lead(&mut self, term: u64) {
        if self.term != Some(term) {
            self.step_down();
            self.term = Some(term);
        }
    }

    /// Clears the table, because this node does not lead.
    pub(crate) fn step_down(&mut self) {
        self.term = None;
        self.leases.clear();
        self.last_tick = None;
        self.proved_at = None;
    }

    /// Records that a quorum has just confirmed this node's leadership. Every renewal does so,
    /// including its own, so three times per lease. A longer gap means that the quorum was lost.
    pub(crate) fn prove(&mut self, now: Instant) {
        let last = self.proved_at.replace(now).unwrap_or(now);
        if now.duration_since(last) <= max_proof_gap(self.lease) {
            return;
        }
        let leases = self.leases.values_mut();
        for lease in leases.filter(|lease| !lease.is_expiring) {
            lease.until = lease.until.max(now + self.lease);
        }
    }

    /// Renews the lease of `node` in `incarnation`. Returns false if it is already expiring.
    pub(crate) fn renew(&mut self, node: NodeId, incarnation: Incarnation, now: Instant) -> bool {
        let new = NodeLease {
            incarnation,
            until: now + self.lease,
            renewed_at: Some(now),
            is_expiring: false,
        };
        let lease = self.leases.entry(node).or_insert(new);
        if incarnation > lease.incarnation {
            *lease = new;
        } else if incarnation == lease.incarnation && !lease.is_expiring {
            lease.until = lease.until.max(new.until);
            lease.renewed_at = new.renewed_at;
        }
        !lease.is_expiring
    }

    /// Returns those of `expired` that are still not renewed, and refuses their renewals from here
    /// on, so that no node holds a lease while its expiry is being committed.
    pub(crate) fn mark_expiring(
        &mut self,
        expired: Vec<(NodeId, Incarnation)>,
        now: Instant,
    ) -> Vec<(NodeId, Incarnation)> {
        let mut expiring = expired;
        expiring.retain(|(node, incarnation)| {
            let lease = self.leases.get_mut(node);
            lease.is_some_and(|lease| {
                let is_out = lease.incarnation == *incarnation && lease.until <= now;
                lease.is_expiring |= is_out;
                is_out
            })
        });
        expiring
    }

    /// Called every `period` with the joined nodes. Returns those whose leases have expired.
    pub(crate) fn tick(
        &mut self,
        joined: &[(NodeId, Incarnation)],
        period: Duration,
        now: Instant,
    ) -> Vec<(NodeId, Incarnation)> {
        self.compensate_stall(period, now);
        self.proved_at.get_or_insert(now);
        self.leases
            .retain(|id, lease| joined.contains(&(*id, lease.incarnation)));
        let first = now + self.lease;
        for (node, incarnation) in joined {
            self.leases.entry(*node).or_insert(NodeLease {
                incarnation: *incarnation,
                until: first,
                renewed_at: None,
                is_expiring: false,
            });
        }
        let expired = self.leases.iter().filter(|(_, lease)| lease.until <= now);
        expired
            .map(|(node, lease)| (*node, lease.incarnation))
            .collect()
    }

    /// True while the lease of `node` is valid.
    pub(crate) fn is_alive(&self, node: NodeId, now: Instant) -> bool {
        self.leases
            .get(&node)
            .is_some_and(|lease| lease.until > now)
    }

    /// True if the last renewal is not overdue. Nodes renew three times per lease.
    pub(crate) fn renews_on_time(&self, node: NodeId, now: Instant) -> bool {
        self.leases
            .get(&node)
            .is_some_and(|lease| lease.until > now + overdue_margin(self.lease))
    }

    /// The last renewal of each incarnation that has renewed its lease in this term.
    pub(crate) fn renewals(&self) -> Renewals {
        let leases = self.leases.iter();
        leases
            .filter_map(|(node, lease)| Some(((*node, lease.incarnation), lease.renewed_at?)))
            .collect()
    }

    fn compensate_stall(&mut self, period: Duration, now: Instant) {
        let last = self.last_tick.replace(now).unwrap_or(now);
        let late = now.duration_since(last).saturating_sub(period);
        if late > MAX_TICK_DELAY {
            for lease in self.leases.values_mut() {
                lease.until += late;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(10);
    const PERIOD: Duration = Duration::from_millis(500);
    const A: (NodeId, Incarnation) = (NodeId(1), Incarnation(5));
    const B: (NodeId, Incarnation) = (NodeId(2), Incarnation(6));

    /// Ticks every period until `end`, and returns the leases that have expired by then.
    fn tick_until(
        table: &mut LeaseTable,
        mut now: Instant,
        end: Instant,
    ) -> Vec<(NodeId, Incarnation)> {
        let mut expired = Vec::new();
        while now < end {
            now += PERIOD;
            expired = table.tick(&[A, B], PERIOD, now);
        }
        expired.sort();
        expired
    }

    fn leading(now: Instant) -> LeaseTable {
        let mut table = LeaseTable::new(LEASE);
        table.lead(1);
        assert!(table.tick(&[A, B], PERIOD, now).is_empty());
        table
    }

    #[test]
    fn contract_r5_a_silent_node_expires_and_one_that_renews_does_not() {
        let start = Instant::now();
        let mut table = leading(start);
        let almost = start + LEASE - PERIOD;
        assert!(table.renews_on_time(A.0, start + LEASE / 3));
        assert!(tick_until(&mut table, start, almost).is_empty());
        assert!(!table.renews_on_time(A.0, almost));
        table.renew(A.0, A.1, almost);
        assert_eq!(tick_until(&mut table, almost, almost + 2 * PERIOD), [B]);
        assert!(table.is_alive(A.0, almost + 2 * PERIOD));
        assert!(!table.is_alive(B.0, almost + 2 * PERIOD));
    }

    #[test]
    fn a_new_leader_grants_every_node_a_full_lease() {
        let start = Instant::now();
        let mut table = leading(start);
        let end = start + LEASE;
        assert_eq!(tick_until(&mut table, start, end), [A, B]);
        table.lead(2);
        assert!(tick_until(&mut table, end, end + LEASE - PERIOD).is_empty());
    }

    #[test]
    fn a_stalled_leader_expires_no_lease() {
        let start = Instant::now();
        let mut table = leading(start);
        let woken = start + 10 * LEASE;
        assert!(table.tick(&[A, B], PERIOD, woken).is_empty());
    }

    #[test]
    fn contract_r6_a_leader_without_quorum_expires_no_lease() {
        let start = Instant::now();
        let mut table = leading(start);
        // The quorum is lost for two leases.
        let back = start + 2 * LEASE;
        let expired = tick_until(&mut table, start, back);
        assert_eq!(expired, [A, B]);
        table.prove(back);
        assert_eq!(table.mark_expiring(expired, back), []);
        // With a quorum, a node that does not renew expires.
        let third = LEASE / 3;
        let (mut now, mut expired) = (back, Vec::new());
        while now < back + LEASE {
            expired = tick_until(&mut table, now, now + third);
            now += third;
            table.prove(now);
            table.renew(A.0, A.1, now);
        }
        assert_eq!(table.mark_expiring(expired, now), [B]);
    }

    #[test]
    fn renewing_an_old_incarnation_does_not_extend_the_current_one() {
        let start = Instant::now();
        let mut table = leading(start);
        let newer = (A.0, Incarnation(9));
        table.renew(newer.0, newer.1, start);
        table.renew(A.0, A.1, start + LEASE);
        assert_eq!(table.tick(&[newer], LEASE, start + LEASE), [newer]);
    }

    /// A node may return between the decision to expire it and the commit. It must not get a lease
    /// then.
    #[test]
    fn contract_r5_an_expiring_incarnation_is_not_renewed() {
        let start = Instant::now();
        let mut table = LeaseTable::new(LEASE);
        table.lead(1);
        assert!(table.renew(A.0, A.1, start));
        assert!(table.renew(B.0, B.1, start));
        let end = start + LEASE;
        // B returns before the decision, A after it.
        assert!(table.renew(B.0, B.1, end));
        assert_eq!(table.mark_expiring(vec![A, B], end), [A]);
        assert!(!table.renew(A.0, A.1, end));
        assert!(!table.is_alive(A.0, end));
        assert!(
            table.renew(A.0, Incarnation(A.1.0 + 10), end),
            "its next life"
        );
    }
}
