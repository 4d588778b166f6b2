//! What a seed selects. All times count from the start of the simulation.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;

use super::checks::table::{ROWS, Row};
use super::record::Bot;
use crate::uplink_acks::server::Conflict;

pub(super) const SECOND: Duration = Duration::from_secs(1);
/// By now the deployment is complete, and its idle traffic has been measured.
pub(super) const TRAFFIC_START: Duration = Duration::from_secs(14);
/// By now the users are in their rooms.
const FIRST_FAULT: Duration = Duration::from_secs(20);
/// The bots write at multiples of this time.
pub(super) const ROUND: Duration = Duration::from_millis(500);
/// Everything must be healthy this long after overlapping faults have healed.
const RECOVERY: Duration = Duration::from_secs(30);
/// The same after a single fault, counted from when its row has service back.
const STRICT_RECOVERY: Duration = Duration::from_secs(12);
/// The traffic goes on for this long afterwards.
const LAST_TRAFFIC: Duration = Duration::from_secs(3);
/// The time in which a join can crash a gateway three times (contract J5).
const POISON_TIME: Duration = Duration::from_secs(20);

#[derive(Clone)]
pub(super) struct Plan {
    /// In strict mode, the row of the only step.
    pub(super) row: Option<&'static Row>,
    pub(super) setup: Setup,
    pub(super) gateway: Gateway,
    pub(super) traffic: Traffic,
    /// In order of time.
    pub(super) steps: Vec<Step>,
    /// When the last fault ends. Stale files are corrected then.
    pub(super) healed: Duration,
    /// From when everything must be healthy.
    pub(super) healthy: Duration,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Setup {
    pub(super) nodes: usize,
    pub(super) has_small_budgets: bool,
    /// One more line for the gateway's `[[component]]`.
    pub(super) key: &'static str,
    /// The node that has missed a reload, and what its file says instead.
    pub(super) stale: Option<(usize, StaleFile)>,
    pub(super) copies: usize,
    /// Whether connectors run the copies. Otherwise these connect to the nodes themselves.
    pub(super) has_connectors: bool,
    /// The node that each copy tries first.
    pub(super) first_nodes: [usize; 2],
    /// Whether the uplink starts on another node than the first, which is the leader.
    pub(super) is_uplink_apart: bool,
    /// Whether all bots have a `[[component]]`. The pool always has one.
    pub(super) declares_bots: bool,
    pub(super) conflict: Conflict,
    pub(super) has_module: bool,
    /// With one, the nodes know each other and the server by host name.
    pub(super) network: Option<PoorNetwork>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PoorNetwork {
    /// The first of two.
    SilentNameServer,
    /// The first address of each host name drops packets.
    DeadAddress,
    /// That of this node.
    SlowLine(usize),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StaleFile {
    NoTable,
    OldSecret,
    OldServer,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Gateway {
    pub(super) behaviour: Behaviour,
    /// From its start until it connects.
    pub(super) start_time: Duration,
    /// From its handshake until it reads.
    pub(super) load_time: Duration,
    /// From reading a join until accepting it.
    pub(super) join_time: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Behaviour {
    Prompt,
    /// Until [`Plan::healed`].
    Slow,
    /// Slow, and writes nothing until it has handled a whole read, as slixmpp does.
    Batching,
    DeafToPings,
    CrashesOnMessage,
    CrashesOnJoin,
    /// Accepts the join first.
    CrashesAfterJoin,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Traffic {
    pub(super) seed: u64,
    /// Silent users whose joins are large enough to congest a small outbox when they are replayed.
    pub(super) crowd: usize,
    /// When one user sends many messages at once.
    pub(super) burst: Option<Duration>,
    /// When a user sends the input on which the gateway crashes.
    pub(super) poison: Option<Duration>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    pub(super) at: Duration,
    pub(super) action: Action,
    pub(super) target: Target,
    pub(super) lasts: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Kill,
    Stop,
    Drain,
    PowerLoss,
    Freeze,
    Suspend,
    /// Kills a gateway, but not its connector.
    Crash,
    Partition(Peers, Packets),
    StallDisk,
    FillDisk,
    /// Does nothing, because [`Setup::stale`] is the fault.
    MissReload,
    RotateSecret,
    /// Reloads the gateway with `balance = "sender"`, and afterwards as it was.
    ChangePolicy,
    RollingRestart,
    /// The bot stops reading, and the others send it large messages.
    StallReceiver(Bot),
}

/// The other side of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Peers {
    /// The next node.
    OneNode,
    Nodes,
    Server,
    Everybody,
}

/// Which of the target's packets are lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Packets {
    Incoming,
    Outgoing,
    All,
}

/// A role, which is resolved when the step is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    Node(usize),
    Leader,
    UplinkNode,
    GatewayNode,
    /// All nodes but this one.
    OtherNodes(usize),
    AllNodes,
    ActiveCopy,
    Server,
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.usize(..choices.len())]
}

fn percent(rng: &mut Rng, chance: u8) -> bool {
    rng.u8(..100) < chance
}

pub(super) fn millis(rng: &mut Rng, range: Range<u64>) -> Duration {
    Duration::from_millis(rng.u64(range))
}

/// A time within `rounds` after `start`. Mostly, the bots' stanzas are on their way then.
fn moment(rng: &mut Rng, start: Duration, rounds: u32) -> Duration {
    let latest = pick(rng, &[20, 20, 500]);
    start + ROUND * rng.u32(..rounds) + millis(rng, 0..latest)
}

fn some_node(rng: &mut Rng, nodes: usize) -> Target {
    use Target::{GatewayNode, Leader, Node, UplinkNode};
    let any = Node(rng.usize(..nodes));
    pick(rng, &[any, Leader, GatewayNode, UplinkNode, UplinkNode])
}

impl Plan {
    /// The set-up of the failure table and one of its faults. Consecutive seeds take turns among these.
    pub(super) fn strict(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed).fork();
        let cases = (ROWS.iter()).flat_map(|row| row.faults.iter().map(move |it| (row, *it)));
        let cases: Vec<_> = cases.collect();
        let (row, (action, target)) = cases[(seed % cases.len() as u64) as usize];
        // The row's own node numbers stand for any node.
        let target = match target {
            Target::Node(_) => some_node(rng, 3),
            Target::OtherNodes(_) => Target::OtherNodes(rng.usize(..3)),
            _ => target,
        };
        let at = moment(rng, FIRST_FAULT, 6);
        let lasts = match action {
            Action::Crash => Duration::ZERO,
            _ if percent(rng, 25) => millis(rng, 500..8000),
            _ => (row.back_by(at, at) - at).max(12 * SECOND) + millis(rng, 2000..12_000),
        };
        let mut setup = Setup::of_table(rng);
        if action == Action::MissReload {
            setup.stale = Some(StaleFile::random(rng, 3));
        }
        let healed = at + lasts;
        Self {
            row: Some(row),
            setup,
            gateway: Gateway::new(rng, Behaviour::Prompt),
            traffic: Traffic {
                seed: rng.u64(..),
                crowd: 0,
                burst: None,
                poison: None,
            },
            steps: vec![Step {
                at,
                action,
                target,
                lasts,
            }],
            healed,
            healthy: row.back_by(at, healed).max(healed) + STRICT_RECOVERY,
        }
    }

    /// Any set-up, and two or three faults that mostly overlap.
    pub(super) fn loose(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed).fork();
        let (setup, behaviour) = (Setup::random(rng), Behaviour::random(rng));
        let mut start = FIRST_FAULT;
        let mut steps = Vec::new();
        for _ in 0..rng.usize(2..=3) {
            let at = moment(rng, start, 1);
            steps.push(Step::random(rng, &setup, at));
            start += ROUND * rng.u32(2..24);
        }
        let has_burst = behaviour == Behaviour::Batching || percent(rng, 25);
        let crashes = matches!(
            behaviour,
            Behaviour::CrashesOnMessage | Behaviour::CrashesOnJoin | Behaviour::CrashesAfterJoin
        );
        let [burst, poison] = [has_burst, crashes]
            .map(|occurs| occurs.then(|| TRAFFIC_START + millis(rng, 4000..20_000)));
        let ends = steps.iter().map(|step| step.at + step.lasts).chain(burst);
        let ends = ends.chain(poison.map(|at| at + POISON_TIME));
        let healed = ends.max().unwrap_or_default();
        // A server that keeps a stale connection ends it at TCP's next retransmission. The pauses between
        // those grow for as long as packets are lost.
        let loses_packets = |it: &&Step| {
            matches!(
                it.action,
                Action::PowerLoss | Action::Suspend | Action::Partition(..)
            )
        };
        let first_loss = steps
            .iter()
            .find(loses_packets)
            .filter(|_| setup.conflict != Conflict::KickOld);
        let backoff = first_loss.map_or(Duration::ZERO, |step| healed - step.at);
        let traffic = Traffic {
            seed: rng.u64(..),
            crowd: pick(rng, &[0, 80, 120]) * usize::from(setup.has_small_budgets),
            burst,
            poison,
        };
        Self {
            row: None,
            setup,
            gateway: Gateway::new(rng, behaviour),
            traffic,
            steps,
            healed,
            healthy: healed + backoff + RECOVERY,
        }
    }

