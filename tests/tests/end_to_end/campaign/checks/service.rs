//! Check 4: while a quorum of healthy nodes, the server and one copy can reach each other, users are
//! served within 30 seconds, even if the fault never heals. Only a time in which they cannot
//! restarts the count.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::carriers::Carriers;
use super::delivery::PING_TIMEOUT;
use super::report::{Anomaly, Report};
use super::rooms::is_unsaved;
use super::timeline::{Outage, Run, STEP, Span, TRANSIT, Timeline};
use crate::campaign::plan::{BURST_TIME, JOIN_TIMEOUT, SECOND, SERVICE_LIMIT};
use crate::campaign::record::{Belief, Event, Fault, Host, Place, Session};

const DEFAULT_HOLD: Duration = Duration::from_secs(15);
/// A gateway's silence counts from its next ping (contract B6).
const IDLE_PING_INTERVAL: Duration = Duration::from_secs(2);
/// Users write at least this often, in their chat and in their room.
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(5);
/// More stanzas than this at once are a burst.
const BURST: u32 = 8;
/// For so long, the replies of a gateway do not prove that it has handled a burst.
const BURST_MEMORY: Duration = Duration::from_secs(6);
pub(super) const FROZEN_WITH_BURST: &str =
    "B6: a gateway that froze with a burst looked like one that handles it";
