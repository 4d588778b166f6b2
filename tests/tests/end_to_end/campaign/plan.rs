//! What a seed selects. All times count from the start of the simulation.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;

pub(super) const SECOND: Duration = Duration::from_secs(1);
/// Users must be served within this time.
pub(super) const SERVICE_LIMIT: Duration = Duration::from_secs(30);
/// The default of `ping_timeout` (contract B6).
const HANG_TIMEOUT: Duration = Duration::from_secs(30);
/// The `ping_timeout` that some plans write. [`SERVICE_LIMIT`] includes this much for a hang.
pub(super) const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// A connector stops a command that has not connected for this long: the default of `--timeout`, and
/// the time until SIGKILL.
pub(super) const START_TIME: Duration = Duration::from_secs(62);
/// A client repeats a join that has had no response for this long.
pub(super) const JOIN_TIMEOUT: Duration = Duration::from_secs(15);
/// By now the deployment is complete, and its idle traffic has been measured.
pub(super) const TRAFFIC_START: Duration = Duration::from_secs(18);

#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) setup: Setup,
    pub(super) gateway: Gateway,
    pub(super) traffic: Traffic,
    /// In order of time.
    pub(super) steps: Vec<Step>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Setup {
    pub(super) nodes: usize,
    pub(super) has_small_budgets: bool,
    /// One more line for the `[[component]]`.
    pub(super) key: &'static str,
    /// The node that has missed a reload, and what its file says instead.
    pub(super) stale: Option<(usize, StaleFile)>,
    pub(super) copies: usize,
    /// Whether connectors run the copies. Otherwise these connect to the nodes themselves.
    pub(super) has_connectors: bool,
    /// The node that each copy tries first.
    pub(super) first_nodes: [usize; 2],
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
    pub(super) end: Duration,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    pub(super) at: Duration,
    pub(super) action: Action,
    pub(super) target: Target,
    /// `None` if the fault never heals.
    pub(super) lasts: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Kill,
    Stop,
    PowerLoss,
    Freeze,
    /// Kills a gateway, but not its connector.
    Crash,
    Partition(Peers, Packets),
    StallDisk,
    FillDisk,
    Reload,
    RollingRestart,
}

/// The other side of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Peers {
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

impl Plan {
    pub(super) fn from_seed(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let (setup, gateway) = (Setup::random(rng), Gateway::random(rng));
        let mut steps: Vec<Step> = Vec::new();
        let mut at = TRAFFIC_START + 5 * SECOND;
        for _ in 0..rng.usize(1..=3) {
            at += millis(rng, 200..16_000);
            let mut step = Step::random(rng, &setup, at);
            // Service must be possible in the end, so that every message can have its outcome.
            let has_spare = match step.target {
                Target::AllNodes | Target::Server => false,
                Target::ActiveCopy => setup.copies > 1 && step.action != Action::Crash,
                _ => setup.nodes > 1,
            };
            // Nothing shows that such a gateway hangs, so its standby never serves (contract B6).
            let is_undetectable = (step.action, step.target, gateway.behaviour)
                == (Action::Freeze, Target::ActiveCopy, Behaviour::DeafToPings);
            if has_spare
                && steps.iter().all(|step| step.lasts.is_some())
                && percent(rng, 40)
                && !is_undetectable
            {
                step.lasts = None;
            }
            steps.push(step);
        }
        let has_burst = gateway.behaviour == Behaviour::Batching || percent(rng, 25);
        let crashes = matches!(
            gateway.behaviour,
            Behaviour::CrashesOnMessage | Behaviour::CrashesOnJoin | Behaviour::CrashesAfterJoin
        );
        let [burst, poison] = [has_burst, crashes]
            .map(|occurs| occurs.then(|| TRAFFIC_START + millis(rng, 4000..30_000)));
        let changes = steps
            .iter()
            .map(|step| match (step.action, step.target, step.lasts) {
                (Action::Freeze, Target::ActiveCopy, None) => {
                    step.at + setup.hang_timeout() - PING_TIMEOUT
                }
                _ => step.at + step.lasts.unwrap_or_default(),
            });
        let last_change = changes.chain(burst).chain(poison).fold(at, Duration::max);
        // A slow gateway needs this long to catch up, and only then can status be judged.
        // Its backlog grows with the outage.
        let outage = steps
            .iter()
            .filter_map(|step| step.lasts)
            .max()
            .unwrap_or_default();
        let catch_up = match gateway.behaviour {
            Behaviour::Batching => 30 * SECOND + outage,
            Behaviour::Slow => outage,
            _ => Duration::ZERO,
        };
        let traffic = Traffic {
            seed: rng.u64(..),
            crowd: if setup.has_small_budgets {
                pick(rng, &[0, 80, 120])
            } else {
                0
            },
            burst,
            poison,
            end: last_change + SERVICE_LIMIT + catch_up + 8 * SECOND,
        };
        Self {
            setup,
            gateway,
            traffic,
            steps,
        }
    }

