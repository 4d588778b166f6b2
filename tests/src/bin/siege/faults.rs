use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use fastrand::Rng;
use switchyard_tests::{Cluster, Cut, PATIENCE, eventually};

use super::accounts::Accounts;
use super::connectors::Connectors;
use super::people::{Crowd, INSTANCES};

/// What can be done to a cluster. All but a cut are over when the next begins.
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
    /// Does it to any node. What it was.
    pub(crate) fn strike(
        self,
        cluster: &mut Cluster,
        crowd: &Crowd,
        connectors: &Connectors,
        accounts: &Accounts,
        chance: &mut Rng,
    ) -> Result<String> {
        let node = chance.usize(..cluster.len());
        let other = (node + chance.usize(1..cluster.len())) % cluster.len();
        let instance = chance.usize(..INSTANCES);
        let mut moment = |range| Duration::from_millis(chance.u64(range));
        // No earlier failure may excuse what a graceful restart bounces.
        while self == Self::Term && accounts.is_recovering() {
            thread::sleep(Duration::from_millis(100));
        }
        let (name, at) = (cluster[node].name().to_owned(), accounts.now());
        match self {
            Self::Stampede | Self::Crash | Self::Blackout => {}
            Self::Isolate => (0..cluster.len()).for_each(|node| accounts.disturb(node)),
            Self::Outage | Self::Cut => [node, other]
                .into_iter()
                .for_each(|node| accounts.disturb(node)),
            Self::Kill | Self::Pause | Self::Blink | Self::Sever => accounts.disturb(node),
            Self::Term => accounts.restart(node),
        }
        match self {
            Self::Kill => {
                cluster[node].kill();
                thread::sleep(moment(100..2000));
                cluster[node].start()?;
                cluster[node].wait_ready()?;
            }
            Self::Outage => {
                let both = [node, other];
                both.iter().for_each(|node| cluster[*node].kill());
                thread::sleep(moment(100..2000));
                cluster.start_all()?;
                return Ok(format!(
                    "{self:?} {name} and {} since {at}",
                    cluster[other].name()
                ));
            }
            Self::Term => {
                cluster[node].terminate()?;
                cluster[node].start()?;
                cluster[node].wait_ready()?;
                // Nor may the next one. The end of the round reports what stays open.
                let end = accounts.now();
                let _ = eventually("outcomes", PATIENCE, || {
                    ensure!(!accounts.has_open_resumable(end));
                    Ok(())
                });
            }
            Self::Sever => {
                connectors.sever(Some(node));
                thread::sleep(moment(1000..8000));
                connectors.sever(None);
            }
            Self::Pause | Self::Blink => {
                let lasts = if self == Self::Pause {
                    6000..8000
                } else {
                    50..1500
                };
                cluster[node].pause()?;
                thread::sleep(moment(lasts));
                cluster[node].resume()?;
            }
            Self::Cut => {
                cluster.links().cut(node, other, Cut::Silent);
                thread::sleep(moment(500..15000));
                cluster.links().heal(node, other);
                return Ok(format!(
                    "{self:?} {name} to {} since {at}",
                    cluster[other].name()
                ));
            }
            Self::Isolate => {
                cluster.links().isolate(node, Cut::Silent);
                thread::sleep(moment(500..15000));
                cluster.links().heal_all();
            }
            Self::Crash => {
                crowd.crash(instance);
                return Ok(format!("{self:?} of instance {instance}"));
            }
            Self::Blackout => {
                crowd.black_out(Some(instance));
                thread::sleep(moment(1000..8000));
                crowd.black_out(None);
                return Ok(format!("{self:?} of instance {instance} since {at}"));
            }
            Self::Stampede => {
                crowd.stampede();
                return Ok(format!("{self:?}"));
            }
        }
        Ok(format!("{self:?} {name} since {at}"))
    }
}