pub(super) const FROZEN_START: &str =
    "C7: a command that froze before it connected looked like one that starts slowly";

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
                    waited_for_burst(timeline, chance)
                        || waited_for_unread(timeline, chance)
                        || waited_for_batch(timeline, chance),
                    FROZEN_WITH_BURST,
                ),
                (waited_for_start(timeline, chance), FROZEN_START),
                (
                    waited_for_client(timeline, session, chance),
                    "U7, B4: the client repeated its join on a dead uplink, and then waited",
                ),
                (
                    has_lost_only_its_join(timeline, session, chance),
                    "J4: a node crashed before it had passed on the join",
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
pub(super) fn waited_for_longer_hold(timeline: &Timeline<'_>, span: Span) -> bool {
    let written = timeline.plan.setup.key.strip_prefix("hold = ");
    let hold = written
        .and_then(|millis| millis.parse().ok())
        .map_or(DEFAULT_HOLD, Duration::from_millis);
    let is_vacant = |time: &Duration| !timeline.runs.values().any(|run| run.span.contains(*time));
    timeline.time_not_busy(span) + DEFAULT_HOLD <= SERVICE_LIMIT + hold
        && STEP * span.steps().filter(is_vacant).count() as u32 >= hold
}

/// Whether `span` exceeds the limit only by the time that a frozen command got to connect.
pub(super) fn waited_for_start(timeline: &Timeline<'_>, span: Span) -> bool {
    span.length() <= SERVICE_LIMIT + timeline.time_in_frozen_start(span)
}

/// Whether `span` exceeds the limit only by the time that a frozen gateway got for a burst. A working
/// one can be silent for as long, and check 3 forbids ending that.
fn waited_for_burst(timeline: &Timeline<'_>, span: Span) -> bool {
    let Some(burst) = timeline.plan.traffic.burst else {
        return false;
    };
    let unhandled = Span(burst, timeline.end_of_backlog(burst + STEP));
    timeline.any(unhandled, |outage| {
        let Span(froze, thawed) = outage.span;
        let granted = Span(
            froze.max(span.0),
            thawed.min(froze + BURST_TIME).min(span.1),
        );
        matches!((outage.host, outage.fault), (Host::Copy(_), Fault::Frozen))
            && burst <= froze + IDLE_PING_INTERVAL + PING_TIMEOUT
            && timeline.time_not_busy(span) <= SERVICE_LIMIT + granted.length()
    })
}

/// The same for any burst that has reached the socket of a frozen gateway, such as a thawed node's backlog
/// or replayed joins. It gets a second for each stanza, instead of half of the timeout.
pub(super) fn waited_for_unread(timeline: &Timeline<'_>, span: Span) -> bool {
    timeline.any(span, |freeze| {
        let stanzas = unread_burst(timeline, freeze) + unanswered_burst(timeline, freeze);
        let extra = (SECOND * stanzas).saturating_sub(PING_TIMEOUT / 2);
        let frozen = Span(freeze.span.0.max(span.0), freeze.span.1.min(span.1));
        !extra.is_zero()
            && timeline.time_not_busy(span) <= SERVICE_LIMIT + extra.min(frozen.length())
    })
}

/// The stanzas that came in the first moment of `freeze`, or at once before its timeout had passed.
fn unread_burst(timeline: &Timeline<'_>, freeze: &Outage) -> u32 {
    let (mut unread, mut joins) = (Vec::new(), Vec::new());
    let entries = timeline.entries.iter();
    for (at, event) in entries.filter(|(at, _)| freeze.span.contains(*at)) {
        let is_frozen = |run: &Run| (run.host, Fault::Frozen) == (freeze.host, freeze.fault);
        let has_uplink = || timeline.uplinks.iter().any(|(_, open)| open.contains(*at));
        match event {
            Event::Unread(run, stanzas) if timeline.runs.get(run).is_some_and(is_frozen) => {
                unread.push((*at, *stanzas));
            }
            // The joins of a crowd fill the socket, and the rest of them waits in front of it.
            Event::Believes(_, Belief::Joining) if !unread.is_empty() && has_uplink() => {
                joins.push((*at, 1));
            }
            _ => {}
        }
    }
    let carriers = Carriers::new(timeline);
    // The timeout runs only while a node listens.
    let mut heard = Span(freeze.span.0, freeze.span.1.min(timeline.end))
        .steps()
        .filter(|time| !carriers.failed(&[freeze.host], Span(*time, *time)));
    let steps = (IDLE_PING_INTERVAL + PING_TIMEOUT).div_duration_f64(STEP);
    let timeout = heard.nth(steps as usize).unwrap_or(timeline.end);
    let in_bursts = |inputs: &[(Duration, u32)]| -> u32 {
        let counted = inputs.iter().filter(|(at, _)| {
            let together = inputs.iter().filter(|other| other.0.abs_diff(*at) <= STEP);
            *at <= freeze.span.0 + SECOND + STEP
                || *at <= timeout && together.map(|(_, stanzas)| stanzas).sum::<u32>() > BURST
        });
        counted.map(|(_, stanzas)| stanzas).sum()
    };
    in_bursts(&unread).max(in_bursts(&joins))
}

/// The bounces that a gateway read at once just before `freeze`, including those that end the joins of
/// lost sessions. It writes nothing for them, so it may still be handling them.
fn unanswered_burst(timeline: &Timeline<'_>, freeze: &Outage) -> u32 {
    let recently = Span::before(freeze.span.0, BURST_MEMORY);
    let is_offline = |session, time| {
        let offline = Event::Believes(session, Belief::Offline);
        (timeline.entries.iter()).any(|(at, event)| *at <= time && *event == offline)
    };
    let bounces = timeline.entries.iter().filter(|(at, event)| {
        recently.contains(*at)
            && match event {
                Event::Bounced(message, _) => message.is_reply,
                Event::Dismissed(session, _) => is_offline(*session, *at),
                _ => false,
            }
    });
    let bounces = Vec::from_iter(bounces.map(|(at, _)| *at));
    let together = |at: &Duration| {
        let others = bounces.iter().filter(|other| other.abs_diff(*at) <= STEP);
        others.count() as u32
    };
    let is_gateway = matches!((freeze.host, freeze.fault), (Host::Copy(_), Fault::Frozen));
    let burst = bounces.iter().filter(|at| together(at) > BURST);
    burst.count() as u32 * u32::from(is_gateway)
}

/// The same for a gateway that froze in a batch, wherever those messages had waited. A burst that
/// waits behind the batch adds to it.
fn waited_for_batch(timeline: &Timeline<'_>, span: Span) -> bool {
    timeline.any(span, |outage| {
        let froze = outage.span.0;
        let batch = timeline.busy.iter().find(|busy| busy.contains(froze));
        let Some(batch) = batch.filter(|_| outage.fault == Fault::Frozen) else {
            return false;
        };
        let recently = Span(batch.0.min(froze.saturating_sub(BURST_MEMORY)), froze);
        let arrivals = timeline.entries.iter().filter(|(at, event)| {
            recently.contains(*at)
                && matches!(event, Event::Arrived(_, Place::Gateway(run)) if timeline.runs[run].host == outage.host)
        });
        let stanzas = arrivals.count() as u32 + unread_burst(timeline, outage);
        let granted = outage.span.length().min(SECOND * stanzas);
        timeline.time_not_busy(span) <= SERVICE_LIMIT + granted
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
