//! The features and the faults of one seed.

use std::time::Duration;

use fastrand::Rng;
use switchyard_listener::{Balance, ConflictBehaviour, ConflictScope};

use super::env::{FIRST_COPY, MS, SECOND, Time};

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) nodes: usize,
    pub(super) copies: Vec<Client>,
    pub(super) listener: Listener,
    /// The limits of a packet's delay, and of a node's delay in applying the log.
    pub(super) latency: Time,
    pub(super) lag: Time,
    /// By their start.
    pub(super) faults: Vec<Fault>,
    /// For how long a copy must stay active at the end.
    pub(super) steady: Time,
    pub(super) rng: Rng,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Client {
    /// A connector that runs the component.
    Command,
    /// A component behind a connector.
    Connector,
    Plain,
}

/// The settings of a node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Listener {
    pub(super) balance: Balance,
    pub(super) share: bool,
    pub(super) conflict: ConflictBehaviour,
    pub(super) scope: ConflictScope,
    pub(super) hold: Duration,
    pub(super) ping_timeout: Option<Duration>,
    pub(super) accepts_locally: bool,
    /// All copies seem to have one address.
    pub(super) is_behind_proxy: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Fault {
    pub(super) from: Time,
    pub(super) until: Time,
    pub(super) kind: FaultKind,
}

/// The numbers are machines. What is killed or stopped starts again when the fault ends.
#[derive(Debug, Clone)]
pub(super) enum FaultKind {
    /// SIGKILL for a node or a connector.
    Kill(usize),
    /// SIGKILL for a connector, its watchdog and its command.
    KillAll(usize),
    /// SIGTERM.
    Stop(usize),
    Freeze(usize),
    Suspend(usize),
    /// Blocks these directions.
    Cut(Vec<(usize, usize)>),
    TransferLeadership,
    /// A reload makes the components of a node register again, or revokes their secret.
    Reset(usize),
    Revoke(usize),
    /// A reload changes these settings on all nodes.
    SetBalance(Balance),
    SetHold(Duration),
    /// The uplink that the domain requires is down.
    UplinkDown,
    /// Through a node, an operator drains the instance of a copy, or disconnects all.
    Drain(usize, usize),
    Disconnect(usize),
    Crash(usize),
    /// The component reads nothing and ignores SIGTERM.
    Hang(usize),
    /// No signal reaches the command. If one was sent, it exits when the fault ends.
    Unkillable(usize),
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

fn any_balance(rng: &mut Rng) -> Balance {
    use Balance::{Local, Recipient, Sender, Standby};
    pick(rng, &[Local, Sender, Recipient, Standby, Standby])
}

fn any_hold(rng: &mut Rng) -> Duration {
    Duration::from_secs(pick(rng, &[0, 1, 5, 5, 5, 20]))
}

impl Plan {
    pub(super) fn new(seed: u64) -> Self {
        use Client::{Command, Connector, Plain};
        let rng = &mut Rng::with_seed(seed);
        let (share, balance) = (rng.u8(..3) > 0, any_balance(rng));
        let listener = Listener {
            balance: pick(rng, &[balance, Balance::Standby]),
            share,
            conflict: match !share && rng.bool() {
                true => ConflictBehaviour::KickOld,
                false => ConflictBehaviour::Disconnect,
            },
            scope: match !share && rng.bool() {
                true => ConflictScope::Cluster,
                false => ConflictScope::Node,
            },
            hold: any_hold(rng),
            ping_timeout: pick(rng, &[None, None, Some(3), Some(10)]).map(Duration::from_secs),
            accepts_locally: rng.u8(..6) == 0,
            is_behind_proxy: rng.u8(..4) == 0,
        };
        let clients: &[_] = match rng.u8(..10) {
            0 => &[Plain],
            1 => &[Connector],
            2 => &[Command, Connector, Plain],
            _ => &[Command],
        };
        let mut plan = Self {
            nodes: pick(rng, &[1, 2, 3, 3, 3, 3]),
            copies: (0..pick(rng, &[2, 2, 3]))
                .map(|_| pick(rng, clients))
                .collect(),
            listener,
            latency: pick(rng, &[MS, 10 * MS, 50 * MS]),
            lag: pick(rng, &[MS, 20 * MS, 200 * MS]),
            faults: Vec::new(),
            steady: SECOND * if rng.u8(..20) == 0 { 20 } else { 2 },
            rng: rng.fork(),
        };
        let mut at = rng.u64(..2 * SECOND);
        for _ in 0..pick(rng, &[1, 2, 3, 4, 6, 9]) {
            let pause = pick(rng, &[50 * MS, SECOND, 3 * SECOND, 8 * SECOND]);
            at += rng.u64(..pause);
            plan.add_fault(at, rng);
        }
        // A burst of further faults, before the cluster has recovered.
        if rng.u8(..4) == 0 {
            for _ in 0..8 {
                plan.add_fault(rng.u64(at..at + 12 * SECOND), rng);
            }
            plan.faults.sort_by_key(|it| it.from);
        }
        plan
    }

