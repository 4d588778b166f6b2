//! Check 3: no two commands run under `standby`, and no working component is ended.

use std::time::Duration;

use super::carriers::Carriers;
use super::report::{Anomaly, Exemption, Report};
use super::timeline::{FAILOVER, NEVER, Run, STEP, Span, TRANSIT, Timeline};
use crate::campaign::plan::{SECOND, SERVICE_LIMIT, TRAFFIC_START};
use crate::campaign::record::{Event, Exit, Fault, Host};

/// A command's lease outlasts a shorter loss of the quorum, including the election after it.
const SHORT_OUTAGE: Duration = Duration::from_secs(4);
/// The user's own join, and two replays (contract J5).
const MAX_CRASHES: usize = 3;
/// A gateway that outlives a confirmation by so long clears the count of that join.
const PROBATION: Duration = Duration::from_secs(2);
/// The record omits the shorter batches around a silence.
const UNRECORDED: Duration = Duration::from_secs(2);

pub(super) fn check(timeline: &Timeline<'_>, report: &mut Report) {
    let setup = timeline.plan.setup;
    for (id, run) in &timeline.runs {
        if setup.has_connectors && setup.is_standby() {
            for (other, _) in timeline
                .runs
                .range(..id)
                .filter(|(_, earlier)| earlier.span.1 > run.span.0)
            {
                report.judge(
                    Anomaly::new("two commands ran", run.span.0, (other, id)),
                    &[],
                );
            }
        }
        if let Some(exit) = &run.exit
            && was_working(timeline, run)
        {
            report.judge(
                Anomaly::new("a working gateway was ended", run.span.1, (id, exit)),
                &reasons_to_end(timeline, run),
            );
        }
    }
    check_crashes(timeline, report);
    for (at, event) in timeline.entries {
        if let Event::Exited(host) = event {
            let is_full = timeline.any(Span::before(*at, STEP), |outage| {
                (outage.host, outage.fault) == (*host, Fault::FullDisk)
            });
            report.judge(
                Anomaly::new("a process exited", *at, host),
                &[(is_full, "R8: a node exits if it cannot write its log")],
            );
        }
    }
    let runs = timeline
        .runs
        .values()
        .filter(|run| run.connected < NEVER && run.span.1 > TRAFFIC_START);
    report.verified("gateway runs", runs.count(), 1);
}

fn was_working(timeline: &Timeline<'_>, run: &Run) -> bool {
    let was_hit = timeline.outages.iter().any(|outage| {
        outage.host == run.host
            && run.span.contains(outage.span.0)
            && !matches!(outage.fault, Fault::CutFrom(_) | Fault::Frozen)
    });
    run.connected < NEVER && run.exit != Some(Exit::Poisoned) && !was_hit
}

fn reasons_to_end(timeline: &Timeline<'_>, run: &Run) -> [Exemption; 4] {
    // A busy gateway sees the end of its stream late. A batch of up to a second is not recorded.
    let end = timeline.busy.iter().rev().fold(run.span.1, |end, busy| {
        if busy.overlaps(Span::before(end, SECOND)) {
            busy.0
        } else {
            end
        }
    });
    let since = |time| Span(end.saturating_sub(time), run.span.1);
    let lost_node = run.node.map(Host::Node).is_some_and(|node| {
        timeline.any(since(FAILOVER), |outage| {
            outage.host == node || outage.fault == Fault::CutFrom(node)
        })
    });
    let has_server_returned = timeline.uplinks.windows(2).any(|pair| {
        let (previous, returned) = (pair[0].1, pair[1].1.0);
        run.span.contains(returned)
            && end <= timeline.next_read(run.host, returned) + FAILOVER
            && timeline.any(Span(previous.0, returned), |outage| {
                outage.host == Host::Server || outage.fault == Fault::CutFrom(Host::Server)
            })
    });
    [
        (
            lost_node,
            "S12, R5, R8: without a connector, a connection ends with its node",
        ),
        (
            timeline.time_without_quorum(&[run.host], since(2 * FAILOVER)) >= SHORT_OUTAGE,
            "C7, R6: it could not reach a quorum",
        ),
        (has_server_returned, "U6: its server has returned"),
        (
            was_silent_for_timeout(timeline, run),
            "B6: it wrote nothing for the whole timeout",
        ),
    ]
}