    /// A loose plan on a poor network. Consecutive seeds take turns among the conditions.
    pub(super) fn on_poor_network(seed: u64) -> Self {
        let mut plan = Self::loose(seed);
        plan.setup.network = Some(match seed % 3 {
            0 => PoorNetwork::SilentNameServer,
            1 => PoorNetwork::DeadAddress,
            _ => PoorNetwork::SlowLine(plan.setup.first_nodes[0]),
        });
        plan
    }

    pub(super) fn traffic_end(&self) -> Duration {
        self.healthy + LAST_TRAFFIC
    }

    /// The step with this action that lasts at `time`.
    pub(super) fn step_at(&self, action: Action, time: Duration) -> Option<&Step> {
        let mut steps = self.steps.iter().filter(|step| step.action == action);
        steps.find(|step| (step.at..step.at + step.lasts).contains(&time))
    }
}

impl Setup {
    fn of_table(rng: &mut Rng) -> Self {
        Self {
            nodes: 3,
            has_small_budgets: false,
            key: "",
            stale: None,
            copies: 2,
            has_connectors: true,
            first_nodes: [rng.usize(..3), rng.usize(..3)],
            is_uplink_apart: rng.bool(),
            declares_bots: rng.bool(),
            conflict: Conflict::KickOld,
            has_module: percent(rng, 85),
            network: None,
        }
    }

