//! Check 4: while a quorum of healthy nodes, the server and one copy can reach each other, users are
//! served within 30 seconds, even if the fault never heals. Only a time in which they cannot
//! restarts the count.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::carriers::Carriers;
use super::report::{Anomaly, Report};
use super::timeline::{FAILOVER, Outage, Run, STEP, Span, TRANSIT, Timeline};
use crate::campaign::plan::{JOIN_TIMEOUT, PING_TIMEOUT, SECOND, SERVICE_LIMIT};
use crate::campaign::record::{Belief, Event, Fault, Host, Session};

const DEFAULT_HOLD: Duration = Duration::from_secs(15);
/// Users write at least this often, in their chat and in their room.
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(5);

pub(super) fn check(timeline: &Timeline<'_>, report: &mut Report) {
    let mut verified = 0;
    for (session, wait) in waits(timeline) {
        let chance = longest_chance(timeline, wait);
        if chance.length() <= SERVICE_LIMIT {
            verified += usize::from(timeline.can_serve(wait.1));
            continue;
        }

        report.judge(
            Anomaly::new("not served", chance.0, (session, chance)).of(session),
            &[
                (
                    timeline.time_not_busy(chance) <= SERVICE_LIMIT,
                    "B6: the gateway itself took the time",
                ),
                (
                    timeline.has_undetectable_hang(chance),
                    "B6: a gateway that has never replied to a ping does not count as hung",
                ),
                (
                    waited_for_hang(timeline, chance),
                    "B6: a frozen gateway got the whole timeout",
                ),
                (
                    waited_for_start(timeline, chance),
                    "C7: a command that froze before it connected looked like one that starts slowly",
                ),
                (
                    waited_for_client(timeline, session, chance),
                    "U7, B4: the client repeated its join on a dead uplink, and then waited",
                ),
                (
                    has_lost_only_its_join(timeline, session, chance),
                    "J1: a node crashed before it had passed on the join",
                ),
                (
                    waited_for_longer_hold(timeline, chance),
                    "C1, C7: the standby waited for a `hold` above the default",
                ),
                (
                    met_second_failure(timeline, session, chance),
                    "B4, C7: a second machine failed during the recovery, which began again",
                ),
            ],
        );
    }
    report.verified("waits", verified, 15);
}

/// Whether a machine in use failed during the recovery from an earlier failure, and the limit holds
/// before and after that. The timeouts that detect the two run one after the other.
fn met_second_failure(timeline: &Timeline<'_>, session: Session, span: Span) -> bool {
    let carriers = Carriers::new(timeline);
    let is_in_use = |host: Host, at: Duration| {
        let (moment, mut runs) = (Span::before(at, TRANSIT), timeline.runs.values());
        let copies = (0..timeline.plan.setup.copies).map(Host::Copy);
        match host {
            Host::Node(node) => (copies.chain([Host::Server]))
                .any(|client| carriers.nodes(client, moment).contains(&node)),
            _ => runs.any(|run| run.host == host && run.span.contains(moment.0)),
        }
    };
    let outages = timeline.outages.iter();
    let failures = outages
        .filter(|outage| outage.is_failure_of(|host| is_in_use(host, outage.span.0)))
        .map(Outage::effect);
    // Without a connector, a gateway ends when its node loses its disk (contract R8).
    let has_lost_its_node = |run: &&Run| {
        timeline.active(run.span.1).any(|outage| {
            run.node.map(Host::Node) == Some(outage.host)
                && matches!(outage.fault, Fault::FullDisk | Fault::StalledDisk)
        })
    };
    let crashes = timeline
        .poisonings()
        .chain(timeline.runs.values().filter(has_lost_its_node))
        .map(|run| Span(run.span.1, run.span.1));
    // The wait begins only with the user's next attempt after the first failure.
    let served = timeline.entries.iter().rfind(|(at, event)| {
        *at <= span.0 && matches!(event, Event::Arrived(reply, _) if reply.is_reply && reply.session == session)
    });
    let earliest = span.0.saturating_sub(ATTEMPT_INTERVAL);
    let unserved = Span(served.map_or(earliest, |(at, _)| earliest.max(*at)), span.1);
    let failures = Vec::from_iter(failures.chain(crashes).filter(|it| it.overlaps(unserved)));
    let is_in_time = |part: Span| part.length().min(timeline.time_not_busy(part)) <= SERVICE_LIMIT;
    failures.iter().any(|Span(at, _)| {
        failures.iter().any(|earlier| earlier.0 + STEP < *at)
            && span.contains(*at)
            && [Span(span.0, *at), Span(*at, span.1)]
                .into_iter()
                .all(is_in_time)
    })
}

