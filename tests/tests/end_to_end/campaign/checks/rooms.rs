//! Check 2: a user is in a room exactly when their client believes so.
//!
//! The two may differ while a change is under way, but not for longer than the service limit, and
//! no message may be discarded because of it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::report::{Anomaly, Report};
use super::service::{
    FROZEN_START, FROZEN_WITH_BURST, waited_for_longer_hold, waited_for_start, waited_for_unread,
};
use super::timeline::{FAILOVER, Span, TRANSIT, Timeline};
use crate::campaign::plan::{SECOND, SERVICE_LIMIT};
use crate::campaign::record::{Belief, Event, Fault, Host, Message, RunId, Session};

#[derive(Default)]
struct Occupant {
    beliefs: Vec<(Duration, Belief)>,
    stays: Vec<(RunId, Span)>,
}

impl Occupant {
    fn is_inside(&self, timeline: &Timeline<'_>, time: Duration, ignore_isolated: bool) -> bool {
        self.stays.iter().any(|(run, stay)| {
            let run = &timeline.runs[run];
            // Nobody can tell a frozen or unreachable copy that a user has left.
            let is_cut_off = |node| {
                timeline.has(Host::Node(node), Fault::CutFrom(run.host), time)
                    || timeline.has(run.host, Fault::CutFrom(Host::Node(node)), time)
            };
            let is_isolated = || {
                timeline.has(run.host, Fault::Frozen, time)
                    || (0..timeline.plan.setup.nodes).all(is_cut_off)
            };
            stay.contains(time) && !(ignore_isolated && is_isolated())
        })
    }

    /// Whether a crash can have lost the change behind the belief that began at `since`. A join is
    /// recorded when it is requested, which can be long before the room's response arrives.
    fn is_unsaved(&self, timeline: &Timeline<'_>, since: Duration) -> bool {
        let was_join_lost = self
            .beliefs
            .windows(2)
            .any(|pair| pair[1] == (since, Belief::Inside) && is_unsaved(timeline, pair[0].0));
        was_join_lost || is_unsaved(timeline, since)
    }

    /// Whether only a node that has crashed, or stays cut off, can have recorded its last join.
    fn is_unrecorded(&self, timeline: &Timeline<'_>) -> bool {
        let joined = self
            .beliefs
            .iter()
            .rfind(|(_, belief)| *belief == Belief::Joining);
        joined.is_some_and(|(at, _)| {
            is_unsaved(timeline, *at)
                || timeline.uplinks.iter().any(|(uplink, open)| {
                    open.contains(*at) && timeline.never_returns(uplink.node, *at)
                })
        })
    }

    /// Whether only a holder that stays cut off had the join of `since`, and its uplink was dead when the
    /// gateway `lost` that join.
    fn has_stranded_notice(timeline: &Timeline<'_>, since: Duration, lost: Duration) -> bool {
        timeline.uplinks.iter().any(|(uplink, open)| {
            open.contains(since)
                && timeline.was_dead(*uplink, lost)
                && Span(since - TRANSIT, timeline.end)
                    .steps()
                    .all(|time| timeline.is_isolated(uplink.node, time))
        })
    }

    fn periods(&self, end: Duration) -> impl Iterator<Item = (Span, Belief)> {
        let ends = self.beliefs.iter().skip(1).map(|(at, _)| *at).chain([end]);
        self.beliefs
            .iter()
            .zip(ends)
            .map(|((start, belief), end)| (Span(*start, end), *belief))
    }
}

pub(super) fn check(timeline: &Timeline<'_>, report: &mut Report) {
    let (occupants, mut verified) = (occupants(timeline), 0);
    for (session, occupant) in &occupants {
        for (period, belief) in occupant
            .periods(timeline.end)
            .filter(|(_, belief)| *belief != Belief::Joining)
        {
            let Some(wrong) = disagreement(timeline, occupant, period, belief == Belief::Inside)
            else {
                verified += usize::from(period.length() > 5 * SECOND);
                continue;
            };
            let anomaly = |kind| Anomaly::new(kind, wrong.0, (session, belief, wrong)).of(*session);
            let unsaved = (
                occupant.is_unsaved(timeline, period.0),
                "J4: a node crashed before it had passed on the change",
            );
            let is_resolved = wrong.1 + SECOND <= timeline.end;
            let busy = (
                is_resolved
                    && timeline.time_not_busy(timeline.longest_calm(wrong)) <= SERVICE_LIMIT,
                "B6: the gateway itself took the time",
            );
            if belief == Belief::Inside {
                let held = (
                    is_resolved && waited_for_longer_hold(timeline, timeline.longest_calm(wrong)),
                    "C1, C7: the standby waited for a `hold` above the default",
                );
                let starting = (
                    is_resolved && waited_for_start(timeline, timeline.longest_calm(wrong)),
                    FROZEN_START,
                );
                let unread = (
                    is_resolved && waited_for_unread(timeline, timeline.longest_calm(wrong)),
                    FROZEN_WITH_BURST,
                );
                let stranded = (
                    occupant.is_unrecorded(timeline)
                        && Occupant::has_stranded_notice(timeline, period.0, wrong.0),
                    "J3, U13: the notice missed the uplink, and its node never had a quorum again",
                );
                report.judge(
                    anomaly("out of the room without knowing"),
                    &[unsaved, busy, held, unread, starting, stranded],
                );
            } else {
                let is_isolated = matches!(belief, Belief::Left(Some(uplink)) if [period.0, wrong.1 - 3 * SECOND].iter().all(|time| !timeline.is_in_quorum(uplink.node, *time)));
                let is_lost = matches!(belief, Belief::Left(uplink) if uplink.is_none_or(|uplink| timeline.was_dead(uplink, period.0)));
                report.judge(
                    anomaly("in the room without knowing"),
                    &[
                        (is_lost, "J3: the leave was lost in a gap of the uplink"),
                        (
                            is_isolated,
                            "J1, U13: only an isolated node knows of the leave",
                        ),
                        (
                            matches!(belief, Belief::Left(Some(uplink)) if exits_without_saving(timeline, uplink.node, period.0)),
                            "J4, R8: an isolated node exited, and could not save the leave",
                        ),
                        (
                            belief == Belief::Offline && occupant.is_unrecorded(timeline),
                            "J4: only a lost node had the join of a session that has ended",
                        ),
                        unsaved,
                        busy,
                    ],
                );
            }
        }
    }
    report.verified("room states", verified, 5);
    check_discards(timeline, &occupants, report);
}

