//! The windows in which the contract allows a message to be lost.

use std::time::Duration;

use super::carriers::Carriers;
use super::report::Exemption;
use super::timeline::{
    FAILOVER, NEVER, Outage, Run, STEP, Span, TOLERATED_STALL, TRANSIT, Timeline,
};
use crate::campaign::plan::{PING_TIMEOUT, SECOND};
use crate::campaign::record::{Event, Exit, Fault, Host, Message, Place, RunId, Session, Uplink};

/// The default `hold` of an uplink (contract U8).
const UPLINK_HOLD: Duration = Duration::from_secs(30);
/// The time until the next ping, and until that makes an instance count as behind (contract B6).
const UNTIL_BEHIND: Duration = Duration::from_secs(2);
/// A gateway whose TCP is silent gets stanzas for at most this long (contract B3).
const DISCONNECTION: Duration = Duration::from_secs(5);
/// The shortest time until a gateway without power is disconnected.
const EARLIEST_DISCONNECTION: Duration = Duration::from_secs(2);

pub(super) fn lost_message(
    timeline: &Timeline<'_>,
    carriers: &Carriers<'_>,
    message: &Message,
    uplink: Uplink,
    span: Span,
) -> Vec<Exemption> {
    let runs = || timeline.runs.values();
    let copies = Vec::from_iter((0..timeline.plan.setup.copies).map(Host::Copy));
    // A partition hides a node's crash from the holder, although the gateway has noticed it.
    let recently = Span::before(span.0, FAILOVER);
    let mut recent_nodes = copies
        .iter()
        .flat_map(|copy| carriers.nodes(*copy, recently));
    let is_crash_hidden = recent_nodes.any(|node| {
        timeline.crashed(recently, |host| host == Host::Node(node))
            && timeline.are_separated(Host::Node(node), Host::Node(uplink.node), span.0)
    });
    // Later messages pass one that was sent to a failed node, which bounces with its lease (C5).
    let met_failed_node =
        is_crash_hidden || carriers.failed(&copies, Span(span.0, span.0 + TRANSIT));
    let until_bounce = match met_failed_node {
        true => Span(span.0, span.1.max(timeline.lease_expiry(span.0))),
        false => span,
    };
    // A frozen holder reads it only when it thaws.
    let read = timeline
        .active(span.0)
        .find(|outage| (outage.host, outage.fault) == (Host::Node(uplink.node), Fault::Frozen))
        .map_or(span.0, |freeze| freeze.span.1);
    let is_frozen_over_it = |outage: &Outage| {
        let is_unhandled = |at| {
            let is_in_batch = |busy: &Span| busy.contains(at) && busy.contains(outage.span.0);
            // It takes a moment to reach the gateway.
            outage.span.overlaps(Span(at, at + TRANSIT / 10))
                || timeline.busy.iter().any(is_in_batch)
        };
        outage.fault == Fault::Frozen
            && copies.contains(&outage.host)
            && (is_unhandled(span.0) || is_unhandled(read))
    };
    let could_bounce = met_failed_node
        || timeline.outages.iter().any(is_frozen_over_it)
        || copies
            .iter()
            .any(|copy| !timeline.is_healthy(*copy, span.0))
        || !runs().any(|run| Span(run.connected, run.span.1).contains(span.0));
    let lost_its_bounce = could_bounce
        && timeline.uplinks.iter().any(|(route, _)| {
            until_bounce
                .steps()
                .any(|time| timeline.was_dead(*route, time))
        });
    // A silent uplink keeps a bounce only while the server's process lasts (contract U7).
    let outlived_the_server = could_bounce
        && timeline.uplinks.iter().any(|(route, open)| {
            let is_silent = |time| {
                timeline.are_separated(Host::Node(route.node), Host::Server, time)
                    || !timeline.is_healthy(Host::Server, time)
            };
            open.contains(until_bounce.1)
                && timeline.crashed(Span::before(open.1, TRANSIT), |host| host == Host::Server)
                && Span(until_bounce.1, open.1).steps().all(is_silent)
        });
    // After a partition, TCP's next retransmission decides when the holder gets it, and all that follows it.
    let retransmitted = (timeline.outages.iter())
        .filter(|outage| outage.effect().contains(span.0))
        .filter(|outage| outage.separates(Host::Server, Host::Node(uplink.node)))
        .fold(span.0, |at, cut| at.max(cut.effect().1));
    // The messages of a hung gateway must bounce (contract B6).
    let was_unread = runs().any(|run| {
        // A gateway that has started and is not busy reads its input at once.
        let reading = Span(
            run.connected + 5 * SECOND,
            run.span.1.saturating_sub(2 * SECOND),
        );
        let had_time = reading.contains(span.0)
            && reading.contains(timeline.end_of_backlog(span.0))
            && reading.contains(retransmitted)
            && !timeline.busy.iter().any(|busy| busy.contains(run.span.1));
        !had_time
            && !went_to_other_copy(timeline, carriers, message, span.0, run)
            && run.connected < run.span.1
            && Span(span.0, timeline.end_of_backlog(span.1))
                .overlaps(Span(run.span.1, run.span.1 + TRANSIT / 10))
            && !timeline.has(run.host, Fault::Frozen, span.0)
    });
    let lost_node_of = |copy: Host, during: Span| {
        carriers.nodes(copy, during).into_iter().any(|node| {
            timeline.crashed(during, |host| host == Host::Node(node))
                || carriers.were_silent(&[copy], during)
                    && misses_its_users(timeline, node, during.1)
        })
    };
    let left_node_unsuspected = |copy: Host| {
        let early = Span(span.0, span.0 + UNTIL_BEHIND);
        carriers.were_silent(&[copy], early) && carriers.nodes(copy, early).len() > 1
    };
    // Only its node had the copies of what a frozen gateway had acknowledged.
    let was_unconfirmed = timeline.outages.iter().any(|outage| {
        is_frozen_over_it(outage)
            && (lost_node_of(
                outage.host,
                Span(span.0, timeline.read_after(outage).min(span.1)),
            ) || left_node_unsuspected(outage.host))
    });
    let was_gated = timeline.runs.iter().any(|(id, run)| {
        let opened = gate_opening(timeline, message.session, *id);
        let closed = gate_closing(timeline, message.session, *id);
        lost_node_of(run.host, Span(closed.max(span.0), opened.min(span.1)))
    });
    let is_stranded = timeline.uplinks.iter().any(|(other, open)| {
        let crossed_the_close = open.1 <= span.0 + TRANSIT / 10;
        let holder = Host::Node(uplink.node);
        let could_not_write = timeline.any(Span(open.1, open.1), |outage| {
            (outage.host, outage.fault) == (holder, Fault::Frozen)
                || outage.separates(holder, Host::Server)
                || (outage.host, outage.fault) == (Host::Server, Fault::Frozen)
        });
        // A node that stops gracefully has its links for the bounces.
        let is_stopping = timeline.has(holder, Fault::Stopped, open.1)
            && !timeline.is_isolated(uplink.node, open.1)
            && timeline.plan.setup.nodes > 1;
        let loses_its_peers = timeline.outages.iter().any(|outage| {
            let at = outage.span.0;
            outage.is_crash()
                && outage.host.is_node()
                && Span(open.1, until_bounce.1.min(open.1 + FAILOVER)).contains(at)
                && timeline.has(holder, Fault::Stopped, at)
                && timeline.is_isolated(uplink.node, at)
        });
        let has_no_route = match is_stopping {
            true => could_bounce && loses_its_peers,
            false => crossed_the_close || could_not_write,
        };
        *other == uplink
            && until_bounce.contains(open.1)
            && has_no_route
            && misses_its_users(timeline, uplink.node, open.1)
    });
    vec![
        (
            timeline.was_dead(uplink, span.0),
            "U7, B4: the server wrote it to a dead uplink",
        ),
        (
            timeline.crashed(until_bounce, |host| host == Host::Node(uplink.node)),
            "D1: the node that had read it crashed",
        ),
        (
            timeline.crashed(until_bounce, |host| host == Host::Server),
            "D1: the server crashed",
        ),
        (
            outlived_the_server,
            "U7, V5: the server crashed while its bounce was on a silent uplink",
        ),
        (
            was_unread,
            "D1: the gateway ended after its TCP had acknowledged it",
        ),
        (
            timeline.has_undetectable_hang(span),
            "D1, B6: a hung gateway that never replied to a ping acknowledged it",
        ),
        (
            was_unconfirmed,
            "D1: a hung gateway acknowledged it, and then its node was lost",
        ),
        (
            was_gated || was_gated_at_dead_standby(timeline, carriers, span),
            "J4: it waited for a join on a node that was lost",
        ),
        (
            is_stranded,
            "U13, D1: its bounce missed the uplink, and its node never had a quorum again",
        ),
        (
            lost_its_bounce,
            "U7, V5: its bounce was written to a dead uplink",
        ),
    ]
}