/// Whether `span` exceeds the limit only by what the file adds to `hold`, and no gateway ran for
/// all of that `hold`.
fn waited_for_longer_hold(timeline: &Timeline<'_>, span: Span) -> bool {
    let written = timeline.plan.setup.key.strip_prefix("hold = ");
    let hold = written
        .and_then(|millis| millis.parse().ok())
        .map_or(DEFAULT_HOLD, Duration::from_millis);
    let is_vacant = |time: &Duration| !timeline.runs.values().any(|run| run.span.contains(*time));
    timeline.time_not_busy(span) + DEFAULT_HOLD <= SERVICE_LIMIT + hold
        && STEP * span.steps().filter(is_vacant).count() as u32 >= hold
}

/// Whether `span` exceeds the limit only by the time that a frozen command got to connect.
fn waited_for_start(timeline: &Timeline<'_>, span: Span) -> bool {
    span.length() <= SERVICE_LIMIT + timeline.time_in_frozen_start(span)
}

/// Whether `span` exceeds the limit only by what the timeout for a frozen gateway adds to
/// [`PING_TIMEOUT`]. A working one can be silent for as long, and check 3 forbids ending that.
fn waited_for_hang(timeline: &Timeline<'_>, span: Span) -> bool {
    let extra = timeline.plan.setup.hang_timeout() - PING_TIMEOUT;
    timeline.any(span, |freeze| {
        let frozen = Span(freeze.span.0.max(span.0), freeze.span.1.min(span.1));
        matches!((freeze.host, freeze.fault), (Host::Copy(_), Fault::Frozen))
            && timeline.time_not_busy(span) <= SERVICE_LIMIT + extra.min(frozen.length())
    })
}

/// Whether `span` exceeds the limit only by the client's own timeouts, after repetitions of its join
/// that no node got. The users who chat measure such a gap itself.
fn waited_for_client(timeline: &Timeline<'_>, session: Session, span: Span) -> bool {
    let lost = timeline.entries.iter().filter(|(at, event)| {
        *event == Event::Believes(session, Belief::Joining)
            && Span(span.0 + STEP, span.1 - JOIN_TIMEOUT).contains(*at)
            && timeline
                .uplinks
                .iter()
                .any(|(uplink, _)| timeline.was_dead(*uplink, *at))
    });
    span.length() <= SERVICE_LIMIT + JOIN_TIMEOUT * lost.count() as u32
}

/// Whether the gateway got the user's room messages in time, but a crash had cost the join.
fn has_lost_only_its_join(timeline: &Timeline<'_>, session: Session, span: Span) -> bool {
    let joined = timeline
        .entries
        .iter()
        .rfind(|(at, event)| *at <= span.1 && *event == Event::Believes(session, Belief::Joining));
    // A join is recorded only when it reaches the gateway's connection, which a backlog can delay.
    let admitted = timeline.entries.iter().rfind(|(at, event)| {
        *at <= span.1 && matches!(event, Event::Admitted(user, _) if *user == session)
    });
    joined
        .into_iter()
        .chain(admitted)
        .any(|(at, _)| is_unsaved(timeline, *at))
        && timeline.entries.iter().any(|(at, event)| {
            Span(span.0, span.0 + SERVICE_LIMIT).contains(*at)
                && matches!(event, Event::Discarded(message, _) if message.session == session)
        })
}

