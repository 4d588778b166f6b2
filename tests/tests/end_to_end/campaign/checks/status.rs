//! Check 5: `status` agrees with what users experience (contract A9).

use std::collections::BTreeMap;
use std::time::Duration;

use super::carriers::Carriers;
use super::report::{Anomaly, Report};
use super::timeline::{FAILOVER, NEVER, Outage, STEP, Span, Timeline};
use crate::campaign::plan::{SECOND, TRAFFIC_START};
use crate::campaign::record::{Belief, Event, Fault, Host, Message};

/// `status` must show an outage after this time.
const OUTAGE: Duration = Duration::from_secs(20);
/// The time for the next stanza or probe, and for five seconds without a response.
const DETECTION: Duration = Duration::from_secs(8);
/// It must show a recovery after this time.
const RECOVERY: Duration = Duration::from_secs(10);
/// Users write at least this often, so they notice a change this much later.
const PAUSE: Duration = Duration::from_secs(3);
/// A holder stops writing this long before its connection is replaced, if the first successor cannot
/// reach the server (contract U14).
const HANDOVER: Duration = Duration::from_millis(2250);
/// A command that is replaced takes no traffic during its drain (contract B5). Users notice a longer one.
const DRAIN: Duration = Duration::from_secs(2);

pub(super) fn check(timeline: &Timeline<'_>, report: &mut Report) {
    let (exchanges, mut verified) = (exchanges(timeline), 0);
    let moves = timeline
        .entries
        .iter()
        .filter(|(_, event)| matches!(event, Event::Attached { .. }));
    let moves = Vec::from_iter(moves.map(|(at, _)| *at));
    for (at, event) in timeline.entries {
        let Event::Status { node, state, .. } = event else {
            continue;
        };
        let around = |time| Span(at.saturating_sub(time), *at + PAUSE);
        let (long, short) = (around(OUTAGE), around(RECOVERY));
        let is_out = long.0 >= TRAFFIC_START
            && !exchanges
                .iter()
                .any(|(_, replied)| replied.is_some_and(|time| long.contains(time)));
        let recent: Vec<_> = exchanges
            .iter()
            .filter(|(sent, _)| short.contains(*sent))
            .collect();
        let works = recent.len() >= 5
            && short
                .steps()
                .all(|time| timeline.is_healthy(Host::Server, time))
            && recent
                .iter()
                .all(|(sent, replied)| replied.is_some_and(|time| time < *sent + 2 * SECOND));
        // An interruption can be too short for any user to notice.
        let moment = Span::before(*at, PAUSE);
        // Users who are out of their rooms send no messages. A report is recorded up to a step late.
        let asked = at.saturating_sub(STEP);
        let works = works
            && timeline
                .runs
                .values()
                .any(|run| Span(run.connected, run.span.1).contains(asked))
            && (timeline.uplinks.iter()).any(|(_, open)| open.contains(asked))
            && !timeline.runs.values().any(|run| {
                run.connected < NEVER && Span(moment.0, *at + DRAIN).contains(run.span.1)
            })
            && !timeline
                .uplinks
                .iter()
                .any(|(_, open)| Span(moment.0, *at + HANDOVER).contains(open.1))
            && !moves
                .iter()
                .any(|time| Span(asked, *at + SECOND).contains(*time));
        let is_in_new_batch = timeline
            .busy
            .iter()
            .any(|busy| long.contains(busy.0) && busy.1 > *at);
        match &**state {
            "ok" if is_out => report.judge(
                Anomaly::new("status is ok in an outage", *at, event),
                &[
                    (
                        timeline.has_undetectable_hang(long),
                        "A9: a gateway that never replied to a ping looks idle",
                    ),
                    (
                        is_in_new_batch
                            || is_newly_frozen(timeline, *at)
                            || has_just_lost_power(timeline, *at)
                            || was_lost_unnoticed(timeline, *at),
                        "A9: the gateway has been silent for less than 20 seconds",
                    ),
                    (
                        has_server_returned(timeline, *at),
                        "A9: the server has only just returned",
                    ),
                    (
                        has_holder_missed_silence(timeline, *at),
                        "A9, U7: the server fell silent during a freeze of the holder, which has just ended",
                    ),
                    (
                        was_silence_unpublished(timeline, *node, *at),
                        "A9: the server has been silent for less than 20 seconds, and the quorum has just returned",
                    ),
                    (
                        has_outage_changed_cause(timeline, *at),
                        "A9: the gateway is back, and its uplink has only just fallen silent",
                    ),
                    (
                        is_between_outages(timeline, *at),
                        "A9: one outage has just ended, and the next has yet to begin",
                    ),
                    (
                        lets_users_back_in(timeline, *at),
                        "A9: the outage is over, and users are joining their rooms again",
                    ),
                ],
            ),
            "down" | "unknown" | "" if works => report.judge(
                Anomaly::new("status is down while users are served", *at, event),
                &[
                    (
                        short
                            .steps()
                            .any(|time| !timeline.is_in_quorum(*node, time)),
                        "A9: the node has no quorum",
                    ),
                    (
                        // The nodes take a moment to reconnect.
                        moment
                            .steps()
                            .any(|time| is_served_in_isolation(timeline, *node, time)),
                        "A9, R6: only a node that is cut off from this one serves the users",
                    ),
                    (
                        has_missed_move(timeline, *node, &moves, *at),
                        "A9, C3: a node without a leader awaits an instance that has just moved",
                    ),
                    (
                        has_started_behind_partition(timeline, *node, *at),
                        "A9: the node has just started behind a partition, and has no detour yet",
                    ),
                ],
            ),
            _ => verified += usize::from(is_out || works),
        }
    }
    report.verified("status reports", verified, 1);
}

