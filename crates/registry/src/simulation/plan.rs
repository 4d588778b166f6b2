//! Derives the cluster's shape and its faults from a seed.

use std::ops::Range;
use std::time::Duration;

use super::rng::SeededRng;

/// The external events of one run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) seed: u64,
    /// The total number of nodes: initial members first, then those that join through seeds.
    pub(super) nodes: usize,
    /// The number of nodes that form the cluster, as voters.
    pub(super) initial_members: usize,
    /// The target number of voters.
    pub(super) voters: usize,
    /// When each node first starts.
    pub(super) starts: Vec<Duration>,
    /// The maximum message latency.
    pub(super) latency: Duration,
    /// Log entries between snapshots.
    pub(super) snapshot_entries: u64,
    /// Sorted by time.
    pub(super) faults: Vec<(Duration, Fault)>,
    /// When the disk of which node stalls. Sorted by time for each node.
    pub(super) stalls: Vec<(usize, Range<Duration>)>,
    /// When the faults end.
    pub(super) heal_at: Duration,
    /// Nodes authenticate with certificates, so a removed node returns only if an operator adds it.
    pub(super) has_certificates: bool,
}

/// A fault, a repair or an operator's request. Nodes are numbered from 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Fault {
    /// Drops all messages between two nodes.
    Cut(usize, usize),
    /// Drops the messages from the first node to the second.
    CutOneWay(usize, usize),
    /// Holds back the messages between two nodes.
    Hold(usize, usize),
    /// Raises the latency between two nodes.
    Slow(usize, usize, Duration),
    /// Restores the link between two nodes, and delivers the held messages.
    Repair(usize, usize),
    /// Cuts the node's power.
    Crash(usize),
    /// Cuts the node's power after this many further writes to its log.
    CrashAtWrite(usize, u32),
    /// Restores the node's power. A removed node restarts as a new one, without data.
    Restart(usize),
    /// Cuts the node's power and erases its data.
    Wipe(usize),
    /// An operator requests a membership change through this node.
    Admin(usize, AdminRequest),
}

/// A membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AdminRequest {
    Add(usize),
    Promote(usize),
    Remove(usize),
}

/// By this time the cluster has formed, for most seeds.
const FAULTS_START: Duration = Duration::from_secs(4);

impl Plan {
    /// A plan whose fault phase lasts for `faulty`, or twice as long if disks stall.
    pub(super) fn new(seed: u64, faulty: Duration) -> Self {
        let mut rng = SeededRng::new(seed).fork(1);
        let initial_members = if rng.percent(70) { 3 } else { 5 };
        let joiners = [0, 0, 1, 2][rng.index(4)];
        let nodes = initial_members + joiners;
        let mut starts = vec![Duration::ZERO; initial_members];
        let latest = u64::try_from(faulty.as_millis()).unwrap();
        starts.resize_with(nodes, || Duration::from_millis(rng.below(latest)));
        let mut plan = Self {
            seed,
            nodes,
            initial_members,
            voters: initial_members + rng.index(joiners + 1),
            starts,
            latency: Duration::from_millis(rng.between(5, 60)),
            snapshot_entries: rng.between(20, 120),
            faults: Vec::new(),
            stalls: Vec::new(),
            heal_at: FAULTS_START + faulty,
            has_certificates: false,
        };
        let mut at = FAULTS_START;
        while at < plan.heal_at {
            plan.add(at, &mut rng);
            at += Duration::from_millis(rng.between(100, 2500));
        }
        match rng.below(3) {
            0 => plan.wipe(&mut rng),
            1 => plan.add_admin_requests(&mut rng),
            _ => {}
        }
        plan.has_certificates = rng.percent(50);
        if rng.percent(50) {
            plan.add_stalls(faulty, &mut rng);
        }
        plan.faults.sort_by_key(|(at, _)| *at);
        plan
    }

    /// Appends a phase in which one, some or all disks stall. It has few other faults, because most
    /// rules for stalls apply only while the network works.
    fn add_stalls(&mut self, length: Duration, rng: &mut SeededRng) {
        let mut at = self.heal_at + Duration::from_millis(rng.below(5000));
        self.heal_at += length;
        while at < self.heal_at {
            let (chosen, share) = (rng.index(self.nodes), [0, 50, 100][rng.index(3)]);
            let longest = rng.between(1000, 7000);
            for node in 0..self.nodes {
                let end = at + Duration::from_millis(rng.between(longest / 2, longest));
                if node == chosen || rng.percent(share) {
                    self.stalls.push((node, at..end.min(self.heal_at)));
                }
            }
            let fault_at = at + Duration::from_millis(rng.below(longest));
            if rng.percent(60) && fault_at < self.heal_at {
                self.add(fault_at, rng);
            }
            at += Duration::from_millis(longest + rng.below(2000));
        }
    }

