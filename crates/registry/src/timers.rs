//! The durations on which leases, holds and elections depend.
//!
//! Most follow from the configured lease, so a test checks their order for every lease that a node
//! accepts. The node's `timers` module compares the public ones with those of the other crates.

use std::time::Duration;

use crate::Timings;

/// The timings of a cluster that configures none.
pub const DEFAULT_TIMINGS: Timings = Timings {
    lease: Duration::from_secs(10),
    heartbeat: Duration::from_millis(250),
    election_min: Duration::from_millis(500),
    election_max: Duration::from_millis(1000),
    snapshot: Duration::from_secs(20),
    propose: Duration::from_secs(4),
    confirm: Duration::from_secs(2),
    leave: Duration::from_secs(3),
    snapshot_entries: 5000,
};

impl Default for Timings {
    fn default() -> Self {
        DEFAULT_TIMINGS
    }
}

// === A node's lease ===

/// The shortest lease that outlasts an election of `election`, and the attempts to renew around it.
#[must_use]
pub fn min_lease(election: Duration) -> Duration {
    election * 5 / 2
}

/// The pause after a successful renewal.
#[must_use]
pub fn renewal_interval(lease: Duration) -> Duration {
    lease / 3
}

/// The limit for one attempt to renew, or to find the leader.
pub(crate) fn renewal_timeout(lease: Duration) -> Duration {
    lease / 6
}

/// The pause after a failed renewal.
pub(crate) fn renewal_retry(lease: Duration) -> Duration {
    lease / 20
}

/// A leader that has confirmed no renewal for longer, not even its own, had lost its quorum.
pub(crate) fn max_proof_gap(lease: Duration) -> Duration {
    lease / 2
}

/// With no more than this left of a lease, the leader regards its renewal as overdue.
pub(crate) fn overdue_margin(lease: Duration) -> Duration {
    lease * 3 / 5
}

/// With less than this left, a node tells its connectors to try the other nodes.
pub(crate) fn isolation_margin(lease: Duration) -> Duration {
    lease / 5
}

/// With no more than this left, only a leader can extend a lease: its expiry may be on its way.
pub(crate) fn failsafe_margin(lease: Duration) -> Duration {
    lease / 10
}

/// The time between the leader's checks for expired leases. It delays every failover, so it is
/// capped (contract B4).
pub(crate) fn expiry_interval(lease: Duration) -> Duration {
    (lease / 100).clamp(Duration::from_millis(20), Duration::from_secs(1))
}

/// A check that is later than this means that the leader itself was stalled.
pub(crate) const MAX_TICK_DELAY: Duration = Duration::from_millis(500);

// === Holds ===

/// The longest `hold`, and so how long a node must remember when a domain left.
pub const MAX_HOLD: Duration = Duration::from_secs(600);
/// The time between the leader's checks for expired holds.
pub(crate) const HOLD_TICK: Duration = Duration::from_millis(50);

/// For how long after a node's lease the table is sure to keep its rows that have `hold`. The hold
/// starts no earlier than the node's last response, but a new leader can only estimate that time.
#[must_use]
pub fn hold_after_lease(hold: Duration, timings: &Timings) -> Duration {
    hold.saturating_sub(timings.lease + timings.election_max)
}

// === The leader ===

/// The longest silence of a leader before a follower stands for election.
#[must_use]
pub const fn election_timeout(timings: &Timings) -> Duration {
    timings.election_max.saturating_mul(2)
}

/// The limit for one attempt to confirm a leader or commit an entry, because a partitioned leader
/// never responds.
pub(crate) const QUORUM_ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// The time between a node's checks of whether it has a leader.
pub(crate) const QUORUM_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a peer gets to respond to a probe.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a member gets to say which peers it reaches. It has to probe them first.
pub(crate) const REACH_TIMEOUT: Duration = HELLO_TIMEOUT.saturating_mul(2);
/// How long a transfer of the leadership may block writes to the log.
pub(crate) const MAX_WRITE_PAUSE: Duration = Duration::from_secs(2);
/// The limit for a whole transfer, because the node may be shutting down.
pub const TRANSFER_TIMEOUT: Duration = MAX_WRITE_PAUSE.saturating_mul(2);

// === Faults and drains ===

/// A disk stall of this length is a fault. Shorter ones are common on network storage.
pub(crate) const STALL_LIMIT: Duration = Duration::from_secs(10);
/// How long an undrain waits for the ports to open. The previous connections have to close first.
pub const UNDRAIN_TIMEOUT: Duration = Duration::from_secs(25);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_lease_outlasts_an_election() {
        for election in (10..=600_000).map(Duration::from_millis) {
            let lease = min_lease(election);
            // The leader fails just before a renewal, and an attempt starts as the election ends.
            let gap =
                renewal_interval(lease) + election + renewal_timeout(lease) + renewal_retry(lease);
            assert!(gap < lease, "{lease:?}");
        }
    }

    #[test]
    fn the_stages_of_every_lease_are_in_order() {
        for lease in (10..=600_000).map(Duration::from_millis) {
            let slow_renewal = renewal_interval(lease) + renewal_timeout(lease);
            let slow_retry = slow_renewal + renewal_retry(lease) + renewal_timeout(lease);
            let stages = [
                renewal_interval(lease),
                lease - overdue_margin(lease),
                slow_renewal,
                max_proof_gap(lease),
                slow_retry,
                lease - isolation_margin(lease),
                lease - failsafe_margin(lease),
            ];
            assert!(stages.is_sorted(), "{lease:?}: {stages:?}");
        }
    }
}
