//! Decides when a node has a fault, and when it leaves its work to the others (contract R8). No I/O;
//! `self_check.rs` drives it.

use std::collections::BTreeMap;
use std::time::Duration;

use switchyard_registry::{Incarnation, NodeFault};

pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a lack of descriptors, a new link that does not open, or a recovery must last to count.
const SETTLING_TIME: Duration = Duration::from_secs(3);
/// A node whose links still work keeps its components for this long without descriptors.
const DESCRIPTOR_LIMIT: Duration = Duration::from_secs(10);

/// What the node observes about itself.
#[derive(Debug, Clone, Default)]
pub(super) struct Sample {
    /// Why it cannot store or receive the log.
    pub(super) log_fault: Option<NodeFault>,
    /// A write has waited for the disk since the last sample.
    pub(super) is_disk_slow: bool,
    pub(super) lacks_descriptors: bool,
    /// Peers would refuse a new connection for this reason.
    pub(super) expired_certificate: Option<NodeFault>,
    /// The other joined nodes, and whether the link to each is open. `None` without a quorum or a
    /// lease, when links say nothing.
    pub(super) links: Option<Vec<(Incarnation, bool)>>,
    /// Whether another node can take the work. `None` if that is not known.
    pub(super) has_successor: Option<bool>,
}

/// The node's fault, and whether it has withdrawn because of it.
#[derive(Debug, Default)]
pub(super) struct Withdrawal {
    lease: Duration,
    fault: Option<NodeFault>,
    is_withdrawn: bool,
    without_descriptors: Duration,
    without_fault: Duration,
    /// For how much longer the link to each node may stay closed.
    links: BTreeMap<Incarnation, Duration>,
}

impl Withdrawal {
    pub(super) fn new(lease: Duration) -> Self {
        Self {
            lease,
            ..Self::default()
        }
    }

    pub(super) const fn fault(&self) -> Option<&NodeFault> {
        self.fault.as_ref()
    }

    pub(super) const fn is_withdrawn(&self) -> bool {
        self.is_withdrawn
    }

    /// Call it once in each [`SAMPLE_INTERVAL`].
    pub(super) fn observe(&mut self, sample: Sample) {
        let descriptors = has_settled(&mut self.without_descriptors, sample.lacks_descriptors);
        let is_failing = self.has_broken_link(sample.links)
            || sample.log_fault.is_some()
            || self.without_descriptors >= DESCRIPTOR_LIMIT;
        // Open connections outlast a certificate, and those of all nodes often expire together.
        let certificate = sample
            .expired_certificate
            .filter(|_| is_failing || self.is_withdrawn);
        let fault = descriptors
            .then(no_descriptors)
            .or(certificate)
            .or(sample.log_fault);

        let is_well = fault.is_none() && !sample.is_disk_slow && !sample.lacks_descriptors;
        let has_recovered = has_settled(&mut self.without_fault, is_well);
        if has_recovered || sample.has_successor == Some(false) {
            self.is_withdrawn = false;
        } else if fault.is_some() && is_failing && sample.has_successor == Some(true) {
            self.is_withdrawn = true;
        }
        if fault.is_some() || !self.is_withdrawn {
            self.fault = fault;
        }
    }

    /// Whether a node is joined and cannot be reached. A link that was open may have closed because
    /// its peer died, so it counts only when that peer's lease would have expired.
    fn has_broken_link(&mut self, links: Option<Vec<(Incarnation, bool)>>) -> bool {
        let expiry = self.lease * 3 / 2 + SETTLING_TIME;
        let Some(links) = links else {
            self.links.values_mut().for_each(|left| *left = expiry);
            return false;
        };
        let before = std::mem::take(&mut self.links);
        for (peer, is_open) in links {
            let left = match before.get(&peer) {
                _ if is_open => expiry,
                Some(left) => left.saturating_sub(SAMPLE_INTERVAL),
                None => SETTLING_TIME,
            };
            self.links.insert(peer, left);
        }
        self.links.values().any(Duration::is_zero)
    }
}

