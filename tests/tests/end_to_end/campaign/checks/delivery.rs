//! Check 1: every message arrives once and in order, or bounces.

use std::collections::BTreeMap;
use std::time::Duration;

use switchyard_tests::ledger;

use super::carriers::Carriers;
use super::journeys::{Conversations, Journey, gateway, outcomes};
use super::losses::{gate_opening, lost_message, lost_reply};
use super::report::{Anomaly, Report};
use super::timeline::{FAILOVER, NEVER, Outage, Span, TRANSIT, Timeline};
use crate::campaign::plan::{PING_TIMEOUT, SECOND};
use crate::campaign::record::{Event, Fault, Host, Message, Place, Uplink};

/// The time until a delivery is acknowledged. A node reads TCP's acknowledgements twice a second.
const ACKNOWLEDGEMENT: Duration = Duration::from_millis(600);
/// The longest time from a stanza to the next ping (contract B6).
const NEXT_PING: Duration = Duration::from_secs(4);
/// A node that stops waits for the reply for [`PING_TIMEOUT`] at least, and so long at most.
const LAST_REPLY: Duration = Duration::from_secs(12);
/// The time from the return of a quorum until it has elected a leader and renewed the leases.
const RENEWAL: Duration = Duration::from_secs(5);

pub(super) fn check(timeline: &Timeline<'_>, report: &mut Report) {
    let conversations = Conversations::new(timeline.entries);
    let (journeys, mut verified) = (conversations.journeys(), 0);
    let carriers = Carriers::new(timeline);
    for (message, journey) in &journeys {
        let anomaly = |kind| Anomaly::new(kind, journey.sent.at, message).of(message.session);
        let outcome = outcomes(journey).max();
        // A lost message was under way at most until a later one of its conversation arrived.
        let later = journeys.range(
            *message..=Message {
                number: usize::MAX,
                ..*message
            },
        );
        let end = outcome.or_else(|| later.filter_map(|(_, later)| Some(later.arrival?.at)).min());
        let span = Span(journey.sent.at, end.unwrap_or(timeline.end));
        let clients = clients(timeline, journey);
        let node_failed =
            || carriers.failed(&clients, unacknowledged(timeline, journey, &journeys));
        let anomalies = journey.anomalies();
        for found in &anomalies {
            let exemptions = match found {
                ledger::Anomaly::Lost => match journey.sent.origin {
                    Place::Server(Some(uplink)) => {
                        lost_message(timeline, &carriers, message, uplink, span)
                    }
                    Place::Server(None) => Vec::new(),
                    Place::Gateway(run) => lost_reply(timeline, &carriers, message, run, span),
                },
                ledger::Anomaly::Duplicated => Vec::new(),
                ledger::Anomaly::OutOfOrder => vec![
                    (
                        carriers.were_cut_off(&clients, span),
                        "C5: a frozen or partitioned node delivered it late",
                    ),
                    (
                        crossed_close_without_quorum(timeline, journey),
                        "U13, D2: it crossed the closing tag, and waited while another connection opened",
                    ),
                ],
                ledger::Anomaly::ArrivedAfterBounce(..)
                | ledger::Anomaly::BouncedAfterArrival(..) => vec![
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
                            && timeline.uplinks.iter().any(|(uplink, open)| {
                                span.contains(open.1)
                                    || has_closed_unnoticed(timeline, *uplink, *open, span)
                            }),
                        "U7: no probe had confirmed it",
                    ),
                    (
                        met_last_bounces(timeline, &carriers, message, journey),
                        "U13: it was unacknowledged when its uplink closed without a successor or a lease",
                    ),
                ],
                ledger::Anomaly::BouncedAgain(bounces) => {
                    let distinct =
                        bounces.len() - usize::from(has_unconfirmed_bounce(timeline, journey));
                    vec![
                        (
                            distinct == 1,
                            "U13: its bounce was unconfirmed when a silent uplink closed",
                        ),
                        (
                            distinct == 2 && node_failed(),
                            "C5, D1: a node failed before the acknowledgement, and both sides bounced it",
                        ),
                    ]
                }
            };
            report.judge(anomaly(found.kind()), &exemptions);
        }
        if journey.arrival.is_none() && outcome.is_some() && is_undisturbed(timeline, span.1) {
            report.judge(anomaly("bounced without a failure"), &[]);
        } else if anomalies.is_empty() {
            verified += 1;
        }
    }
    for (at, event) in timeline.entries {
        if let Event::Intercepted(sender) = event {
            report.judge(Anomaly::new("delivered to another team", *at, sender), &[]);
        }
    }
    // No node sees what is written to a dead uplink, which can be a whole burst.
    let is_servable = |journey: &Journey| {
        let at = journey.sent.at;
        timeline.can_serve(at)
            && !matches!(journey.sent.origin, Place::Server(Some(uplink)) if timeline.was_dead(uplink, at))
    };
    let servable = journeys
        .values()
        .filter(|journey| is_servable(journey))
        .count();
    report.verified("messages", verified, (servable / 2).max(50));
}