    /// Wipes one node, possibly twice. Wiping two could lose a committed entry on a majority, which
    /// is unrecoverable.
    fn wipe(&mut self, rng: &mut SeededRng) {
        let node = rng.index(self.nodes);
        for _ in 0..=rng.below(2) {
            let (at, end) = self.random_interval(rng);
            self.during(at, end, Fault::Wipe(node), Fault::Restart(node));
        }
    }

    /// Adds promotions and removals. A removed node may return without its data.
    fn add_admin_requests(&mut self, rng: &mut SeededRng) {
        for _ in 0..=rng.below(3) {
            let (at, end) = self.random_interval(rng);
            let (via, of) = (rng.index(self.nodes), rng.index(self.nodes));
            if rng.percent(30) {
                self.faults
                    .push((at, Fault::Admin(via, AdminRequest::Promote(of))));
                continue;
            }
            self.faults
                .push((at, Fault::Admin(via, AdminRequest::Remove(of))));
            if rng.percent(50) {
                self.faults
                    .push((end.min(self.heal_at), Fault::Restart(of)));
            }
        }
    }

    fn random_interval(&self, rng: &mut SeededRng) -> (Duration, Duration) {
        let faulty = u64::try_from((self.heal_at - FAULTS_START).as_millis()).unwrap();
        let at = FAULTS_START + Duration::from_millis(rng.below(faulty));
        (at, at + Duration::from_millis(rng.between(100, 7000)))
    }

    fn add(&mut self, at: Duration, rng: &mut SeededRng) {
        let end = at + Duration::from_millis(rng.between(100, 7000));
        let node = rng.index(self.nodes);
        let other = (node + 1 + rng.index(self.nodes - 1)) % self.nodes;
        match rng.below(10) {
            0 => self.during(at, end, Fault::Cut(node, other), Fault::Repair(node, other)),
            1 => self.during(
                at,
                end,
                Fault::CutOneWay(node, other),
                Fault::Repair(node, other),
            ),
            2 => self.during(
                at,
                end,
                Fault::Hold(node, other),
                Fault::Repair(node, other),
            ),
            3 => {
                let latency = Duration::from_millis(rng.between(100, 1500));
                let slow = Fault::Slow(node, other, latency);
                self.during(at, end, slow, Fault::Repair(node, other));
            }
            // Isolate one node.
            4 | 5 => self.isolate(node, at, end, Fault::Cut),
            6 => self.isolate(node, at, end, Fault::Hold),
            7 => self.split(at, end, rng),
            8 => self.during(at, end, Fault::Crash(node), Fault::Restart(node)),
            _ => {
                let writes = u32::try_from(rng.below(30)).unwrap();
                let crash = Fault::CrashAtWrite(node, writes);
                self.during(at, end, crash, Fault::Restart(node));
            }
        }
    }

    fn during(&mut self, at: Duration, end: Duration, fault: Fault, repair: Fault) {
        self.faults.push((at, fault));
        self.faults.push((end.min(self.heal_at), repair));
    }

    fn isolate(
        &mut self,
        node: usize,
        at: Duration,
        end: Duration,
        fault: impl Fn(usize, usize) -> Fault,
    ) {
        for other in (0..self.nodes).filter(|other| *other != node) {
            self.during(at, end, fault(node, other), Fault::Repair(node, other));
        }
    }

    /// Partitions the nodes into two halves of nearly equal size.
    fn split(&mut self, at: Duration, end: Duration, rng: &mut SeededRng) {
        let first = rng.index(self.nodes);
        let in_half = |node: usize| (node + self.nodes - first) % self.nodes < self.nodes / 2;
        let pairs = (0..self.nodes).flat_map(|a| (0..a).map(move |b| (a, b)));
        let cut: Vec<_> = pairs.filter(|(a, b)| in_half(*a) != in_half(*b)).collect();
        for (a, b) in cut {
            self.during(at, end, Fault::Cut(a, b), Fault::Repair(a, b));
        }
    }
}