    /// The same plan on a poor network. Consecutive seeds take turns among the conditions.
    pub(super) fn on_poor_network(seed: u64) -> Self {
        let mut plan = Self::from_seed(seed);
        plan.setup.network = Some(match seed % 3 {
            0 => PoorNetwork::SilentNameServer,
            1 => PoorNetwork::DeadAddress,
            _ => PoorNetwork::SlowLine(plan.setup.first_nodes[0]),
        });
        plan
    }
}

impl Setup {
    fn random(rng: &mut Rng) -> Self {
        let (nodes, copies) = (pick(rng, &[1, 3, 3, 3, 3]), pick(rng, &[1, 2, 2]));
        let keys = [
            "balance = \"sender\"",
            "balance = \"recipient\"",
            "hold = 20000",
            "ping_timeout = 10000",
        ];
        let files = [
            StaleFile::NoTable,
            StaleFile::NoTable,
            StaleFile::OldSecret,
            StaleFile::OldServer,
        ];
        Self {
            nodes,
            has_small_budgets: percent(rng, 35),
            key: if percent(rng, 20) {
                pick(rng, &keys)
            } else {
                ""
            },
            stale: (nodes > 1 && percent(rng, 25)).then(|| (rng.usize(..nodes), pick(rng, &files))),
            copies,
            has_connectors: percent(rng, 70),
            first_nodes: [rng.usize(..nodes), rng.usize(..nodes)],
            network: None,
        }
    }

    pub(super) fn is_standby(&self) -> bool {
        !self.key.starts_with("balance")
    }

    pub(super) fn has_written_timeout(&self) -> bool {
        self.key.starts_with("ping_timeout")
    }

    pub(super) fn hang_timeout(&self) -> Duration {
        match self.has_written_timeout() {
            true => PING_TIMEOUT,
            false => HANG_TIMEOUT,
        }
    }

    pub(super) fn stale_file(&self, node: usize) -> Option<StaleFile> {
        self.stale
            .and_then(|(stale, file)| (stale == node).then_some(file))
    }
}

impl Gateway {
    fn random(rng: &mut Rng) -> Self {
        let behaviour = match rng.u8(..20) {
            0..8 => Behaviour::Prompt,
            8..11 => Behaviour::Slow,
            11..14 => Behaviour::Batching,
            14..16 => Behaviour::DeafToPings,
            16 => Behaviour::CrashesOnMessage,
            17 => Behaviour::CrashesAfterJoin,
            _ => Behaviour::CrashesOnJoin,
        };
        Self {
            behaviour,
            start_time: millis(rng, 50..1500),
            load_time: millis(rng, 500..1500) * rng.u32(..2),
            join_time: match behaviour {
                Behaviour::Batching => Duration::ZERO,
                _ => millis(rng, 50..2000),
            },
        }
    }
}

impl Step {
    fn random(rng: &mut Rng, setup: &Setup, at: Duration) -> Self {
        use Action::{
            Crash, FillDisk, Freeze, Kill, Partition, PowerLoss, Reload, RollingRestart, StallDisk,
            Stop,
        };
        let packets = pick(rng, &[Packets::Incoming, Packets::Outgoing, Packets::All]);
        let peers = match setup.nodes {
            1 => pick(rng, &[Peers::Server, Peers::Everybody]),
            _ => pick(
                rng,
                &[
                    Peers::OneNode,
                    Peers::Nodes,
                    Peers::Server,
                    Peers::Everybody,
                ],
            ),
        };
        let any = Target::Node(rng.usize(..setup.nodes));
        let node = pick(
            rng,
            &[
                any,
                Target::Leader,
                Target::UplinkNode,
                Target::GatewayNode,
                Target::GatewayNode,
            ],
        );
        let cut_off = Partition(Peers::Nodes, packets);
        let (target, actions): (_, &[_]) = match rng.u8(..20) {
            0..5 => (node, &[Kill, Stop, PowerLoss, Freeze]),
            5..8 => (node, &[Partition(peers, packets)]),
            8..11 => (node, &[StallDisk, StallDisk, FillDisk]),
            11..14 => (
                Target::AllNodes,
                &[
                    Reload,
                    Reload,
                    RollingRestart,
                    RollingRestart,
                    RollingRestart,
                    Kill,
                    Stop,
                    StallDisk,
                ],
            ),
            14..18 => (
                Target::ActiveCopy,
                &[Crash, Crash, Kill, Stop, PowerLoss, Freeze, cut_off],
            ),
            _ => (Target::Server, &[Kill, Kill, PowerLoss, Freeze, cut_off]),
        };
        let action = pick(rng, actions);
        let lasts = match action {
            Reload | Crash => Duration::ZERO,
            RollingRestart => 10 * SECOND,
            _ if percent(rng, 35) => millis(rng, 500..8000),
            _ => millis(rng, 8000..40_000),
        };
        Self {
            at,
            action,
            target,
            lasts: Some(lasts),
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "plan:\n  {:?}\n  {:?}\n  {:?}",
            self.setup, self.gateway, self.traffic
        )?;
        for step in &self.steps {
            write!(
                out,
                "\n  at {:?}: {:?} of {:?}",
                step.at, step.action, step.target
            )?;
            match step.lasts {
                Some(time) => write!(out, " for {time:?}")?,
                None => write!(out, ", which never heals")?,
            }
        }
        Ok(())
    }
}
