//! The periods that a record implies: faults, gateway runs, and who could reach whom.

use std::collections::BTreeMap;
use std::iter;
use std::time::Duration;

use crate::campaign::plan::{Behaviour, Plan, SECOND, START_TIME, TRAFFIC_START};
use crate::campaign::record::{Entry, Event, Exit, Fault, Host, RunId, Uplink};

/// The end of whatever outlasts the run.
pub(super) const NEVER: Duration = Duration::from_secs(1_000_000);
/// An upper bound on the time that a stanza or a signal takes if nothing delays it.
pub(super) const TRANSIT: Duration = Duration::from_millis(100);
/// The time in which the cluster replaces a silent node (contract B4).
pub(super) const FAILOVER: Duration = Duration::from_secs(12);
/// The time that the systemd unit gives a node to stop (contract S12).
const STOP_TIME: Duration = Duration::from_secs(60);
/// A node whose disk stalls for longer ends its connections (contract R8).
pub(super) const TOLERATED_STALL: Duration = Duration::from_secs(10);
/// The interval at which conditions are sampled.
pub(super) const STEP: Duration = Duration::from_millis(250);
/// How long a node waits for the handshake of a server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// A period, including both ends.
#[derive(Debug, Clone, Copy)]
pub(super) struct Span(pub(super) Duration, pub(super) Duration);

impl Span {
    pub(super) fn before(end: Duration, length: Duration) -> Self {
        Self(end.saturating_sub(length), end)
    }

    pub(super) fn contains(self, time: Duration) -> bool {
        self.0 <= time && time <= self.1
    }

    pub(super) fn overlaps(self, other: Self) -> bool {
        self.0 <= other.1 && other.0 <= self.1
    }

    pub(super) fn length(self) -> Duration {
        self.1.saturating_sub(self.0)
    }

    pub(super) fn steps(self) -> impl Iterator<Item = Duration> {
        iter::successors(Some(self.0), |time| Some(*time + STEP))
            .take_while(move |time| *time <= self.1)
    }
}

pub(super) struct Outage {
    pub(super) host: Host,
    pub(super) fault: Fault,
    pub(super) span: Span,
}

impl Outage {
    /// Whether the process has lost its memory without warning.
    pub(super) fn is_crash(&self) -> bool {
        matches!(self.fault, Fault::Killed | Fault::PoweredOff)
    }

    /// From when a node with this fault closes its connections.
    pub(super) fn closes_at(&self) -> Option<Duration> {
        match self.fault {
            Fault::Stopped | Fault::Killed | Fault::PoweredOff => Some(self.span.0),
            Fault::StalledDisk => {
                Some(self.span.0 + TOLERATED_STALL).filter(|at| *at <= self.span.1)
            }
            Fault::FullDisk | Fault::Frozen | Fault::CutFrom(_) => None,
        }
    }

    /// Whether a host that `is_affected` selects has crashed, hangs or loses packets.
    pub(super) fn is_failure_of(&self, is_affected: impl Fn(Host) -> bool) -> bool {
        match self.fault {
            Fault::CutFrom(peer) => is_affected(self.host) || is_affected(peer),
            Fault::Killed | Fault::PoweredOff | Fault::Frozen => is_affected(self.host),
            Fault::Stopped | Fault::StalledDisk | Fault::FullDisk => false,
        }
    }

    pub(super) fn separates(&self, one: Host, other: Host) -> bool {
        [(one, Fault::CutFrom(other)), (other, Fault::CutFrom(one))]
            .contains(&(self.host, self.fault))
    }

    /// Includes TCP's backoff after lost packets, which can last as long as the loss did.
    pub(super) fn effect(&self) -> Span {
        match self.fault {
            Fault::CutFrom(_) | Fault::PoweredOff => {
                Span(self.span.0, self.span.1 + self.span.length() + SECOND)
            }
            _ => Span(self.span.0, self.span.1 + TRANSIT),
        }
    }
}

pub(super) struct Run {
    pub(super) host: Host,
    pub(super) span: Span,
    pub(super) connected: Duration,
    /// Its node, if it has no connector.
    pub(super) node: Option<usize>,
    pub(super) exit: Option<Exit>,
}

pub(super) struct Timeline<'a> {
    pub(super) plan: &'a Plan,
    pub(super) entries: &'a [Entry],
    pub(super) outages: Vec<Outage>,
    pub(super) runs: BTreeMap<RunId, Run>,
    pub(super) uplinks: Vec<(Uplink, Span)>,
    /// When a gateway was working through a backlog.
    pub(super) busy: Vec<Span>,
    pub(super) end: Duration,
}