    fn random(rng: &mut Rng) -> Self {
        let nodes = pick(rng, &[1, 3, 3, 3, 3, 3]);
        let keys = [
            "balance = \"sender\"",
            "balance = \"recipient\"",
            "hold = 20000",
            "ping_timeout = 10000",
        ];
        let conflict = match rng.u8(..10) {
            0 => Conflict::Refuse,
            1 => Conflict::Share,
            _ => Conflict::KickOld,
        };
        Self {
            nodes,
            has_small_budgets: percent(rng, 30),
            key: match percent(rng, 20) {
                true => pick(rng, &keys),
                false => "",
            },
            stale: (nodes > 1 && percent(rng, 25)).then(|| StaleFile::random(rng, nodes)),
            copies: pick(rng, &[1, 2, 2]),
            has_connectors: percent(rng, 70),
            first_nodes: [rng.usize(..nodes), rng.usize(..nodes)],
            is_uplink_apart: nodes > 1 && rng.bool(),
            declares_bots: rng.bool(),
            conflict,
            has_module: conflict != Conflict::Share && percent(rng, 85),
            network: None,
        }
    }

    pub(super) fn bots(&self) -> Vec<Bot> {
        let on_nodes = (0..self.nodes).flat_map(|node| [Bot::Direct(node), Bot::Relayed(node)]);
        on_nodes.chain([Bot::Pooled(0), Bot::Pooled(1)]).collect()
    }