fn occupants(timeline: &Timeline<'_>) -> BTreeMap<Session, Occupant> {
    let mut occupants = BTreeMap::<_, Occupant>::new();
    for (at, event) in timeline.entries {
        let Some(session) = event.session() else {
            continue;
        };
        let occupant = occupants.entry(session).or_default();
        match event {
            // A user who has left stays out, whatever happens to the session.
            Event::Believes(..)
                if matches!(occupant.beliefs.last(), Some((_, Belief::Left(_)))) => {}
            Event::Believes(_, belief) => occupant.beliefs.push((*at, *belief)),
            Event::Admitted(_, run) => occupant
                .stays
                .push((*run, Span(*at, timeline.runs[run].span.1))),
            Event::Dismissed(_, run) => {
                for (_, stay) in occupant.stays.iter_mut().filter(|(other, _)| other == run) {
                    stay.1 = stay.1.min(*at);
                }
            }
            _ => {}
        }
    }
    occupants
}

/// The first part of `period` in which the gateway disagreed for too long, or until the run ended.
fn disagreement(
    timeline: &Timeline<'_>,
    occupant: &Occupant,
    period: Span,
    believes_inside: bool,
) -> Option<Span> {
    let samples: Vec<_> = period
        .steps()
        .map(|time| (time, occupant.is_inside(timeline, time, !believes_inside)))
        .collect();
    samples
        .chunk_by(|left, right| left.1 == right.1)
        .filter(|same| same[0].1 != believes_inside)
        .map(|same| Span(same[0].0, same[same.len() - 1].0))
        .find(|wrong| {
            wrong.1 + SECOND > timeline.end
                || timeline.longest_calm(*wrong).length() > SERVICE_LIMIT
        })
}

pub(super) fn is_unsaved(timeline: &Timeline<'_>, changed: Duration) -> bool {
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

/// Whether `node` had a full disk and no working link to a peer, from `since` until it exited.
fn exits_without_saving(timeline: &Timeline<'_>, node: usize, since: Duration) -> bool {
    let host = Host::Node(node);
    let mut exits = timeline.entries.iter();
    let exit = exits.find(|(at, event)| *at >= since && *event == Event::Exited(host));
    let exit = exit.filter(|_| timeline.plan.setup.nodes > 1);
    exit.is_some_and(|(at, _)| {
        Span(since, *at).steps().all(|time| {
            let mut peers = (0..timeline.plan.setup.nodes).map(Host::Node);
            timeline.has(host, Fault::FullDisk, time)
                && peers.all(|peer| peer == host || timeline.are_separated(host, peer, time))
        })
    })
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

fn check_discards(
    timeline: &Timeline<'_>,
    occupants: &BTreeMap<Session, Occupant>,
    report: &mut Report,
) {
    let bounced: BTreeSet<Message> = timeline
        .entries
        .iter()
        .filter_map(|(_, event)| match event {
            Event::Bounced(message, _) => Some(*message),
            _ => None,
        })
        .collect();
    let mut sent = BTreeMap::new();
    for (at, event) in timeline.entries {
        match event {
            Event::Sent(message, _) => {
                sent.insert(*message, *at);
            }
            Event::Discarded(message, _) if !bounced.contains(message) => {
                let mut periods = occupants[&message.session].periods(timeline.end);
                let (inside, _) = periods
                    .find(|(period, belief)| {
                        *belief == Belief::Inside && period.contains(sent[message])
                    })
                    .expect("only occupants write to a room");
                // The notice waits while the server is frozen, or no node reaches it.
                let silences = timeline.outages.iter().filter(|outage| {
                    let is_cut = |node| timeline.are_separated(Host::Node(node), Host::Server, *at);
                    outage.span.contains(*at)
                        && ((outage.host, outage.fault) == (Host::Server, Fault::Frozen)
                            || outage.fault == Fault::CutFrom(Host::Server)
                                && (0..timeline.plan.setup.nodes).all(is_cut))
                });
                let heard_at = silences.map(|outage| outage.span.1).max();
                let told_by = heard_at.unwrap_or(*at) + 2 * SECOND;
                report.judge(
                    Anomaly::new("discarded by the room", *at, message).of(message.session),
                    &[
                        (
                            inside.1 <= told_by,
                            "J3: the join had ended, and its user knows",
                        ),
                        (
                            occupants[&message.session].is_unsaved(timeline, inside.0),
                            "J4: a node crashed before it had passed on the change",
                        ),
                    ],
                );
            }
            _ => {}
        }
    }
}
