//! Check 1: every message arrives once and in order, or bounces.

use std::collections::BTreeMap;
use std::time::Duration;

use super::carriers::Carriers;
use super::losses::{lost_message, lost_reply};
use super::report::{Anomaly, Report};
use super::timeline::{Span, TRANSIT, Timeline};
use crate::campaign::plan::SECOND;
use crate::campaign::record::{Event, Fault, Host, Message, Place, RunId};

/// The time until a delivery is acknowledged. A node reads TCP's acknowledgements twice a second.
const ACKNOWLEDGEMENT: Duration = Duration::from_millis(600);
/// The longest time from a stanza to the next ping (contract B6).
const NEXT_PING: Duration = Duration::from_secs(4);
/// A node that stops waits at least so long for the reply.
const PING_TIMEOUT: Duration = Duration::from_secs(10);

struct Journey {
    /// Its position in the record.
    index: usize,
    sent: Duration,
    origin: Place,
    /// The gateway that sent or received it.
    run: Option<RunId>,
    arrivals: Vec<Duration>,
    bounces: Vec<Duration>,
    is_overtaken: bool,
}

pub(super) fn check(timeline: &Timeline<'_>, report: &mut Report) {
    let (journeys, mut verified) = (journeys(timeline, report), 0);
    let carriers = Carriers::new(timeline);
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
        let clients = clients(timeline, journey);
        let node_failed =
            || carriers.failed(&clients, unacknowledged(timeline, journey, &journeys));
        match (journey.arrivals.len(), journey.bounces.len()) {
            (0, 0) => report.judge(
                anomaly("lost"),
                &match journey.origin {
                    Place::Server(Some(uplink)) => lost_message(timeline, &carriers, uplink, span),
                    Place::Server(None) => Vec::new(),
                    Place::Gateway(run) => lost_reply(timeline, &carriers, message, run, span),
                },
            ),
            (0, 1) if is_undisturbed(timeline, span.1) => {
                report.judge(anomaly("bounced without a failure"), &[])
            }
            (1, 0) | (0, 1) => verified += 1,
            (1, 1) => report.judge(
                anomaly("arrived and bounced"),
                &[
                    (
                        node_failed(),
                        "C5: a node failed before the acknowledgement",
                    ),
                    (
                        !message.is_reply
                            && (has_stream_end(timeline, span)
                                || moved_unconfirmed(timeline, &carriers, journey)),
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
                    bounces == 2 && node_failed(),
                    "C5, D1: a node failed before the acknowledgement, and both sides bounced it",
                )],
            ),
            _ => report.judge(anomaly("duplicated"), &[]),
        }
        if journey.is_overtaken {
            report.judge(
                anomaly("out of order"),
                &[(
                    carriers.were_cut_off(&clients, span),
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
                        run: match origin {
                            Place::Gateway(run) => Some(*run),
                            Place::Server(_) => None,
                        },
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
                    journey.run = Some(run);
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

/// The machines that `journey` passes between. Any copy may get a message that never arrives.
fn clients(timeline: &Timeline<'_>, journey: &Journey) -> Vec<Host> {
    let copies = (0..timeline.plan.setup.copies).map(Host::Copy);
    let is_meant = |copy: &Host| {
        journey
            .run
            .is_none_or(|run| timeline.runs[&run].host == *copy)
    };
    copies.filter(is_meant).chain([Host::Server]).collect()
}

/// The time until the first outcome of `journey` has been acknowledged (contract C5).
fn unacknowledged(
    timeline: &Timeline<'_>,
    journey: &Journey,
    journeys: &BTreeMap<Message, Journey>,
) -> Span {
    let first_outcome = |journey: &Journey| {
        journey
            .arrivals
            .iter()
            .chain(&journey.bounces)
            .min()
            .copied()
    };
    // A connector's stanzas are acknowledged in order.
    let is_resumable =
        timeline.plan.setup.has_connectors && matches!(journey.origin, Place::Gateway(_));
    let earlier = journeys.values().filter(|other| {
        is_resumable && other.origin == journey.origin && other.index < journey.index
    });
    let settled = earlier.chain([journey]).filter_map(first_outcome).max();
    Span(
        journey.sent,
        settled.unwrap_or(journey.sent) + ACKNOWLEDGEMENT,
    )
}

/// Whether the gateway lost its node before a reply to a ping could confirm the arrival.
fn moved_unconfirmed(timeline: &Timeline<'_>, carriers: &Carriers<'_>, journey: &Journey) -> bool {
    let Some(copy) = journey.run.map(|run| timeline.runs[&run].host) else {
        return false;
    };
    let (handled, bounced) = (
        timeline.end_of_backlog(journey.arrivals[0] + NEXT_PING),
        journey.bounces[0],
    );
    let unconfirmed = Span(journey.sent, bounced.min(handled));
    let has_waited =
        |node| !timeline.is_healthy(Host::Node(node), bounced.saturating_sub(PING_TIMEOUT));
    carriers.were_silent(&[copy], unconfirmed)
        || bounced <= handled + TRANSIT
            && carriers
                .nodes(copy, unconfirmed)
                .into_iter()
                .any(has_waited)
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