/// Whether a crash can have lost a change of the record of joins.
fn is_unsaved(timeline: &Timeline<'_>, changed: Duration) -> bool {
    let can_save_at = |node| {
        let stalls = timeline.outages.iter().filter(|outage| {
            outage.host == Host::Node(node)
                && matches!(outage.fault, Fault::StalledDisk | Fault::FullDisk)
                && outage.span.overlaps(Span(changed, changed + SECOND))
        });
        stalls.fold(changed, |at, stall| at.max(stall.span.1))
    };
    let saved = (0..timeline.plan.setup.nodes).map(can_save_at).min();
    let saving = Span(
        changed.saturating_sub(TRANSIT),
        saved.unwrap_or(changed) + 2 * SECOND,
    );
    let soon = Span(saving.0, changed + 2 * SECOND);
    let mut nodes = (0..timeline.plan.setup.nodes).map(Host::Node);
    timeline.crashed(Span(saving.0, changed + TRANSIT), Host::is_node)
        || timeline.crashed(soon, Host::is_node)
            && !timeline.time_without_quorum(&[], soon).is_zero()
        || nodes.all(|node| timeline.crashed(saving, |host| host == node))
        || crashed_in_isolation(timeline, changed)
}

/// Whether the holder that read a change crashed before it could reach a peer or lose its lease.
fn crashed_in_isolation(timeline: &Timeline<'_>, changed: Duration) -> bool {
    let mut uplinks = timeline.uplinks.iter();
    timeline.plan.setup.nodes > 1
        && uplinks.any(|(uplink, open)| {
            timeline.outages.iter().any(|outage| {
                let mut meanwhile = Span(changed, outage.span.0).steps();
                outage.is_crash()
                    && outage.host == Host::Node(uplink.node)
                    && open.contains(changed)
                    && Span(changed, open.1.min(changed + FAILOVER)).contains(outage.span.0)
                    && meanwhile.all(|time| {
                        let mut peers = (0..timeline.plan.setup.nodes).map(Host::Node);
                        peers.all(|peer| {
                            peer == outage.host || timeline.are_separated(outage.host, peer, time)
                        })
                    })
            })
        })
}

/// The longest part of `span` throughout which service was possible.
fn longest_chance(timeline: &Timeline<'_>, span: Span) -> Span {
    let (mut start, mut longest) = (span.0, Span(span.0, span.0));
    for time in span.steps() {
        // A gateway that crashes is down for too short a time for a sample to show it.
        let step = Span::before(time, STEP);
        let can_serve = |copy| {
            !timeline.crashed(step, |host| host == copy)
                && !timeline
                    .poisonings()
                    .any(|run| run.host == copy && step.contains(run.span.1))
                && timeline.quorum_reaches(&[Host::Server, copy], time)
        };
        if !(0..timeline.plan.setup.copies)
            .map(Host::Copy)
            .any(can_serve)
        {
            start = time;
        } else if time - start > longest.length() {
            longest = Span(start, time);
        }
    }
    longest
}

/// The periods from a user's first unserved attempt until a success, for chat and room separately.
/// A bounce is no success.
fn waits(timeline: &Timeline<'_>) -> Vec<(Session, Span)> {
    let (mut waits, mut waiting, mut repeated) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
    for (at, event) in timeline.entries {
        let (session, in_room, is_attempt): (_, &[bool], _) = match event {
            Event::Sent(message, _) if !message.is_reply => {
                (message.session, &[message.is_in_room], true)
            }
            Event::Arrived(message, _) if message.is_reply => {
                (message.session, &[message.is_in_room], false)
            }
            Event::Believes(session, Belief::Joining) => (*session, &[true], true),
            Event::Believes(session, Belief::Inside) => (*session, &[true], false),
            Event::Believes(session, Belief::Offline) => (*session, &[true, false], false),
            _ => continue,
        };
        for key in in_room.iter().map(|is_in_room| (session, *is_in_room)) {
            if !is_attempt {
                waits.extend(
                    waiting
                        .remove(&key)
                        .map(|since| (session, Span(since, *at))),
                );
            } else if *waiting.entry(key).or_insert(*at) < *at {
                repeated.insert(session);
            }
        }
    }
    waits.extend(
        waiting
            .into_iter()
            .map(|((session, _), since)| (session, Span(since, timeline.plan.traffic.end))),
    );
    // Only the user who crashes the gateway does not try again.
    waits.retain(|(session, wait)| wait.length() <= SERVICE_LIMIT || repeated.contains(session));
    waits
}