    pub(super) fn stale_file(&self, node: usize) -> Option<StaleFile> {
        self.stale
            .and_then(|(stale, file)| (stale == node).then_some(file))
    }
}

impl StaleFile {
    fn random(rng: &mut Rng, nodes: usize) -> (usize, Self) {
        let files = [Self::NoTable, Self::OldSecret, Self::OldServer];
        (rng.usize(..nodes), pick(rng, &files))
    }
}

impl Behaviour {
    fn random(rng: &mut Rng) -> Self {
        match rng.u8(..20) {
            0..9 => Self::Prompt,
            9..12 => Self::Slow,
            12..14 => Self::Batching,
            14..16 => Self::DeafToPings,
            16 => Self::CrashesOnMessage,
            17 => Self::CrashesAfterJoin,
            _ => Self::CrashesOnJoin,
        }
    }
}

impl Gateway {
    fn new(rng: &mut Rng, behaviour: Behaviour) -> Self {
        Self {
            behaviour,
            start_time: millis(rng, 50..1000),
            load_time: millis(rng, 300..1000) * rng.u32(..2),
            join_time: match behaviour {
                Behaviour::Batching => Duration::ZERO,
                _ => millis(rng, 50..1500),
            },
        }
    }
}

impl Step {
    fn random(rng: &mut Rng, setup: &Setup, at: Duration) -> Self {
        use Action::{
            ChangePolicy, Crash, Drain, FillDisk, Freeze, Kill, Partition, PowerLoss,
            RollingRestart, RotateSecret, StallDisk, StallReceiver, Stop, Suspend,
        };
        use Peers::{Everybody, Nodes, OneNode, Server};
        let packets = pick(rng, &[Packets::Incoming, Packets::Outgoing, Packets::All]);
        let peers = match setup.nodes {
            1 => pick(rng, &[Server, Everybody]),
            _ => pick(rng, &[OneNode, Nodes, Server, Everybody]),
        };
        let (node, cut_off) = (some_node(rng, setup.nodes), Partition(Nodes, packets));
        let (target, actions): (_, &[_]) = match rng.u8(..22) {
            0..6 => (node, &[Kill, Stop, Drain, PowerLoss, Freeze, Suspend]),
            6..9 => (node, &[Partition(peers, packets)]),
            9..11 => (node, &[StallDisk, StallDisk, FillDisk]),
            11..13 => (Target::AllNodes, &[RollingRestart, Kill, Stop, StallDisk]),
            13..15 => (Target::AllNodes, &[RotateSecret, ChangePolicy]),
            15 => (node, &[StallReceiver(pick(rng, &setup.bots()))]),
            16..20 => (
                Target::ActiveCopy,
                &[Crash, Kill, Stop, PowerLoss, Freeze, Suspend, cut_off],
            ),
            _ => (Target::Server, &[Kill, Kill, PowerLoss, Freeze, cut_off]),
        };
        let action = pick(rng, actions);
        let lasts = match action {
            RotateSecret | Crash => Duration::ZERO,
            RollingRestart => 15 * SECOND,
            _ if percent(rng, 30) => millis(rng, 500..8000),
            _ => millis(rng, 8000..24_000),
        };
        Self {
            at,
            action,
            target,
            lasts,
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { setup, gateway, .. } = self;
        write!(
            out,
            "plan:\n  {setup:?}\n  {gateway:?}\n  {:?}",
            self.traffic
        )?;
        for step in &self.steps {
            write!(out, "\n  {step:?}")?;
        }
        write!(out, "\n  healthy from {:?}", self.healthy)
    }
}
