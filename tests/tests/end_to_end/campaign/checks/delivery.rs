//! Check 1: every message arrives once and in order, or bounces.

use std::collections::BTreeMap;
use std::time::Duration;

use super::report::{Anomaly, Exemption, Report};
use super::timeline::{FAILOVER, Span, TRANSIT, Timeline};
use crate::campaign::plan::SECOND;
use crate::campaign::record::{Event, Fault, Host, Message, Place, RunId, Uplink};

struct Journey {
    /// Its position in the record.
    index: usize,
    sent: Duration,
    origin: Place,
    arrivals: Vec<Duration>,
    bounces: Vec<Duration>,
    is_overtaken: bool,
}

pub(super) fn check(timeline: &Timeline<'_>, report: &mut Report) {
    let (journeys, mut verified) = (journeys(timeline, report), 0);
    for (message, journey) in &journeys {
        let anomaly = |kind| Anomaly::new(kind, journey.sent, message).of(message.session);
        let outcome = journey.arrivals.iter().chain(&journey.bounces).max();
        // A lost message was under way at most until a later one of its conversation arrived.
        let later = journeys.range(
            *message..=Message {
                number: usize::MAX,
                ..*message
            },
        );
        let end = outcome.or_else(|| later.flat_map(|(_, later)| &later.arrivals).min());
        let span = Span(journey.sent, *end.unwrap_or(&timeline.end));
        let node_failed = has_node_failure(timeline, span);
        match (journey.arrivals.len(), journey.bounces.len()) {
            (0, 0) => report.judge(
                anomaly("lost"),
                &match journey.origin {
                    Place::Server(Some(uplink)) => lost_message(timeline, uplink, span),
                    Place::Server(None) => Vec::new(),
                    Place::Gateway(run) => lost_reply(timeline, message, run, span),
                },
            ),
            (0, 1) if is_undisturbed(timeline, span.1) => {
                report.judge(anomaly("bounced without a failure"), &[])
            }
            (1, 0) | (0, 1) => verified += 1,
            (1, 1) => report.judge(
                anomaly("arrived and bounced"),
                &[
                    (node_failed, "C5: a node failed before the acknowledgement"),
                    (
                        !message.is_reply && has_stream_end(timeline, span),
                        "B3, B6: the gateway had not confirmed it",
                    ),
                    (
                        message.is_reply
                            && timeline
                                .uplinks
                                .iter()
                                .any(|(_, open)| span.contains(open.1)),
                        "U7: no probe had confirmed it",
                    ),
                ],
            ),
            (0 | 1, bounces) => report.judge(
                anomaly("bounced twice"),
                &[(
                    bounces == 2 && message.is_reply && node_failed,
                    "C5: a failed node had bounced it",
                )],
            ),
            _ => report.judge(anomaly("duplicated"), &[]),
        }
        if journey.is_overtaken {
            let was_silent = timeline.any(span, |outage| {
                !outage.is_crash() && outage.is_failure_of(Host::is_node)
            });
            report.judge(
                anomaly("out of order"),
                &[(
                    was_silent,
                    "C5: a frozen or partitioned node delivered it late",
                )],
            );
        }
    }
    report.verified("messages", verified, (journeys.len() / 2).max(50));
}

fn journeys(timeline: &Timeline<'_>, report: &mut Report) -> BTreeMap<Message, Journey> {
    let (mut journeys, mut newest) = (BTreeMap::new(), BTreeMap::new());
    for (index, (at, event)) in timeline.entries.iter().enumerate() {
        match event {
            Event::Sent(message, origin) => {
                journeys.insert(
                    *message,
                    Journey {
                        index,
                        sent: *at,
                        origin: *origin,
                        arrivals: Vec::new(),
                        bounces: Vec::new(),
                        is_overtaken: false,
                    },
                );
            }
            Event::Arrived(message, place) => {
                let journey = journeys.get_mut(message).expect("it was sent");
                journey.arrivals.push(*at);
                // Order holds for each conversation and instance (contract D2).
                if let (Place::Gateway(run), _) | (_, Place::Gateway(run)) =
                    (*place, journey.origin)
                {
                    let position = journey.index;
                    let newest = newest
                        .entry((
                            Message {
                                number: 0,
                                ..*message
                            },
                            run,
                        ))
                        .or_insert(position);
                    journey.is_overtaken = position < *newest;
                    *newest = position.max(*newest);
                }
            }
            Event::Bounced(message, _) => journeys
                .get_mut(message)
                .expect("it was sent")
                .bounces
                .push(*at),
            Event::Intercepted(sender) => {
                report.judge(Anomaly::new("delivered to another team", *at, sender), &[])
            }
            _ => {}
        }
    }
    journeys
}

