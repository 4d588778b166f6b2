//! The faults that a round injects.

use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use fastrand::Rng;
use switchyard_tests::{Cluster, Cut, NodeFault, TIMEOUT, eventually};

use super::accounts::Accounts;
use super::connectors::Connectors;
use super::people::{INSTANCES, Population};

/// A fault to inject. Each ends before the next begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Fault {
    /// A node dies, and comes back.
    Kill,
    /// Two nodes die at once, and with them the quorum, and come back.
    Outage,
    /// A node is restarted as service managers do.
    Term,
    /// A node stands still for longer than its lease.
    Pause,
    /// A node stands still for a moment.
    Blink,
    /// What one node sends to another does not arrive, for a while.
    Cut,
    /// Everybody connects anew at the same moment.
    Stampede,
    /// A node exchanges no packets with the others, for a while.
    Isolate,
    /// One instance of each replicated domain is killed, and restarts.
    Crash,
    /// One instance of each replicated domain drops all packets for a while, then resets its connection.
    Blackout,
    /// A node exchanges no packets with the connectors, for a while.
    Sever,
}

impl Fault {
    /// Injects the fault into a random node or instance. Returns a description.
    pub(crate) fn inject(
        self,
        cluster: &mut Cluster,
        population: &Population,
        connectors: &Connectors,
        accounts: &Accounts,
        rng: &mut Rng,
    ) -> Result<String> {
        let node = rng.usize(..cluster.len());
        let other = (node + rng.usize(1..cluster.len())) % cluster.len();
        let instance = rng.usize(..INSTANCES);
        let mut moment = |range| Duration::from_millis(rng.u64(range));
        // No earlier failure may excuse what a graceful restart bounces.
        while self == Self::Term && accounts.is_recovering() {
            thread::sleep(Duration::from_millis(100));
        }
        let at = accounts.now();
        let (faults, millis) = match self {
            Self::Kill => (vec![NodeFault::Kill(node)], 100..2000),
            Self::Outage => ([node, other].map(NodeFault::Kill).into(), 100..2000),
            Self::Term => (vec![NodeFault::Terminate(node)], 0..1),
            Self::Pause => (vec![NodeFault::Pause(node)], 6000..8000),
            Self::Blink => (vec![NodeFault::Pause(node)], 50..1500),
            Self::Cut => (vec![NodeFault::Cut(node, other, Cut::Silent)], 500..15000),
            Self::Isolate => (vec![NodeFault::Isolate(node, Cut::Silent)], 500..15000),
            Self::Sever => (vec![NodeFault::Other(node)], 1000..8000),
            Self::Crash => {
                population.crash(instance);
                return Ok(format!("{self:?} of instance {instance}"));
            }
            Self::Blackout => {
                population.black_out(Some(instance));
                thread::sleep(moment(1000..8000));
                population.black_out(None);
                return Ok(format!("{self:?} of instance {instance} since {at}"));
            }
            Self::Stampede => {
                population.stampede();
                return Ok(format!("{self:?}"));
            }
        };
        for fault in &faults {
            accounts.log.inject(cluster, *fault)?;
        }
        connectors.sever((self == Self::Sever).then_some(node));
        thread::sleep(moment(millis));
        connectors.sever(None);
        cluster.heal()?;
        // A node that was cut off or paused meets the next fault before it has recovered.
        if matches!(self, Self::Kill | Self::Outage | Self::Term) {
            cluster.start_all()?;
        }
        if self == Self::Term {
            // No later failure may excuse a bounce either. The end of the round reports what stays open.
            let end = accounts.now();
            let _ = eventually("outcomes", TIMEOUT, || {
                ensure!(!accounts.has_open_resumable(end));
                Ok(())
            });
        }
        accounts.log.end_all();
        Ok(format!("{self:?} since {at}: {faults:?}"))
    }
}