impl<'a> Timeline<'a> {
    pub(super) fn new(plan: &'a Plan, entries: &'a [Entry]) -> Self {
        let mut timeline = Self {
            plan,
            entries,
            outages: Vec::new(),
            runs: BTreeMap::new(),
            uplinks: Vec::new(),
            busy: Vec::new(),
            end: entries.last().map_or(TRAFFIC_START, |(at, _)| *at),
        };
        for (index, (at, event)) in entries.iter().enumerate() {
            let until = |end: Event| {
                Span(
                    *at,
                    entries[index..]
                        .iter()
                        .find(|(_, later)| *later == end)
                        .map_or(NEVER, |(at, _)| *at),
                )
            };
            match *event {
                Event::Fault(host, fault) => timeline.outages.push(Outage {
                    host,
                    fault,
                    span: until(Event::Healed(host, fault)),
                }),
                Event::Exited(host) => {
                    // A node that has failed to write shuts down, even if its disk is freed meanwhile.
                    let cause = timeline.outages.iter_mut().find(|outage| {
                        (outage.host, outage.fault) == (host, Fault::FullDisk)
                            && outage.span.overlaps(Span::before(*at, STOP_TIME))
                    });
                    if let Some(cause) = cause {
                        cause.span.1 = cause.span.1.max(*at);
                    }
                    // The supervisor notices an exit only at its next tick.
                    let span = Span::before(*at, STEP);
                    timeline.outages.push(Outage {
                        host,
                        fault: Fault::Killed,
                        span,
                    });
                }
                Event::UplinkOpened(uplink) => timeline
                    .uplinks
                    .push((uplink, until(Event::UplinkClosed(uplink)))),
                Event::Busy(_, time) => timeline.busy.push(Span(*at, *at + time)),
                Event::Started { run, copy } => {
                    timeline.runs.insert(
                        run,
                        Run {
                            host: Host::Copy(copy),
                            span: Span(*at, NEVER),
                            connected: NEVER,
                            node: None,
                            exit: None,
                        },
                    );
                }
                Event::Connected { run, node } => {
                    timeline
                        .runs
                        .entry(run)
                        .and_modify(|run| (run.connected, run.node) = (*at, node));
                }
                Event::Ended(run, ref exit) => {
                    timeline
                        .runs
                        .entry(run)
                        .and_modify(|run| (run.span.1, run.exit) = (*at, Some(exit.clone())));
                }
                _ => {}
            }
        }
        // A gateway's freeze ends with its process.
        for outage in timeline
            .outages
            .iter_mut()
            .filter(|outage| outage.fault == Fault::Frozen && matches!(outage.host, Host::Copy(_)))
        {
            let Span(froze, thawed) = outage.span;
            let mut runs = timeline.runs.values().filter(|run| run.host == outage.host);
            outage.span.1 = match runs.find(|run| froze <= run.span.1 && run.span.0 < thawed) {
                Some(run) if run.span.0 <= froze => run.span.1.min(thawed),
                // Its service manager always runs one, which froze before it could record its start.
                None if !plan.setup.has_connectors => thawed,
                _ => froze,
            };
        }
        timeline
    }

    /// Whether a selected fault had an effect during `span`.
    pub(super) fn any(&self, span: Span, select: impl Fn(&Outage) -> bool) -> bool {
        self.outages
            .iter()
            .any(|outage| outage.effect().overlaps(span) && select(outage))
    }

    pub(super) fn active(&self, time: Duration) -> impl Iterator<Item = &Outage> {
        self.outages
            .iter()
            .filter(move |outage| outage.span.contains(time))
    }

    pub(super) fn has(&self, host: Host, fault: Fault, time: Duration) -> bool {
        self.active(time)
            .any(|outage| (outage.host, outage.fault) == (host, fault))
    }

    pub(super) fn is_healthy(&self, host: Host, time: Duration) -> bool {
        self.active(time)
            .all(|outage| outage.host != host || matches!(outage.fault, Fault::CutFrom(_)))
    }

    fn can_talk(&self, one: Host, other: Host, time: Duration) -> bool {
        self.is_healthy(one, time)
            && self.is_healthy(other, time)
            && !self.are_separated(one, other, time)
    }

    pub(super) fn are_separated(&self, one: Host, other: Host, time: Duration) -> bool {
        self.active(time).any(|outage| outage.separates(one, other))
    }

    /// Whether `node` reaches too few healthy nodes for a quorum, whatever its own state.
    pub(super) fn is_isolated(&self, node: usize, time: Duration) -> bool {
        let nodes = self.plan.setup.nodes;
        let peers = (0..nodes).filter(|peer| *peer != node).map(Host::Node);
        let is_reached = |peer: &Host| {
            self.is_healthy(*peer, time) && !self.are_separated(Host::Node(node), *peer, time)
        };
        peers.filter(is_reached).count() < nodes / 2
    }