/// Updates for how long a condition has held, and returns whether that is long enough.
fn has_settled(lasted: &mut Duration, holds: bool) -> bool {
    *lasted = if holds {
        *lasted + SAMPLE_INTERVAL
    } else {
        Duration::ZERO
    };
    *lasted >= SETTLING_TIME
}

fn no_descriptors() -> NodeFault {
    NodeFault {
        condition: "descriptors",
        reason: "it has no file descriptors left: raise the limit of open files (LimitNOFILE in systemd, ulimit -n)".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(10);

    fn fault(condition: &'static str) -> Option<NodeFault> {
        let reason = String::new();
        Some(NodeFault { condition, reason })
    }

    /// A node with an expired certificate, and one link.
    fn expired(peer: u64, is_open: bool) -> Sample {
        Sample {
            expired_certificate: fault("certificate"),
            links: Some(vec![(Incarnation(peer), is_open)]),
            has_successor: Some(true),
            ..Sample::default()
        }
    }

    fn withdraws(node: &mut Withdrawal, sample: &Sample, seconds: u32) -> bool {
        (0..seconds).for_each(|_| node.observe(sample.clone()));
        node.is_withdrawn()
    }

    #[test]
    fn contract_r8_an_expired_certificate_counts_only_once_a_live_peer_is_out_of_reach() {
        let mut node = Withdrawal::new(LEASE);
        assert!(!withdraws(&mut node, &expired(1, true), 100));
        // The peer has died, and stays joined until its lease expires.
        assert!(!withdraws(&mut node, &expired(1, false), 13));
        assert_eq!(node.fault(), None);
        assert!(withdraws(&mut node, &expired(2, false), 4));
        let without_lease = Sample {
            links: None,
            ..expired(2, false)
        };
        assert!(withdraws(&mut node, &without_lease, 100));
        assert!(!withdraws(&mut node, &Sample::default(), 3));
        assert_eq!(node.fault(), None);
    }

    #[test]
    fn contract_r8_a_node_withdraws_only_for_its_own_fault_and_if_another_can_serve() {
        let mut withdrawals = 0;
        for seed in 0..200 {
            let (mut rng, mut node) = (fastrand::Rng::with_seed(seed), Withdrawal::new(LEASE));
            for _ in 0..30 {
                let sample = Sample {
                    log_fault: fault("disk").filter(|_| rng.u8(..4) == 0),
                    is_disk_slow: rng.u8(..4) == 0,
                    lacks_descriptors: rng.u8(..4) == 0,
                    expired_certificate: fault("certificate").filter(|_| rng.u8(..4) == 0),
                    links: rng
                        .bool()
                        .then(|| vec![(Incarnation(rng.u64(..2)), rng.bool())]),
                    has_successor: rng.bool().then(|| rng.bool()),
                };
                let (before, seconds) = (node.is_withdrawn(), rng.u32(1..25));
                let after = withdraws(&mut node, &sample, seconds);
                let cannot_connect =
                    sample.lacks_descriptors || sample.expired_certificate.is_some();
                let is_unlinked = sample.links.iter().flatten().any(|(_, is_open)| !is_open);
                let cannot_work = sample.log_fault.is_some()
                    || sample.lacks_descriptors
                    || cannot_connect && is_unlinked;
                let may = cannot_work && sample.has_successor == Some(true);
                let is_well = sample.log_fault.is_none() && !cannot_connect && !sample.is_disk_slow;
                let must_serve = sample.has_successor == Some(false) || is_well && seconds >= 3;
                assert!(before || !after || may, "seed {seed}: {sample:?}");
                assert!(after || !may || seconds < 20, "seed {seed}: {sample:?}");
                assert!(!(after && must_serve), "seed {seed}: {sample:?}");
                assert!(!after || node.fault().is_some(), "seed {seed}");
                withdrawals += u32::from(after && !before);
            }
        }
        assert!(withdrawals > 100);
    }
}
