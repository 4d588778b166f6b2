//! The failure table of `docs/guides/high-availability.md`, as records. A test compares the two.

use std::fmt;
use std::time::Duration;

use self::Back::{AfterBackoff, AfterRepair, Pause, UnlessLeader, Within};
use self::Effect::{Login, Rejoin, Restart};
use self::Flows::{All, AtClose, FromDirect, FromGateway, FromUsers, InFlight, OnReturn};
use self::Role::{Between, Connector, Direct, Everybody, Gateway, Uplink};
use crate::campaign::plan::Action::{
    self, Crash, Drain, FillDisk, Freeze, Kill, MissReload, Partition, PowerLoss, StallDisk, Stop,
};
use crate::campaign::plan::Target::{self, ActiveCopy, AllNodes, Server, UplinkNode};
use crate::campaign::plan::{Packets, Peers};

pub(crate) struct Row {
    pub(crate) event: &'static str,
    /// The ways to cause it. A node's number stands for any node.
    pub(crate) faults: &'static [(Action, Target)],
    /// Who is affected, and until when. The first matching role counts.
    pub(super) back: &'static [(Role, Back)],
    pub(super) bounces: &'static [Flows],
    pub(super) losses: &'static [Flows],
    pub(super) effects: &'static [Effect],
}

/// How a sender or receiver depends on what has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Its connector was on that node.
    Connector,
    /// It was connected to that node itself.
    Direct,
    /// It is the server, and has failed or had its uplink on that node.
    Uplink,
    /// It is the gateway, and has failed.
    Gateway,
    /// It is on one of the two nodes, and the stanza's other party is on the other.
    Between,
    /// Any of the first three.
    Everybody,
}

/// When service is back, in milliseconds.
#[derive(Debug, Clone, Copy)]
pub(super) enum Back {
    Within(u64),
    /// The second time applies if the node was the leader.
    UnlessLeader(u64, u64),
    /// The work moves at some time, which delays a stanza by this much.
    Pause(u64),
    AfterRepair(u64),
    /// TCP's pauses between retransmissions grow for as long as the fault lasts.
    AfterBackoff,
}

/// Some of the affected stanzas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flows {
    All,
    /// Those that were unacknowledged at the fault.
    InFlight,
    FromUsers,
    FromGateway,
    FromDirect,
    /// To a direct component just after the repair, when its node may still use the old connection.
    OnReturn,
    /// The last ones of a direct component, which crossed the end of its stream. Nothing can follow that.
    AtClose,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// The gateway's process ends if the fault lasts for this many seconds.
    Restart(u64),
    /// The gateway's stream ends.
    Login,
    /// Users are told that they have left their rooms.
    Rejoin,
}

const NODE: Target = Target::Node(0);

const fn cut_from(peers: Peers) -> Action {
    Partition(peers, Packets::All)
}

pub(crate) static ROWS: [Row; 17] = [
    Row {
        event: "A node is stopped, drained or upgraded.",
        faults: &[(Stop, NODE), (Drain, NODE)],
        back: &[(Everybody, Pause(500))],
        bounces: &[],
        losses: &[],
        effects: &[],
    },
    Row {
        event: "A node crashes, or exits because its disk is full.",
        faults: &[(Kill, NODE), (Kill, UplinkNode), (FillDisk, NODE)],
        back: &[
            (Uplink, UnlessLeader(1000, 3000)),
            (Everybody, Within(3000)),
        ],
        bounces: &[InFlight, FromUsers],
        losses: &[FromDirect],
        effects: &[],
    },
    Row {
        event: "A node hangs, or loses power or its network.",
        faults: &[
            (Freeze, NODE),
            (PowerLoss, NODE),
            (PowerLoss, UplinkNode),
            (cut_from(Peers::Everybody), NODE),
        ],
        back: &[
            (Connector, Within(6000)),
            (Uplink, Within(4000)),
            (Direct, UnlessLeader(12_000, 13_000)),
        ],
        bounces: &[All, OnReturn],
        losses: &[FromDirect],
        effects: &[],
    },
    Row {
        event: "A node is cut off from the other nodes only.",
        faults: &[(cut_from(Peers::Nodes), NODE)],
        back: &[
            (Connector, Within(6000)),
            (Uplink, Within(4000)),
            (Direct, AfterRepair(3000)),
        ],
        bounces: &[All],
        losses: &[],
        effects: &[],
    },
    Row {
        event: "A node's disk stalls.",
        faults: &[(StallDisk, NODE)],
        back: &[(Everybody, Pause(500))],
        bounces: &[],
        losses: &[],
        effects: &[],
    },
    Row {
        event: "A node has missed a reload.",
        faults: &[(MissReload, NODE)],
        back: &[],
        bounces: &[],
        losses: &[],
        effects: &[],
    },
    Row {
        event: "The uplink's node loses its route to the server.",
        faults: &[(cut_from(Peers::Server), UplinkNode)],
        back: &[(Uplink, Within(15_000))],
        bounces: &[All],
        losses: &[],
        effects: &[Login],
    },
    Row {
        event: "Two nodes cannot reach each other.",
        faults: &[
            (cut_from(Peers::OneNode), NODE),
            (Partition(Peers::OneNode, Packets::Outgoing), NODE),
        ],
        back: &[(Between, Within(6000))],
        bounces: &[],
        losses: &[],
        effects: &[],
    },
    Row {
        event: "Two or all nodes crash.",
        faults: &[(Kill, Target::OtherNodes(0)), (Kill, AllNodes)],
        back: &[(Everybody, AfterRepair(3000))],
        bounces: &[All],
        losses: &[FromDirect, FromGateway],
        effects: &[Restart(5), Rejoin],
    },
    Row {
        event: "All nodes are stopped.",
        faults: &[(Stop, AllNodes)],
        back: &[(Everybody, AfterRepair(3000))],
        bounces: &[All],
        losses: &[AtClose],
        effects: &[Restart(12)],
    },
    Row {
        event: "The gateway's connector is stopped.",
        faults: &[(Stop, ActiveCopy)],
        back: &[(Gateway, Within(3000))],
        bounces: &[],
        losses: &[],
        effects: &[Restart(0)],
    },
    Row {
        event: "The gateway crashes.",
        faults: &[(Crash, ActiveCopy)],
        back: &[(Gateway, Within(1000))],
        bounces: &[InFlight],
        losses: &[InFlight],
        effects: &[Restart(0)],
    },
    Row {
        event: "The gateway [hangs](#hung-components).",
        faults: &[(Freeze, ActiveCopy)],
        back: &[(Gateway, Within(33_000))],
        bounces: &[All],
        losses: &[],
        effects: &[Restart(30)],
    },
    Row {
        event: "The gateway's machine loses power or its network.",
        faults: &[
            (PowerLoss, ActiveCopy),
            (cut_from(Peers::Nodes), ActiveCopy),
        ],
        back: &[(Gateway, Within(13_000))],
        bounces: &[All],
        losses: &[InFlight],
        effects: &[Restart(0)],
    },
    Row {
        event: "The server restarts.",
        faults: &[(Kill, Server)],
        back: &[(Uplink, AfterRepair(2000))],
        bounces: &[InFlight, FromUsers],
        losses: &[InFlight],
        effects: &[Login, Rejoin],
    },
    Row {
        event: "The server hangs.",
        faults: &[(Freeze, Server)],
        back: &[(Uplink, AfterRepair(1000))],
        bounces: &[],
        losses: &[],
        effects: &[],
    },
    Row {
        event: "No node reaches the server.",
        faults: &[(cut_from(Peers::Nodes), Server)],
        back: &[(Uplink, AfterBackoff)],
        bounces: &[],
        losses: &[],
        effects: &[],
    },
];