/// The machines that `journey` passes between. Any copy may get a message that never arrives.
fn clients(timeline: &Timeline<'_>, journey: &Journey) -> Vec<Host> {
    let copies = (0..timeline.plan.setup.copies).map(Host::Copy);
    let is_meant =
        |copy: &Host| gateway(journey).is_none_or(|run| timeline.runs[&run].host == *copy);
    copies.filter(is_meant).chain([Host::Server]).collect()
}

/// The time until the first outcome of `journey` has been acknowledged (contract C5).
fn unacknowledged(
    timeline: &Timeline<'_>,
    journey: &Journey,
    journeys: &BTreeMap<Message, &Journey>,
) -> Span {
    // A connector's stanzas are acknowledged in order.
    let is_resumable =
        timeline.plan.setup.has_connectors && matches!(journey.sent.origin, Place::Gateway(_));
    let earlier = journeys.values().copied().filter(|other| {
        is_resumable
            && other.sent.origin == journey.sent.origin
            && other.sent.index < journey.sent.index
    });
    let settled = earlier
        .chain([journey])
        .filter_map(|journey| outcomes(journey).min())
        .max();
    Span(
        journey.sent.at,
        settled.unwrap_or(journey.sent.at) + ACKNOWLEDGEMENT,
    )
}

/// Whether the gateway lost its node before a reply to a ping could confirm the arrival.
fn moved_unconfirmed(timeline: &Timeline<'_>, carriers: &Carriers<'_>, journey: &Journey) -> bool {
    let copy = gateway(journey).map(|run| timeline.runs[&run].host);
    let (Some(copy), Some(arrival)) = (copy, journey.arrival) else {
        return false;
    };
    let pinged = timeline.end_of_backlog(arrival.at + NEXT_PING);
    let freezes = timeline
        .outages
        .iter()
        .filter(|outage| (outage.host, outage.fault) == (copy, Fault::Frozen));
    // A freeze during a batch postpones the rest of it.
    let handled = freezes.fold(pinged, |end, Outage { span, .. }| {
        let is_in_batch = |busy: &Span| busy.contains(span.0) && busy.1 >= arrival.at;
        match span.0 <= end && timeline.busy.iter().any(is_in_batch) {
            true => timeline.end_of_backlog(end + span.length()),
            false if span.contains(end) => timeline.end_of_backlog(span.1),
            false => end,
        }
    });
    let bounced = journey.bounces[0];
    let unconfirmed = Span(journey.sent.at, bounced.min(handled));
    let has_waited = |node, bounced: Duration| {
        [PING_TIMEOUT, LAST_REPLY]
            .iter()
            .any(|wait| !timeline.is_healthy(Host::Node(node), bounced.saturating_sub(*wait)))
    };
    // A connector completes a handshake that it has sent during the election.
    let was_left_in_election = |node| {
        !carriers
            .nodes(copy, Span(bounced + SECOND, bounced + SECOND))
            .contains(&node)
            && Span::before(bounced, RENEWAL)
                .steps()
                .any(|time| timeline.is_isolated(node, time))
    };
    let nodes = carriers.nodes(copy, unconfirmed);
    carriers.were_silent(&[copy], unconfirmed)
        || bounced <= handled + TRANSIT
            && (nodes.iter()).any(|node| has_waited(*node, bounced) || was_left_in_election(*node))
        || moves_without_server(timeline, copy, bounced)
            .chain(
                gap_before(timeline, bounced)
                    .into_iter()
                    .flat_map(Span::steps),
            )
            .any(|at| at <= handled + TRANSIT && nodes.iter().any(|node| has_waited(*node, at)))
}

/// When `copy` moved during an outage of the server that has delayed a bounce until `bounced`.
fn moves_without_server(
    timeline: &Timeline<'_>,
    copy: Host,
    bounced: Duration,
) -> impl Iterator<Item = Duration> {
    let moves = timeline.entries.iter().filter(move |(at, event)| {
        matches!(event, Event::Attached { copy: index, .. } if Host::Copy(*index) == copy)
            && timeline.active(*at).any(|outage| {
                outage.host == Host::Server
                    && Span::before(bounced, FAILOVER).contains(outage.span.1)
            })
    });
    moves.map(|(at, _)| *at)
}

/// The time without an uplink that ended just before `bounced`. The bounce can be from any moment of it.
fn gap_before(timeline: &Timeline<'_>, bounced: Duration) -> Option<Span> {
    let spans = || timeline.uplinks.iter().map(|(_, open)| *open);
    let next = spans().find(|open| Span::before(bounced, SECOND).contains(open.0))?;
    let earlier = spans().filter(|open| open.0 < next.0);
    let closed = earlier.map(|open| open.1).max()?;
    (closed < next.0).then_some(Span(closed, next.0))
}

