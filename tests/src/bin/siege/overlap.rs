//! Injects random faults into nodes and links without waiting for the earlier ones to end.

use std::thread;
use std::time::Duration;

use anyhow::Result;
use fastrand::Rng;
use switchyard_tests::{Cluster, Cut, FaultLog, NodeFault};

use super::stage::{LEASE, Stage};

const STEPS: usize = 5;

struct Steps {
    rng: Rng,
    paused: Vec<usize>,
}

pub(crate) fn inject(stage: &mut Stage, log: &FaultLog, rng: &mut Rng) -> Result<String> {
    let mut steps = Steps {
        rng: rng.fork(),
        paused: Vec::new(),
    };
    let cluster = &mut stage.cluster;
    let injected = stage.service.disturbed(|| {
        for _ in 0..STEPS {
            println!("{:>7} {}", log.now(), steps.step(cluster, log)?);
            thread::sleep(steps.pause());
        }
        cluster.heal()?;
        cluster.start_all()
    });
    log.end_all();
    injected.map(|()| format!("of {STEPS} steps"))
}

impl Steps {
    /// The delay before the next step: usually short, sometimes long enough for a node to be
    /// declared dead.
    fn pause(&mut self) -> Duration {
        if self.rng.u8(..4) == 0 {
            return LEASE * 3 / 2 + Duration::from_millis(self.rng.u64(..2000));
        }
        Duration::from_millis(self.rng.u64(20..1500))
    }

    fn step(&mut self, cluster: &mut Cluster, log: &FaultLog) -> Result<String> {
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
            log.inject(cluster, *fault)?;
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