    fn add_fault(&mut self, from: Time, rng: &mut Rng) {
        let (kind, length) = (self.any_fault(rng), pick(rng, &[1, 3, 12, 20, 32]));
        let length = match kind {
            FaultKind::TransferLeadership
            | FaultKind::Reset(_)
            | FaultKind::Revoke(_)
            | FaultKind::SetBalance(_)
            | FaultKind::SetHold(_)
            | FaultKind::Drain(..)
            | FaultKind::Disconnect(_)
            | FaultKind::Crash(_) => 100 * MS,
            _ => rng.u64(length * SECOND / 4..length * SECOND),
        };
        let until = from + length;
        self.faults.push(Fault { from, until, kind });
    }

    fn any_fault(&self, rng: &mut Rng) -> FaultKind {
        let (nodes, copies) = (0..self.nodes, FIRST_COPY..FIRST_COPY + self.copies.len());
        let node = rng.usize(nodes.clone());
        // The first copy is usually the active one.
        let any_copy = rng.usize(copies.clone());
        let copy = pick(rng, &[FIRST_COPY, any_copy]);
        let mut cut = |machine: usize, others: Vec<usize>| {
            let (outward, inward) = pick(rng, &[(true, true), (true, false), (false, true)]);
            let others = others.into_iter().filter(|it| *it != machine);
            let both = others.flat_map(|it| [(outward, (machine, it)), (inward, (it, machine))]);
            FaultKind::Cut(both.filter(|it| it.0).map(|it| it.1).collect())
        };
        let cuts = [
            cut(copy, nodes.clone().collect()),
            cut(copy, nodes.clone().collect()),
            cut(copy, vec![node]),
            cut(copy, nodes.clone().filter(|it| *it != node).collect()),
            cut(node, nodes.clone().collect()),
            cut(node, nodes.clone().collect()),
            cut(node, nodes.clone().chain(copies.clone()).collect()),
            cut(node, vec![(node + 1) % self.nodes]),
        ];
        // A node and a copy form one side of a partition.
        let (inside, all) = ([node, copy], nodes.clone().chain(copies));
        let outside = all.filter(|it| !inside.contains(it));
        let split = outside.flat_map(|it| [(it, node), (node, it), (it, copy), (copy, it)]);
        let pairs = nodes
            .clone()
            .flat_map(|a| nodes.clone().map(move |b| (a, b)));
        let others = [
            FaultKind::Cut(split.collect()),
            FaultKind::Cut(pairs.filter(|(a, b)| a != b).collect()),
            FaultKind::Kill(node),
            FaultKind::Kill(node),
            FaultKind::Kill(copy),
            FaultKind::KillAll(copy),
            FaultKind::Stop(node),
            FaultKind::Stop(node),
            FaultKind::Stop(copy),
            FaultKind::Freeze(node),
            FaultKind::Freeze(copy),
            FaultKind::Suspend(copy),
            FaultKind::TransferLeadership,
            FaultKind::Reset(node),
            FaultKind::Revoke(node),
            FaultKind::SetBalance(any_balance(rng)),
            FaultKind::SetHold(any_hold(rng)),
            FaultKind::UplinkDown,
            FaultKind::Drain(node, copy),
            FaultKind::Drain(node, copy),
            FaultKind::Disconnect(node),
            FaultKind::Crash(copy),
            FaultKind::Hang(copy),
            FaultKind::Unkillable(copy),
        ];
        let mut all: Vec<_> = cuts.into_iter().chain(others).collect();
        all.swap_remove(rng.usize(..all.len()))
    }
}