/// Whether `node` has only just started, and is cut off from a peer. If that is the leader, the node joins
/// after a transfer of the leadership, and only then links to the peer through a third node.
fn has_started_behind_partition(timeline: &Timeline<'_>, node: usize, at: Duration) -> bool {
    let (host, mut peers) = (Host::Node(node), 0..timeline.plan.setup.nodes);
    peers.any(|peer| timeline.are_separated(host, Host::Node(peer), at))
        && timeline.outages.iter().any(|outage| {
            outage.host == host
                && (outage.is_crash() || outage.fault == Fault::Stopped)
                && Span::before(at, FAILOVER).contains(outage.span.1)
        })
}

/// Whether the uplink or a gateway connected just before `at`, and just afterwards a machine failed or a
/// node's exit ended the quorum. No user need have written in between.
fn is_between_outages(timeline: &Timeline<'_>, at: Duration) -> bool {
    let uplinks = timeline.uplinks.iter().map(|(_, open)| *open);
    let runs = timeline
        .runs
        .values()
        .map(|run| Span(run.connected, run.span.1));
    let is_new = |open: Span| Span::before(at, PAUSE).contains(open.0) && open.contains(at);
    let next = Span(at, at + PAUSE);
    uplinks.chain(runs).any(is_new)
        && timeline.outages.iter().any(|outage| {
            outage.is_failure_of(|_| true) && next.contains(outage.span.0)
                || timeline.has_stopped(outage.host, next) && !timeline.quorum_reaches(&[], next.1)
        })
}

/// Whether a room accepts a user just after `at`. Users who are out of their rooms write only after that.
fn lets_users_back_in(timeline: &Timeline<'_>, at: Duration) -> bool {
    timeline.entries.iter().any(|(time, event)| {
        matches!(event, Event::Believes(_, Belief::Inside)) && Span(at, at + PAUSE).contains(*time)
    })
}