impl Row {
    /// When service is back for everybody, if the fault begins at `start` and ends at `repair`.
    pub(crate) fn back_by(&self, start: Duration, repair: Duration) -> Duration {
        let times = self.back.iter().map(|(_, it)| it.by(start, repair, true));
        times.fold(start, Duration::max)
    }
}

impl Back {
    pub(super) fn by(self, start: Duration, repair: Duration, was_leader: bool) -> Duration {
        let millis = Duration::from_millis;
        match self {
            UnlessLeader(_, time) if was_leader => start + millis(time),
            Within(time) | UnlessLeader(time, _) => start + millis(time),
            Pause(time) | AfterRepair(time) => repair + millis(time),
            AfterBackoff => repair + (repair - start) + millis(1000),
        }
    }
}

impl fmt::Display for Back {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |millis: u64| format!("{} s", millis as f64 / 1000.0);
        out.write_str(&match *self {
            Within(time) => seconds(time),
            UnlessLeader(time, leader) => {
                format!("{} (leader {})", seconds(time), seconds(leader))
            }
            Pause(time) => format!("a pause of {}", seconds(time)),
            AfterRepair(time) => format!("the repair + {}", seconds(time)),
            AfterBackoff => "twice the fault's length + 1 s".to_owned(),
        })
    }
}

impl fmt::Display for Row {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let back = self.back.iter().map(|(role, back)| match role {
            Connector => format!("connectors: {back}"),
            Direct => format!("direct: {back}"),
            Uplink => format!("uplink: {back}"),
            Gateway => format!("gateway: {back}"),
            Between => format!("between them: {back}"),
            Everybody if self.back.len() > 1 => format!("others: {back}"),
            Everybody => back.to_string(),
        });
        let flows = |flows: &Flows| match flows {
            All => "all",
            InFlight => "in flight",
            FromUsers => "from users",
            FromGateway => "from the gateway",
            FromDirect => "from direct",
            OnReturn => "on return",
            AtClose => "at the close",
        };
        let effects = self.effects.iter().map(|effect| match effect {
            Restart(0) => "restart".to_owned(),
            Restart(seconds) => format!("restart after {seconds} s"),
            Login => "login".to_owned(),
            Rejoin => "rejoin".to_owned(),
        });
        let cells = [
            Vec::from_iter(back).join(", "),
            Vec::from_iter(self.bounces.iter().map(flows)).join(", "),
            Vec::from_iter(self.losses.iter().map(flows)).join(", "),
            Vec::from_iter(effects).join(", "),
        ];
        let cells = cells.map(|cell| if cell.is_empty() { "–".into() } else { cell });
        write!(out, "| {} | {} |", self.event, cells.join(" | "))
    }
}

#[test]
fn the_guide_prints_these_rows() -> anyhow::Result<()> {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let guide = std::fs::read_to_string(root.join("docs/guides/high-availability.md"))?;
    let table = guide.lines().skip_while(|it| !it.starts_with("| Event |"));
    let printed = Vec::from_iter(table.skip(2).take_while(|it| it.starts_with('|')));
    let rows = Vec::from_iter(ROWS.iter().map(Row::to_string));
    anyhow::ensure!(printed == rows, "the rows are:\n{}", rows.join("\n"));
    Ok(())
}