/// Whether `node` stays cut off from `time` until its process ends, or until the server has crashed with
/// the sessions that its bounces are for.
fn misses_its_users(timeline: &Timeline<'_>, node: usize, time: Duration) -> bool {
    timeline.never_returns(node, time)
        || timeline.outages.iter().any(|outage| {
            let mut until_crash = Span(time, outage.span.0).steps();
            outage.host == Host::Server
                && outage.is_crash()
                && time <= outage.span.0
                && until_crash.all(|time| timeline.is_cut_off(node, time))
        })
}

/// Whether a message went to a standby that was promoted after its machine had failed, and the node of
/// that standby was lost before any gateway connected. Such an instance gets the joins, but has no run.
fn was_gated_at_dead_standby(timeline: &Timeline<'_>, carriers: &Carriers<'_>, span: Span) -> bool {
    let later_runs = timeline.runs.values().filter(|run| span.0 < run.span.1);
    let served = later_runs
        .map(|run| run.connected)
        .fold(span.1, Duration::min);
    span.0 < served
        && timeline.outages.iter().any(|outage| {
            let (failed, copy) = (outage.span.0, outage.host);
            let mut nodes = carriers
                .nodes(copy, Span::before(failed, TRANSIT))
                .into_iter();
            let mut runs = timeline.runs.values();
            matches!((copy, outage.fault), (Host::Copy(_), Fault::PoweredOff))
                && Span(failed, failed + DISCONNECTION).contains(span.0)
                && runs.any(|run| run.host != copy && Span(failed, span.0).contains(run.span.1))
                && nodes.any(|node| {
                    timeline.crashed(Span(span.0, served), |host| host == Host::Node(node))
                        || misses_its_users(timeline, node, served)
                })
        })
}