/// Whether a gateway has only just frozen, or did so while its node was frozen, which has just thawed.
fn is_newly_frozen(timeline: &Timeline<'_>, at: Duration) -> bool {
    let freezes = || {
        timeline
            .outages
            .iter()
            .filter(|outage| outage.fault == Fault::Frozen)
    };
    let recent = Span::before(at, DETECTION);
    freezes().any(|copy| {
        let is_hiding = |outage: &Outage| {
            outage
                .span
                .overlaps(Span(copy.span.0, copy.span.0 + DETECTION))
                && recent.contains(outage.span.1)
                && Carriers::new(timeline)
                    .nodes(copy.host, recent)
                    .into_iter()
                    .any(|node| outage.host == Host::Node(node))
        };
        matches!(copy.host, Host::Copy(_))
            && copy.span.contains(at)
            && (recent.contains(copy.span.0) || freezes().any(is_hiding))
    })
}

/// Whether a connected gateway has only just lost its power, which is as silent as a freeze. Its node
/// can notice that only while it is not frozen itself.
fn has_just_lost_power(timeline: &Timeline<'_>, at: Duration) -> bool {
    let recent = Span::before(at, DETECTION);
    timeline.runs.values().any(|run| {
        let was_hidden = timeline.any(Span(run.span.1, run.span.1 + DETECTION), |outage| {
            (Some(outage.host), outage.fault) == (run.node.map(Host::Node), Fault::Frozen)
                && recent.contains(outage.span.1)
        });
        run.connected < NEVER
            && (recent.contains(run.span.1) || was_hidden)
            && timeline.has(run.host, Fault::PoweredOff, run.span.1)
    })
}

/// Whether a copy has only just been cut off, or within the last 20 seconds while no traffic could show that.
fn was_lost_unnoticed(timeline: &Timeline<'_>, at: Duration) -> bool {
    timeline.runs.values().any(|run| {
        timeline.outages.iter().any(|outage| {
            let cut = outage.span.0;
            let had_no_traffic = || {
                !timeline.quorum_reaches(&[Host::Server], cut)
                    && Span(cut.max(at.saturating_sub(DETECTION)), at)
                        .steps()
                        .chain([at])
                        .any(|time| timeline.quorum_reaches(&[Host::Server], time))
            };
            run.node
                .is_some_and(|node| outage.separates(run.host, Host::Node(node)))
                && run.span.contains(cut)
                && Span::before(at, OUTAGE).contains(cut)
                && outage.effect().contains(at)
                && (Span::before(at, DETECTION).contains(cut) || had_no_traffic())
        })
    })
}

/// Whether the uplink's holder has no quorum and cannot talk to `node`, which must take it for dead.
fn is_served_in_isolation(timeline: &Timeline<'_>, node: usize, at: Duration) -> bool {
    timeline.uplinks.iter().any(|(uplink, open)| {
        open.contains(at)
            && timeline.is_isolated(uplink.node, at)
            && timeline.are_separated(Host::Node(uplink.node), Host::Node(node), at)
    })
}

/// Whether a copy has just moved while a new partition can have cut `node` off from the leader. The
/// node's stanzas wait until it sees the move, but too briefly for users to notice.
fn has_missed_move(timeline: &Timeline<'_>, node: usize, moves: &[Duration], at: Duration) -> bool {
    let is_cut_from_peer = timeline.outages.iter().any(|outage| {
        Span::before(at, RECOVERY).contains(outage.span.0)
            && (0..timeline.plan.setup.nodes)
                .any(|peer| outage.separates(Host::Node(node), Host::Node(peer)))
    });
    is_cut_from_peer && (moves.iter()).any(|time| Span::before(at, 2 * SECOND).contains(*time))
}

/// Whether the server has only just become reachable again. Its users may still be logging in, and a
/// second fault shows only once there is traffic.
fn has_server_returned(timeline: &Timeline<'_>, at: Duration) -> bool {
    let is_reached = |time| timeline.quorum_reaches(&[Host::Server], time);
    let steps = Span::before(at, DETECTION).steps().chain([at]);
    // One that thaws returns its old probes, even if it can no longer receive.
    let is_heard = |time| {
        timeline.uplinks.iter().any(|(uplink, open)| {
            open.contains(time)
                && !timeline.has(Host::Server, Fault::CutFrom(Host::Node(uplink.node)), time)
        })
    };
    let has_thawed = timeline.outages.iter().any(|outage| {
        (outage.host, outage.fault) == (Host::Server, Fault::Frozen)
            && Span::before(at, DETECTION).contains(outage.span.1)
            && is_heard(outage.span.1)
    });
    has_thawed || steps.skip_while(|time| is_reached(*time)).any(is_reached)
}