/// Whether a freeze, a batch or the two together kept `run` silent for as long as a hung gateway is.
fn was_silent_for_timeout(timeline: &Timeline<'_>, run: &Run) -> bool {
    let freezes = timeline.outages.iter().filter(|outage| {
        (outage.host, outage.fault) == (run.host, Fault::Frozen) && run.span.contains(outage.span.0)
    });
    let freezes = freezes.map(|freeze| {
        let batch = timeline
            .busy
            .iter()
            .find(|busy| busy.contains(freeze.span.0));
        let next = Span::before(timeline.read_after(freeze) + TRANSIT, TRANSIT);
        let next_batch = timeline.busy.iter().find(|busy| next.contains(busy.0));
        Span(
            batch.map_or(freeze.span.0, |batch| batch.0),
            next_batch.map_or(next.0, |batch| batch.1),
        )
    });
    let batches = timeline
        .entries
        .iter()
        .filter_map(|(at, event)| match event {
            Event::Busy(id, time) if timeline.runs[id].span.0 == run.span.0 => {
                Some(Span(*at, *at + *time))
            }
            _ => None,
        });
    freezes.chain(batches).any(|silence| {
        let silence = Span(silence.0, silence.1.min(run.span.1));
        silence.length() + UNRECORDED >= timeline.plan.setup.hang_timeout()
            && run.span.1 <= timeline.end_of_backlog(silence.1 + SECOND) + UNRECORDED
    })
}

/// The cluster must not keep crashing a gateway with one input.
fn check_crashes(timeline: &Timeline<'_>, report: &mut Report) {
    let (mut counted, mut previous) = (0, Duration::ZERO);
    for (index, run) in timeline.poisonings().enumerate() {
        let around = Span(run.span.1.saturating_sub(FAILOVER), run.span.1 + SECOND);
        let is_uncounted = timeline.any(around, |outage| {
            !matches!(outage.host, Host::Copy(_))
                && (around.contains(outage.span.0) || !timeline.can_serve(run.span.1))
        }) || is_lost_with_its_node(timeline, run);
        if has_outlived_poison(timeline, Span(previous, run.span.1)) {
            counted = 0;
        }
        previous = run.span.1;
        counted += usize::from(!is_uncounted);
        if index >= MAX_CRASHES {
            report.judge(
                Anomaly::new("one input caused over three crashes", run.span.1, index + 1),
                &[(
                    counted <= MAX_CRASHES,
                    "J5: only crashes in a row count, and only while the cluster can record them",
                )],
            );
        }
    }
}

/// Whether a partition hid the end of `run` from its node, which then crashed before it had to notice.
fn is_lost_with_its_node(timeline: &Timeline<'_>, run: &Run) -> bool {
    let end = run.span.1;
    let nodes = Carriers::new(timeline).nodes(run.host, Span(end, end));
    nodes.into_iter().map(Host::Node).any(|node| {
        timeline.outages.iter().any(|cut| {
            let hidden = Span(end, cut.span.1.min(end + SERVICE_LIMIT));
            cut.separates(run.host, node)
                && cut.span.contains(end)
                && timeline.crashed(hidden, |host| host == node)
        })
    })
}

/// Whether a gateway accepted the crashing join during `span`, and a freeze then delayed its crash.
fn has_outlived_poison(timeline: &Timeline<'_>, span: Span) -> bool {
    timeline.entries.iter().any(|(at, event)| {
        span.contains(*at)
            && matches!(event, Event::Crashing(run) if timeline.runs[run].span.1 > *at + PROBATION)
    })
}