/// Whether a copy other than that of `run` had the conversation of `message` when that was `sent`.
fn went_to_other_copy(
    timeline: &Timeline<'_>,
    carriers: &Carriers<'_>,
    message: &Message,
    sent: Duration,
    run: &Run,
) -> bool {
    let recently = Span::before(sent, PING_TIMEOUT - UNTIL_BEHIND);
    let previous = timeline
        .entries
        .iter()
        .rev()
        .find_map(|(at, event)| match event {
            Event::Arrived(earlier, Place::Gateway(id))
                if recently.contains(*at)
                    && (earlier.session, earlier.is_in_room)
                        == (message.session, message.is_in_room) =>
            {
                Some((*at, &timeline.runs[id]))
            }
            _ => None,
        });
    previous.is_some_and(|(arrived, other)| {
        let since = Span(arrived, sent + TRANSIT);
        let is_leaving = |outage: &Outage| {
            outage.closes_at().is_some() && (outage.host == other.host || outage.host.is_node())
        };
        other.host != run.host
            && run.connected + FAILOVER < arrived
            && other.span.contains(since.1)
            && !carriers.failed(&[other.host, run.host], since)
            && !timeline.any(since, is_leaving)
    })
}

/// From when the stanzas of `session` can wait for its join at the gateway `id`. A connector gets the
/// join when that leaves a draining copy, and starts its command only after that copy's exit (C7).
/// After a power loss, it has the join while the lease of that copy runs out.
fn gate_closing(timeline: &Timeline<'_>, session: Session, id: RunId) -> Duration {
    let started = timeline.runs[&id].span.0;
    let earlier = timeline.entries.iter().filter(|(at, _)| *at < started);
    let moved = earlier.rev().find_map(|(at, event)| match event {
        Event::Dismissed(user, from) if *user == session => {
            let is_draining = timeline.has(timeline.runs[from].host, Fault::Stopped, *at);
            is_draining.then_some(*at)
        }
        Event::Ended(run, _) if timeline.has(timeline.runs[run].host, Fault::PoweredOff, *at) => {
            Some(*at + EARLIEST_DISCONNECTION)
        }
        Event::Started { .. } => Some(started),
        _ => None,
    });
    moved
        .filter(|_| timeline.plan.setup.has_connectors)
        .map_or(started, |at| at.min(started))
}

