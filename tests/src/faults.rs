//! The faults that `siege` injects into nodes and links, and the log of when it did.

use std::ops::RangeInclusive;

use anyhow::Result;
use parking_lot::Mutex;

use crate::os::Instant;
use crate::{Cluster, Cut};

/// Milliseconds since a [`FaultLog`] was made.
pub type Moment = u64;

/// A fault of nodes, which are named by index. It lasts until [`Cluster::heal`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeFault {
    /// SIGKILL.
    Kill(usize),
    /// SIGTERM, which is no failure.
    Terminate(usize),
    /// SIGSTOP.
    Pause(usize),
    /// Cuts the node off from all others.
    Isolate(usize, Cut),
    /// Cuts the direction from the first node to the second.
    Cut(usize, usize, Cut),
    /// A partition that the caller injects itself.
    Other(usize),
}

/// When each node was under a fault.
#[derive(Debug)]
pub struct FaultLog {
    since: Instant,
    entries: Mutex<Vec<(NodeFault, RangeInclusive<Moment>)>>,
}

impl NodeFault {
    /// Whether it is injected into `node`. An isolated node also changes what the others see.
    #[must_use]
    pub const fn affects(self, node: usize) -> bool {
        match self {
            Self::Cut(from, to, _) => node == from || node == to,
            Self::Kill(it)
            | Self::Terminate(it)
            | Self::Pause(it)
            | Self::Isolate(it, _)
            | Self::Other(it) => node == it,
        }
    }

    /// Whether the node keeps its memory, and can act on it late (contract C5).
    #[must_use]
    pub const fn is_freeze_or_partition(self) -> bool {
        !matches!(self, Self::Kill(_) | Self::Terminate(_))
    }

    /// False for a graceful stop.
    #[must_use]
    pub const fn is_failure(self) -> bool {
        !matches!(self, Self::Terminate(_))
    }
}

impl Default for FaultLog {
    fn default() -> Self {
        Self {
            since: Instant::now(),
            entries: Mutex::default(),
        }
    }
}

impl FaultLog {
    /// The present moment.
    #[must_use]
    pub fn now(&self) -> Moment {
        u64::try_from(self.since.elapsed().as_millis()).unwrap_or(Moment::MAX)
    }

    /// Records `fault` without injecting it.
    pub fn record(&self, fault: NodeFault) {
        self.entries.lock().push((fault, self.now()..=Moment::MAX));
    }

    /// Records `fault`, and then injects it.
    ///
    /// # Errors
    ///
    /// When the node cannot be signalled, or does not stop.
    pub fn inject(&self, cluster: &mut Cluster, fault: NodeFault) -> Result<()> {
        self.record(fault);
        match fault {
            NodeFault::Kill(node) => cluster[node].kill(),
            NodeFault::Terminate(node) => cluster[node].terminate().map(|_status| ())?,
            NodeFault::Pause(node) => cluster[node].pause()?,
            NodeFault::Isolate(node, how) => cluster.links().isolate(node, how),
            NodeFault::Cut(from, to, how) => cluster.links().cut(from, to, how),
            NodeFault::Other(_) => {}
        }
        Ok(())
    }

    /// Records that all faults have ended.
    pub fn end_all(&self) {
        let now = self.now();
        for (_, period) in self.entries.lock().iter_mut() {
            *period = *period.start()..=now.min(*period.end());
        }
    }

    /// The faults that lasted during any part of `period`.
    #[must_use]
    pub fn during(&self, period: RangeInclusive<Moment>) -> Vec<NodeFault> {
        let entries = self.entries.lock();
        let overlapping = entries
            .iter()
            .filter(|(_, it)| it.start() <= period.end() && period.start() <= it.end());
        overlapping.map(|(fault, _)| *fault).collect()
    }

    /// All faults so far.
    #[must_use]
    pub fn all(&self) -> Vec<NodeFault> {
        self.during(0..=Moment::MAX)
    }
}