/// Whether the last holder has just thawed, and lost the server meanwhile, less than 20 seconds ago.
/// For a single node it can be longer ago, because nobody else was there to notice.
fn has_holder_missed_silence(timeline: &Timeline<'_>, at: Duration) -> bool {
    let last = timeline.uplinks.iter().rfind(|(_, open)| open.0 <= at);
    let holder = last.map(|(uplink, _)| Host::Node(uplink.node));
    timeline.outages.iter().any(|freeze| {
        let is_silent = |time| {
            !timeline.is_healthy(Host::Server, time)
                || timeline.are_separated(freeze.host, Host::Server, time)
        };
        let since = match timeline.plan.setup.nodes {
            1 => freeze.span.0,
            _ => freeze.span.0.max(at.saturating_sub(OUTAGE)),
        };
        (Some(freeze.host), freeze.fault) == (holder, Fault::Frozen)
            && Span::before(at, DETECTION).contains(freeze.span.1)
            && is_silent(freeze.span.1)
            && !Span(since, freeze.span.1).steps().all(is_silent)
    })
}

/// Whether the server fell silent less than 20 seconds ago, and the holder has had no quorum to tell
/// `node` of that until just now.
fn was_silence_unpublished(timeline: &Timeline<'_>, node: usize, at: Duration) -> bool {
    let mut moment = Span::before(at, PAUSE).steps();
    moment.any(|time| !timeline.quorum_reaches(&[], time))
        && timeline.uplinks.iter().any(|(uplink, open)| {
            timeline.active(at).any(|outage| {
                uplink.node != node
                    && open.contains(outage.span.0)
                    && Span::before(at, OUTAGE).contains(outage.span.0)
                    && (outage.host == Host::Server
                        || outage.separates(Host::Node(uplink.node), Host::Server))
            })
        })
}

/// Whether a gateway has just connected, ended a batch or recovered from a fault, while the uplink has
/// a fault that is too new to show.
fn has_outage_changed_cause(timeline: &Timeline<'_>, at: Duration) -> bool {
    let recent = Span::before(at, DETECTION);
    let is_newly_silent = timeline.uplinks.iter().any(|(uplink, open)| {
        timeline.outages.iter().any(|outage| {
            // The record has the server's view. Without power, it cannot tell the node of the close.
            let last_open = match outage.fault {
                Fault::PoweredOff => outage.span.0,
                _ => at,
            };
            open.contains(last_open)
                && recent.contains(outage.span.0)
                && (outage.host == Host::Server
                    || outage.separates(Host::Node(uplink.node), Host::Server))
        })
    });
    let connections = timeline.runs.values().map(|run| run.connected);
    let recoveries = timeline
        .outages
        .iter()
        .filter(|outage| {
            let mut runs = timeline.runs.values();
            runs.any(|run| run.host == outage.host && run.span.contains(outage.span.1))
        })
        .map(|outage| outage.span.1);
    let mut returns = connections
        .chain(recoveries)
        .chain(timeline.busy.iter().map(|busy| busy.1));
    is_newly_silent && returns.any(|time| recent.contains(time))
}

/// When each message was sent, and when its reply arrived.
fn exchanges(timeline: &Timeline<'_>) -> Vec<(Duration, Option<Duration>)> {
    let mut exchanges = BTreeMap::new();
    for (at, event) in timeline.entries {
        match event {
            Event::Sent(message, _) if !message.is_reply => {
                exchanges.insert(
                    Message {
                        is_reply: true,
                        ..*message
                    },
                    (*at, None),
                );
            }
            Event::Arrived(reply, _) => {
                exchanges
                    .entry(*reply)
                    .and_modify(|(_, replied)| *replied = Some(*at));
            }
            _ => {}
        }
    }
    exchanges.into_values().collect()
}