    pub(super) fn is_in_quorum(&self, node: usize, time: Duration) -> bool {
        let nodes = self.plan.setup.nodes;
        (0..nodes)
            .filter(|peer| self.can_talk(Host::Node(node), Host::Node(*peer), time))
            .count()
            > nodes / 2
    }

    /// Whether `node` cannot pass its stanzas on to a quorum. A stalled disk alone does not keep it
    /// from that (contract R8).
    pub(super) fn is_cut_off(&self, node: usize, time: Duration) -> bool {
        let own = Host::Node(node);
        let is_harmless = |outage: &Outage| {
            !outage.host.is_node() || (outage.host, outage.fault) == (own, Fault::StalledDisk)
        };
        let has_links = self.plan.setup.nodes > 1 && self.active(time).all(is_harmless);
        !self.is_in_quorum(node, time) && !has_links
    }

    /// Whether one node of a quorum, with a current file, can talk to all of `hosts`.
    pub(super) fn quorum_reaches(&self, hosts: &[Host], time: Duration) -> bool {
        (0..self.plan.setup.nodes).any(|node| {
            self.plan.setup.stale_file(node).is_none()
                && self.is_in_quorum(node, time)
                && hosts
                    .iter()
                    .all(|host| self.can_talk(Host::Node(node), *host, time))
        })
    }

    /// For how much of `span` no quorum could talk to `hosts`.
    pub(super) fn time_without_quorum(&self, hosts: &[Host], span: Span) -> Duration {
        STEP * Span(span.0, span.1.min(self.end))
            .steps()
            .filter(|time| !self.quorum_reaches(hosts, *time))
            .count() as u32
    }

    /// When the lease of a node that had failed by `time` has expired. That needs a quorum, and each
    /// new one starts the wait again.
    pub(super) fn lease_expiry(&self, time: Duration) -> Duration {
        let mut expiry = time + FAILOVER;
        for step in Span(time, self.end).steps() {
            if step > expiry {
                break;
            }
            if !self.quorum_reaches(&[], step) {
                expiry = step + FAILOVER;
            }
        }
        expiry
    }

    pub(super) fn can_serve(&self, time: Duration) -> bool {
        (0..self.plan.setup.copies)
            .any(|copy| self.quorum_reaches(&[Host::Server, Host::Copy(copy)], time))
    }

    pub(super) fn poisonings(&self) -> impl Iterator<Item = &Run> {
        self.runs
            .values()
            .filter(|run| run.exit == Some(Exit::Poisoned))
    }

    /// When a gateway has handled the input that it had at `time`, and reads again.
    pub(super) fn end_of_backlog(&self, time: Duration) -> Duration {
        self.busy
            .iter()
            .fold(time, |end, busy| match busy.0 <= end + TRANSIT {
                true => end.max(busy.1),
                false => end,
            })
    }

    /// The same for the gateway on `copy`, which may also be frozen.
    pub(super) fn next_read(&self, copy: Host, time: Duration) -> Duration {
        let time = self.end_of_backlog(time);
        self.active(time)
            .find(|outage| (outage.host, outage.fault) == (copy, Fault::Frozen))
            .map_or(time, |freeze| self.end_of_backlog(self.read_after(freeze)))
    }

    /// When a gateway reads again after `freeze`, which postpones the rest of its batch.
    pub(super) fn read_after(&self, freeze: &Outage) -> Duration {
        let batches = self.busy.iter().filter(|busy| busy.contains(freeze.span.0));
        let rest = batches.map(|busy| busy.1 - freeze.span.0).max();
        freeze.span.1 + rest.unwrap_or_default()
    }

    /// Whether the process of `node` stays [cut off](Self::is_cut_off) after `time`.
    pub(super) fn never_returns(&self, node: usize, time: Duration) -> bool {
        let ends = self.outages.iter().filter(|outage| {
            outage.host == Host::Node(node)
                && (outage.is_crash() || outage.fault == Fault::Stopped)
                && time <= outage.span.1
        });
        let end = ends
            .map(|outage| outage.span.0.max(time))
            .min()
            .unwrap_or(self.end);
        Span(time, end)
            .steps()
            .all(|time| self.is_cut_off(node, time))
    }

    /// The length of `span` without the time that a gateway spent on a backlog.
    pub(super) fn time_not_busy(&self, span: Span) -> Duration {
        let is_free = |time: &Duration| !self.busy.iter().any(|busy| busy.contains(*time));
        STEP * span.steps().filter(is_free).count() as u32
    }

