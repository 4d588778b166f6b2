//! Injects a random sequence of faults.

use std::time::Duration;

use anyhow::Result;
use fastrand::Rng;
use switchyard_tests::os::thread;
use switchyard_tests::{Cluster, Cut, NodeFault};

use super::LEASE;
use super::ledger::Ledger;

/// The faults of one round. They are injected in sequence and may overlap.
#[derive(Debug)]
pub(crate) struct Faults {
    rng: Rng,
    paused: Vec<usize>,
}

const STEPS: usize = 5;

impl Faults {
    pub(crate) fn new(rng: Rng) -> Self {
        Self {
            rng,
            paused: Vec::new(),
        }
    }

    /// Injects the faults, and leaves nodes killed, stopped and cut off.
    pub(crate) fn run_round(&mut self, cluster: &mut Cluster, ledger: &Ledger) -> Result<()> {
        for _ in 0..STEPS {
            let does = self.step(cluster, ledger)?;
            let pause = self.pause();
            eprintln!("{does}, then {pause:?}");
            thread::sleep(pause);
        }
        Ok(())
    }

    /// The delay before the next step: usually short, sometimes long enough for a node to be
    /// declared dead.
    fn pause(&mut self) -> Duration {
        if self.rng.u8(..4) == 0 {
            return LEASE * 3 / 2 + Duration::from_millis(self.rng.u64(..2000));
        }
        Duration::from_millis(self.rng.u64(20..1500))
    }

    fn step(&mut self, cluster: &mut Cluster, ledger: &Ledger) -> Result<String> {
        let node = self.rng.usize(..cluster.len());
        let other = (node + self.rng.usize(1..cluster.len())) % cluster.len();
        let name = cluster[node].name().to_owned();
        let kind = match self.rng.bool() {
            true => Cut::Silent,
            false => Cut::Broken,
        };
        if !cluster[node].is_running() {
            cluster[node].start()?;
            return Ok(format!("start {name}"));
        }
        if let Some(at) = self.paused.iter().position(|paused| *paused == node) {
            self.paused.swap_remove(at);
            cluster[node].resume()?;
            return Ok(format!("resume {name}"));
        }
        let faults = match self.rng.u8(..10) {
            0..3 => vec![NodeFault::Kill(node)],
            3..5 => {
                self.paused.push(node);
                vec![NodeFault::Pause(node)]
            }
            5..7 => vec![NodeFault::Isolate(node, kind)],
            7 => vec![NodeFault::Cut(node, other, kind)],
            8 => self.split(cluster.len(), kind),
            _ => {
                cluster.links().heal_all();
                return Ok("heal all links".to_owned());
            }
        };
        for fault in &faults {
            ledger.faults.inject(cluster, *fault)?;
        }
        Ok(format!("{faults:?}"))
    }

    /// Partitions the nodes into two random sides.
    fn split(&mut self, nodes: usize, kind: Cut) -> Vec<NodeFault> {
        let sides: Vec<bool> = (0..nodes).map(|_| self.rng.bool()).collect();
        let pairs = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
        pairs
            .filter(|(from, to)| sides[*from] != sides[*to])
            .map(|(from, to)| NodeFault::Cut(from, to, kind))
            .collect()
    }
}