fn has_node_failure(timeline: &Timeline<'_>, span: Span) -> bool {
    // A node that has been dead for longer carries nothing.
    let recent = Span(span.0.saturating_sub(FAILOVER), span.1);
    timeline.any(span, |outage| {
        outage.is_failure_of(Host::is_node)
            && (!outage.is_crash() || recent.contains(outage.span.0))
    }) || timeline.time_without_quorum(&[], recent) >= FAILOVER / 2
}

fn has_stream_end(timeline: &Timeline<'_>, span: Span) -> bool {
    // A gateway that is busy or frozen sees the end of its stream late.
    let late = timeline
        .busy
        .iter()
        .filter(|busy| busy.contains(span.1))
        .fold(span.1, |end, busy| end.max(busy.1));
    timeline.runs.values().any(|run| {
        run.connected <= span.1
            && (Span(span.0, late + 2 * SECOND).contains(run.span.1)
                || timeline.has(run.host, Fault::Frozen, span.1))
    })
}

/// Whether only such things have happened that users must not notice (contract C4, L5, R8).
fn is_undisturbed(timeline: &Timeline<'_>, time: Duration) -> bool {
    let past = Span(Duration::ZERO, time);
    !timeline.any(past, |outage| {
        !(outage.host.is_node() && matches!(outage.fault, Fault::Stopped | Fault::StalledDisk))
    }) && !has_stream_end(timeline, past)
        && timeline
            .outages
            .iter()
            .all(|outage| outage.span.0 > time || timeline.quorum_reaches(&[], outage.span.0))
}

fn lost_message(timeline: &Timeline<'_>, uplink: Uplink, span: Span) -> Vec<Exemption> {
    let runs = || timeline.runs.values();
    // The messages of a hung gateway must bounce (contract B6).
    let was_unread = runs().any(|run| {
        // A gateway that has started and is not busy reads its input at once.
        let reading = Span(
            run.connected + 5 * SECOND,
            run.span.1.saturating_sub(2 * SECOND),
        );
        let had_time =
            reading.contains(span.0) && !timeline.busy.iter().any(|busy| busy.contains(run.span.1));
        !had_time
            && run.connected < run.span.1
            && span.overlaps(Span(run.span.1, run.span.1 + TRANSIT / 10))
            && !timeline.has(run.host, Fault::Frozen, span.0)
    });
    let was_gated = runs().any(|run| {
        let replay = Span(
            run.span.0.max(span.0),
            (run.connected + 4 * SECOND).min(span.1),
        );
        timeline.crashed(replay, Host::is_node)
    });
    vec![
        (
            timeline.was_dead(uplink, span.0),
            "U7, B4: the server wrote it to a dead uplink",
        ),
        (
            timeline.crashed(span, |host| host == Host::Node(uplink.node)),
            "D1: the node that had read it crashed",
        ),
        (
            timeline.crashed(span, |host| host == Host::Server),
            "D1: the server crashed",
        ),
        (
            was_unread,
            "D1: the gateway ended after its TCP had acknowledged it",
        ),
        (
            timeline.has_undetectable_hang(span),
            "D1, B6: a hung gateway that ignores pings acknowledged it",
        ),
        (was_gated, "J2: it waited for a join on a node that crashed"),
    ]
}

fn lost_reply(timeline: &Timeline<'_>, reply: &Message, run: RunId, span: Span) -> Vec<Exemption> {
    let run = &timeline.runs[&run];
    let server_crashed = timeline.any(span, |outage| {
        outage.host == Host::Server && outage.is_crash()
    });
    let is_obstructed = server_crashed
        || has_node_failure(timeline, span)
        || timeline.time_without_quorum(&[Host::Server], span) > Duration::ZERO;
    vec![
        (
            reply.is_in_room && has_node_failure(timeline, span),
            "C6: a room's message is dropped after a node failure",
        ),
        (
            reply.is_in_room && server_crashed,
            "C6: a room's message is dropped when its uplink has ended",
        ),
        (
            run.node.is_some_and(|node| {
                timeline.any(span, |outage| {
                    outage.is_failure_of(|host| host == Host::Node(node))
                })
            }) && run.exit.is_some(),
            "D1: the node of a gateway without a connector failed",
        ),
        (
            run.span.1 <= span.0 + 2 * SECOND,
            "C7, D1: the gateway wrote it as its stream ended",
        ),
        (
            is_obstructed && span.contains(run.span.1),
            "D1: the gateway ended before the bounce",
        ),
    ]
}