/// Whether the server wrote `journey` just as a node without a quorum closed its uplink.
fn crossed_close_without_quorum(timeline: &Timeline<'_>, journey: &Journey) -> bool {
    timeline.uplinks.iter().any(|(uplink, open)| {
        journey.sent.origin == Place::Server(Some(*uplink))
            && Span::before(open.1, TRANSIT / 10).contains(journey.sent.at)
            && timeline.is_isolated(uplink.node, open.1)
    })
}

/// Whether the node can have closed `uplink` by the end of `span`, and the server learnt that later.
fn has_closed_unnoticed(timeline: &Timeline<'_>, uplink: Uplink, open: Span, span: Span) -> bool {
    open.contains(span.1)
        && open.1 < NEVER
        && timeline.any(Span(span.1, span.1), |outage| {
            outage.effect().contains(open.1)
                && (outage.separates(Host::Node(uplink.node), Host::Server)
                    || (outage.host, outage.fault) == (Host::Server, Fault::Frozen))
        })
}

/// Whether a bounce reached the server only with the close of a silent uplink, or while the server's
/// packets were lost. Its node cannot know that, and repeats it on the next connection (contract U13).
fn has_unconfirmed_bounce(timeline: &Timeline<'_>, journey: &Journey) -> bool {
    timeline.uplinks.iter().any(|(uplink, open)| {
        journey.sent.origin == Place::Server(Some(*uplink))
            && journey.bounces.iter().any(|at| {
                let is_unheard =
                    timeline.has(Host::Server, Fault::CutFrom(Host::Node(uplink.node)), *at)
                        && journey.bounces.iter().any(|again| *again >= open.1);
                (is_unheard || Span::before(open.1, TRANSIT).contains(*at))
                    && has_closed_unnoticed(timeline, *uplink, *open, Span(*at, *at))
            })
    })
}

/// Whether a user's message bounced in the last moment before a gap of its uplink, when it had just
/// reached the gateway's socket or waited for a join on another node.
fn met_last_bounces(
    timeline: &Timeline<'_>,
    carriers: &Carriers<'_>,
    message: &Message,
    journey: &Journey,
) -> bool {
    timeline.uplinks.iter().any(|(uplink, open)| {
        let closing = Span(open.1.saturating_sub(ACKNOWLEDGEMENT), open.1 + TRANSIT);
        let gated_until = gateway(journey).and_then(|id| {
            let nodes = carriers.nodes(timeline.runs[&id].host, closing);
            let is_remote = nodes.iter().any(|node| *node != uplink.node);
            let has_started = timeline.runs[&id].span.0 <= closing.1;
            (is_remote && has_started).then(|| gate_opening(timeline, message.session, id))
        });
        let has_successor = timeline
            .uplinks
            .iter()
            .any(|(_, next)| next.contains(closing.1));
        let may_lack_lease = || {
            Span::before(open.1, RENEWAL)
                .steps()
                .any(|time| !timeline.quorum_reaches(&[Host::Node(uplink.node)], time))
        };
        // The record omits batches of up to a second.
        let unread_until = gateway(journey)
            .filter(|_| closing.contains(journey.sent.at))
            .map(|id| timeline.next_read(timeline.runs[&id].host, closing.1 + SECOND));
        let delayed_until = gated_until.max(unread_until).unwrap_or_default();
        let arriving = Span(closing.0, closing.1.max(delayed_until));
        journey.sent.origin == Place::Server(Some(*uplink))
            && journey.bounces.iter().all(|at| closing.contains(*at))
            && outcomes(journey).all(|at| arriving.contains(at))
            && (!has_successor || may_lack_lease())
    })
}

fn has_stream_end(timeline: &Timeline<'_>, span: Span) -> bool {
    // A gateway that is busy or frozen sees the end of its stream late.
    let late = timeline
        .busy
        .iter()
        .filter(|busy| busy.contains(span.1))
        .fold(span.1, |end, busy| end.max(busy.1));
    timeline.runs.values().any(|run| {
        // After a freeze, it stays silent for the rest of its batch.
        let is_still_silent = timeline.outages.iter().any(|outage| {
            (outage.host, outage.fault) == (run.host, Fault::Frozen)
                && Span(
                    outage.span.1,
                    timeline.end_of_backlog(timeline.read_after(outage)),
                )
                .contains(span.1)
        });
        let freezes_first = timeline.any(Span(span.1, late), |outage| {
            (outage.host, outage.fault) == (run.host, Fault::Frozen)
        });
        run.connected <= span.1
            && (Span(span.0, late + 2 * SECOND).contains(run.span.1)
                || freezes_first
                || is_still_silent && run.exit.is_some() && run.span.contains(span.1))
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