    /// For how much of `span` a connector had to wait for a command that froze before it connected.
    /// A working one can take as long to start, and check 3 forbids ending that.
    pub(super) fn time_in_frozen_start(&self, span: Span) -> Duration {
        let is_waiting = |time: &Duration| {
            self.runs.values().any(|run| {
                let end = (run.span.0 + START_TIME).min(run.span.1).min(run.connected);
                Span(run.span.0, end).contains(*time) && self.has(run.host, Fault::Frozen, *time)
            })
        };
        let steps = span.steps().filter(is_waiting).count() as u32;
        STEP * steps * u32::from(self.plan.setup.has_connectors && self.plan.setup.is_standby())
    }

    /// Whether a gateway hung during `span` that had never replied to a ping, and no other could show
    /// that it should (contract B6). A standby's command does not run, and by default a sole copy
    /// without a connector gets no pings.
    pub(super) fn has_undetectable_hang(&self, span: Span) -> bool {
        let (setup, gateway) = (self.plan.setup, self.plan.gateway);
        let is_pinged = setup.copies > 1 || setup.has_connectors || setup.has_written_timeout();
        self.any(span, |outage| {
            let was_loading = self.runs.values().any(|run| {
                let loading = Span(run.connected, run.connected + gateway.load_time);
                run.host == outage.host && loading.contains(outage.span.0)
            });
            matches!((outage.host, outage.fault), (Host::Copy(_), Fault::Frozen))
                && (gateway.behaviour == Behaviour::DeafToPings
                    || !is_pinged
                    || was_loading && setup.has_connectors && setup.is_standby())
        })
    }

    /// Whether the server wrote to a connection that was silent at `time`, and had to be given up.
    pub(super) fn was_dead(&self, uplink: Uplink, time: Duration) -> bool {
        let node = Host::Node(uplink.node);
        let connection = self
            .uplinks
            .iter()
            .find(|(other, span)| *other == uplink && span.contains(time));
        let Some(&(_, open)) = connection.filter(|(_, open)| open.1 < NEVER) else {
            return false;
        };
        let is_down = |outage: &Outage| {
            outage.host == node && (outage.is_crash() || outage.fault == Fault::Frozen)
        };
        let was_silent = self.any(Span(time, time + TRANSIT), |outage| {
            open.contains(outage.span.0)
                && (is_down(outage) || outage.separates(node, Host::Server))
        });
        // A frozen server does not notice a graceful exit either.
        let has_stopped = self.has_stopped(node, Span(open.0, time));
        let was_silent =
            was_silent || has_stopped || self.crashed(Span(open.0, time), |host| host == node);
        // A healthy node must keep its connection while no node reaches the server (contract U7).
        // A partition hides from the server that the node has closed it since.
        let cuts = self.outages.iter().filter(|outage| {
            outage.effect().contains(time) && outage.separates(node, Host::Server)
        });
        let start = cuts.fold(time, |start, cut| start.min(cut.span.0));
        let silence = Span(start.min(open.1.saturating_sub(FAILOVER)), open.1);
        let may_end = silence.steps().chain([open.1]).any(|time| {
            !self.is_in_quorum(uplink.node, time)
                || !self.can_talk(node, Host::Server, time)
                    && self.quorum_reaches(&[Host::Server], time)
        });
        // The server may not learn for a long time that the process has ended.
        let has_ended = self.outages.iter().any(|outage| {
            outage.host == node
                && (outage.is_crash() || outage.fault == Fault::Stopped)
                && open.contains(outage.span.0)
        });
        was_silent && (may_end || has_ended) || self.was_open_for_server_only(uplink, open, time)
    }

    /// Whether the node has never got the server's handshake, or has closed the connection without a
    /// quorum while the server was frozen. The server writes to it at `time` all the same.
    fn was_open_for_server_only(&self, uplink: Uplink, open: Span, time: Duration) -> bool {
        let mut outages = self
            .outages
            .iter()
            .filter(|outage| outage.host == Host::Server);
        outages.any(|outage| match outage.fault {
            Fault::CutFrom(peer) => {
                peer == Host::Node(uplink.node)
                    && outage.span.contains(open.0)
                    && outage.span.contains(open.0 + CONNECT_TIMEOUT)
            }
            Fault::Frozen => {
                Span(outage.span.1, outage.span.1 + STEP).contains(open.1)
                    && time >= outage.span.1
                    && !self.is_in_quorum(uplink.node, time)
            }
            _ => false,
        })
    }

    /// Whether the process of `host` exited gracefully during `span`.
    pub(super) fn has_stopped(&self, host: Host, span: Span) -> bool {
        (self.entries.iter())
            .any(|(at, event)| span.contains(*at) && *event == Event::HasStopped(host))
    }

    /// Whether a selected host crashed during `span`.
    pub(super) fn crashed(&self, span: Span, select: impl Fn(Host) -> bool) -> bool {
        self.outages
            .iter()
            .any(|outage| outage.is_crash() && select(outage.host) && span.contains(outage.span.0))
    }
}
