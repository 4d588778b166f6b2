//! The faults that a round injects.

use std::thread;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use clap::ValueEnum;
use fastrand::Rng;
use switchyard_tests::{Cut, NodeFault, TIMEOUT, eventually};

use super::accounts::Accounts;
use super::connectors::Connector;
use super::features::Feature;
use super::overlap;
use super::people::{INSTANCES, Population};
use super::service::end_instance;
use super::stage::Stage;

/// A fault to inject. Each ends before the next begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Fault {
    /// A node dies, and comes back.
    Kill,
    /// Two nodes die at once, and with them the quorum, and come back.
    Outage,
    /// Kills, pauses, cuts and splits pile up, on any number of nodes.
    Overlap,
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
    /// The same for a moment, so that the connectors resume after a reset.
    Reset,
    /// The active copy of the room service crashes.
    Takeover,
    /// Its connector reaches no node, for a while.
    CutOff,
    /// An operator drains it.
    Drain,
    /// An operator disconnects it.
    Disconnect,
    /// Its connector is cut off, and an operator drains the awaited instance.
    DrainAwaited,
    /// Its connector is cut off, and an operator disconnects the awaited instance.
    DisconnectAwaited,
    /// It bans a user as its connection breaks. Needs `rejoin`.
    Ban,
}

impl Fault {
    /// The faults of a round: `chosen`, or else a random order. Those whose feature is missing are left out.
    pub(crate) fn plan(chosen: &[Self], features: &[Feature], rng: &mut Rng) -> Vec<Self> {
        let mut plan = chosen.to_vec();
        if plan.is_empty() {
            plan.extend(
                Self::value_variants()
                    .iter()
                    .filter(|fault| !matches!(fault, Self::Outage | Self::Overlap)),
            );
            plan.extend([Self::Kill, Self::Cut, Self::Stampede]);
            rng.shuffle(&mut plan);
        }
        plan.retain(|it| *it != Self::Ban || features.contains(&Feature::Rejoin));
        plan
    }

    /// Injects the fault into a random node or instance. Returns a description.
    pub(crate) fn inject(
        self,
        stage: &mut Stage,
        population: &Population,
        accounts: &Accounts,
        rng: &mut Rng,
    ) -> Result<String> {
        // A fault that fails early must not change the choices of the next.
        let rng = &mut rng.fork();
        let (service, nodes) = (&stage.service, stage.cluster.len());
        let node = rng.usize(..nodes);
        let other = (node + rng.usize(1..nodes)) % nodes;
        let instance = rng.usize(..INSTANCES);
        let cut = if rng.bool() { Cut::Silent } else { Cut::Broken };
        let mut wait = |range| {
            let millis = rng.u64(range);
            thread::sleep(Duration::from_millis(millis));
            format!("for {millis}")
        };
        let is_drain = matches!(self, Self::Drain | Self::DrainAwaited);
        let at = accounts.now();
        let what = match self {
            Self::Crash => {
                population.crash(instance);
                format!("of instance {instance}")
            }
            Self::Blackout => {
                population.black_out(Some(instance));
                wait(1000..8000);
                population.black_out(None);
                format!("of instance {instance}")
            }
            Self::Stampede => {
                population.stampede();
                "of all".to_owned()
            }
            Self::Takeover => service.take_over()?,
            Self::CutOff => service.cut_off(cut, || wait(500..18000))?,
            Self::Drain | Self::Disconnect => {
                service.active()?;
                end_instance(&stage.cluster[node], "active", is_drain)
            }
            Self::DrainAwaited | Self::DisconnectAwaited => service.cut_off(Cut::Broken, || {
                let what = end_instance(&stage.cluster[node], "awaited", is_drain);
                format!("{}, {what}", wait(2000..6000))
            })?,
            Self::Overlap => overlap::inject(stage, &accounts.log, rng)?,
            Self::Ban => service.ban()?,
            _ => self.inject_into_nodes(stage, accounts, [node, other], rng)?,
        };
        Ok(format!("{self:?} since {at} {what}"))
    }

    fn inject_into_nodes(
        self,
        stage: &mut Stage,
        accounts: &Accounts,
        [node, other]: [usize; 2],
        rng: &mut Rng,
    ) -> Result<String> {
        // No earlier failure may excuse what a graceful restart bounces.
        while self == Self::Term && accounts.is_recovering() {
            thread::sleep(Duration::from_millis(100));
        }
        let (faults, millis) = match self {
            Self::Kill => (vec![NodeFault::Kill(node)], 100..2000),
            Self::Outage => ([node, other].map(NodeFault::Kill).into(), 100..2000),
            Self::Term => (vec![NodeFault::Terminate(node)], 0..1),
            Self::Pause => (vec![NodeFault::Pause(node)], 6000..8000),
            Self::Blink => (vec![NodeFault::Pause(node)], 50..1500),
            Self::Cut => (vec![NodeFault::Cut(node, other, Cut::Silent)], 500..15000),
            Self::Isolate => (vec![NodeFault::Isolate(node, Cut::Silent)], 500..15000),
            Self::Sever => (vec![NodeFault::Other(node)], 1000..8000),
            Self::Reset => (vec![NodeFault::Other(node)], 50..500),
            _ => bail!("{self:?} is no fault of a node"),
        };
        let Stage {
            cluster,
            connectors,
            service,
            ..
        } = stage;
        let connectors = || connectors.iter().chain(&service.connectors);
        let injected = service.disturbed(|| {
            for fault in &faults {
                accounts.log.inject(cluster, *fault)?;
            }
            if matches!(self, Self::Sever | Self::Reset) {
                connectors().for_each(|it| it.sever(node));
            }
            thread::sleep(Duration::from_millis(rng.u64(millis)));
            connectors().for_each(Connector::heal);
            cluster.heal()?;
            // A node that was cut off or paused meets the next fault before it has recovered.
            match self {
                Self::Kill | Self::Outage | Self::Term => cluster.start_all(),
                _ => Ok(()),
            }
        });
        if self == Self::Term {
            // No later failure may excuse a bounce either. The end of the round reports what stays open.
            let end = accounts.now();
            let _ = eventually("outcomes", TIMEOUT, || {
                ensure!(!accounts.has_open_resumable(end));
                Ok(())
            });
        }
        accounts.log.end_all();
        injected.map(|()| format!("{faults:?}"))
    }
}