/// Until when the stanzas of `session` can wait for its join at the gateway `id`.
pub(super) fn gate_opening(timeline: &Timeline<'_>, session: Session, id: RunId) -> Duration {
    let run = &timeline.runs[&id];
    // A standby gets the join when it is promoted, which can be long after it has connected.
    let admissions = timeline
        .entries
        .iter()
        .filter_map(|(at, event)| match event {
            Event::Admitted(user, gateway) if *user == session => Some((*at, *gateway)),
            _ => None,
        });
    let first = admissions
        .enumerate()
        .find(|(_, (_, gateway))| *gateway == id);
    let replayed = first.filter(|(index, _)| *index > 0).map(|(_, (at, _))| at);
    let usual = (run.connected + 4 * SECOND).max(replayed.unwrap_or_default());
    if !timeline
        .poisonings()
        .any(|crashed| crashed.span.1 <= run.connected)
    {
        return usual;
    }
    // A counted join waits for its turn (contract J5).
    usual.max(first.map_or(run.span.1, |(_, (at, _))| at))
}

pub(super) fn lost_reply(
    timeline: &Timeline<'_>,
    carriers: &Carriers<'_>,
    reply: &Message,
    run: RunId,
    span: Span,
) -> Vec<Exemption> {
    let run = &timeline.runs[&run];
    // A reply waits only while something is in its way.
    let rest = Span(span.0, timeline.end);
    let waited = rest
        .steps()
        .take_while(|time| !carriers.is_clear(run.host, *time))
        .last();
    let under_way = Span(span.0, waited.map_or(span.0, |time| time + STEP) + TRANSIT);
    let bounced = timeline.next_read(run.host, under_way.1.max(span.0 + FAILOVER));
    let connections = || timeline.uplinks.iter().map(|(_, open)| *open);
    let was_unconfirmed = connections().any(|open| {
        open.1 < NEVER
            && timeline.any(under_way, |outage| {
                // The end of a process closes its connections at once.
                let is_unnoticed = outage.fault == Fault::PoweredOff || span.0 <= open.1 + TRANSIT;
                outage.host == Host::Server && open.contains(outage.span.0) && is_unnoticed
            })
    });
    // A partition also hides that the server has crashed.
    let is_end_hidden = timeline
        .uplinks
        .iter()
        .rfind(|(_, open)| open.0 <= span.0)
        .is_some_and(|(uplink, open)| {
            timeline.crashed(Span::before(open.1, TRANSIT), |host| host == Host::Server)
                && timeline.any(under_way, |outage| {
                    outage.separates(Host::Node(uplink.node), Host::Server)
                })
        });
    let is_hold_over = |time: Duration| {
        !connections().any(|open| open.overlaps(Span::before(time, UPLINK_HOLD - SECOND)))
    };
    let has_expired = under_way.steps().any(is_hold_over);
    // A gateway that was frozen or busy has not read the end of its stream yet.
    let has_node_closed = timeline.outages.iter().any(|outage| {
        let has_closed = match outage.fault {
            Fault::Stopped => timeline.has_stopped(outage.host, Span(outage.span.0, span.0)),
            Fault::StalledDisk => {
                outage.span.length() >= TOLERATED_STALL
                    && outage.span.0 + TOLERATED_STALL + PING_TIMEOUT < span.0
                    && run.exit.is_some()
                    && timeline.end_of_backlog(span.0) + TRANSIT >= run.span.1
            }
            _ => false,
        };
        Some(outage.host) == run.node.map(Host::Node) && run.connected < outage.span.0 && has_closed
    });
    // One that was ended as hung first handles what it had received before.
    let has_ended_with = |condition: &str| match &run.exit {
        Some(Exit::Disconnected(reason)) => reason.starts_with(condition),
        _ => false,
    };
    let was_in_long_batch = timeline.busy.iter().any(|batch| {
        run.connected <= batch.0
            && batch.length() >= timeline.plan.setup.hang_timeout()
            && Span(batch.1, timeline.end_of_backlog(batch.1) + SECOND).contains(run.span.1)
            && batch.1 <= span.0 + TRANSIT
    });
    let was_frozen = timeline.outages.iter().any(|outage| {
        (outage.host, outage.fault) == (run.host, Fault::Frozen)
            && outage.span.length() >= PING_TIMEOUT
            && Span(run.connected, span.0).contains(outage.span.0)
            && timeline.end_of_backlog(timeline.read_after(outage)) + TRANSIT >= run.span.1
    });
    let was_ended_as_hung =
        has_ended_with("connection-timeout") && (was_frozen || was_in_long_batch);
    // So does one that was reset when the uplink returned (contract U6). Its writes can fail
    // before it reads that error.
    let was_reset = (has_ended_with("reset") || has_ended_with("Broken pipe"))
        && connections().any(|open| run.connected < open.0 && open.0 <= span.0)
        && timeline.end_of_backlog(span.0) + TRANSIT >= run.span.1;
    vec![
        (
            reply.is_in_room && carriers.failed(&[run.host, Host::Server], under_way),
            "C6: a room's message is dropped after a failure of its node",
        ),
        (
            reply.is_in_room && (was_unconfirmed || is_end_hidden || has_expired),
            "C6: a room's message is dropped when its wait for the server ends",
        ),
        (
            was_unread_by_server(timeline, span.0),
            "D1, U7: the server failed after its TCP had acknowledged it, and then the holder was lost",
        ),
        (
            run.node.is_some() && run.exit.is_some() && carriers.failed(&[run.host], under_way),
            "D1: the node of a gateway without a connector failed",
        ),
        (
            run.span.1 <= span.0 + 2 * SECOND || has_node_closed || was_ended_as_hung || was_reset,
            "C7, D1: the gateway wrote it as its stream ended",
        ),
        (
            waited.is_some() && run.span.1 <= bounced,
            "D1: the gateway ended before the bounce",
        ),
        (
            waited.is_some()
                && Span(bounced.min(timeline.end), timeline.end)
                    .steps()
                    .all(|time| !timeline.quorum_reaches(&[run.host], time)),
            "D1, C5: the gateway is still frozen or cut off from its bounce",
        ),
    ]
}

/// Whether the server crashed before it could read a reply that was `sent`, and the uplink's holder was
/// lost before it could notice that. Only the holder had a copy to bounce.
fn was_unread_by_server(timeline: &Timeline<'_>, sent: Duration) -> bool {
    let Some((uplink, open)) = timeline.uplinks.iter().find(|it| it.1.contains(sent)) else {
        return false;
    };
    let mut unread = Span(sent + TRANSIT / 5, open.1).steps();
    timeline.outages.iter().any(|crash| {
        let unnoticed = match crash.fault {
            Fault::PoweredOff => crash.effect(),
            _ => Span(crash.span.0, crash.span.0 + TRANSIT),
        };
        crash.host == Host::Server
            && crash.is_crash()
            && Span::before(open.1, TRANSIT).contains(crash.span.0)
            && (timeline.never_returns(uplink.node, unnoticed.1.min(timeline.end))
                || timeline.crashed(Span(sent, unnoticed.1), |host| {
                    host == Host::Node(uplink.node)
                }))
    }) && unread.all(|time| timeline.has(Host::Server, Fault::Frozen, time))
}
