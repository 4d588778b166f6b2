//! Check 3: no two commands run under `standby`, and no working component is ended.

use std::time::Duration;

use super::carriers::Carriers;
use super::report::{Anomaly, Exemption, Report};
use super::timeline::{FAILOVER, NEVER, Run, STEP, Span, Timeline};
use crate::campaign::plan::{SECOND, SERVICE_LIMIT, TRAFFIC_START};
use crate::campaign::record::{Belief, Event, Exit, Fault, Host};

/// A command's lease outlasts a shorter loss of the quorum, including the election after it.
const SHORT_OUTAGE: Duration = Duration::from_secs(4);
const UPLINK_HOLD: Duration = Duration::from_secs(30);
const HANDOVER_WAIT: Duration = Duration::from_secs(5);
/// Contract J7.
const MAX_CRASHES: usize = 3;
pub(super) const PROBATION: Duration = Duration::from_millis(1500);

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
            && match outage.fault {
                Fault::CutFrom(_) => false,
                Fault::Frozen => outage.span.length() >= 8 * SECOND,
                _ => true,
            }
    });
    run.connected < NEVER && run.exit != Some(Exit::Poisoned) && !was_hit
}

fn reasons_to_end(timeline: &Timeline<'_>, run: &Run) -> [Exemption; 3] {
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
    let gap = since(UPLINK_HOLD + FAILOVER);
    let down = gap.steps().filter(|time| {
        !timeline.quorum_reaches(&[Host::Server], *time)
            || is_failing_over(timeline, *time)
            || awaits_last_holder(timeline, *time)
            || is_closing_in_silence(timeline, *time)
    });
    let had_no_uplink = STEP * down.count() as u32 >= UPLINK_HOLD - 3 * SECOND
        && (timeline.uplinks.iter().any(|(uplink, open)| {
            // A frozen or cut-off server does not notice that the holder has closed its connection.
            let holder = Host::Node(uplink.node);
            let a_hold_ago = Span(open.0, end.saturating_sub(UPLINK_HOLD));
            let has_closed = timeline.outages.iter().any(|outage| {
                outage.host == holder
                    && outage.closes_at().is_some_and(|at| a_hold_ago.contains(at))
            }) || could_be_replaced(timeline, holder, a_hold_ago.1);
            let is_unnoticed = open.contains(gap.1)
                && timeline.any(Span(gap.1, gap.1), |outage| {
                    (outage.host, outage.fault) == (Host::Server, Fault::Frozen)
                        || outage.separates(holder, Host::Server)
                })
                && (has_closed || !timeline.is_healthy(holder, gap.1));
            open.1 <= gap.1 || is_unnoticed
        }) || gap.steps().any(|time| is_failing_over(timeline, time)));
    [
        (
            lost_node,
            "S12, R5, R8: without a connector, a connection ends with its node",
        ),
        (
            timeline.time_without_quorum(&[run.host], since(2 * FAILOVER)) >= SHORT_OUTAGE,
            "C7, R6: it could not reach a quorum",
        ),
        (had_no_uplink, "U8: the uplink's hold ended"),
    ]
}

/// Whether other nodes had reached the server until just before `time`, and `holder` had not (contract U14).
fn could_be_replaced(timeline: &Timeline<'_>, holder: Host, time: Duration) -> bool {
    let comparing = Span::before(time.saturating_sub(2 * SECOND), 5 * SECOND);
    comparing.steps().all(|time| {
        timeline.are_separated(holder, Host::Server, time)
            && timeline.quorum_reaches(&[Host::Server], time)
    })
}

/// Whether the uplink's holder has just failed, and the server still has only its connection.
fn is_failing_over(timeline: &Timeline<'_>, time: Duration) -> bool {
    let recently = Span::before(time, FAILOVER);
    timeline.uplinks.iter().any(|(uplink, open)| {
        open.contains(time)
            && timeline.any(Span(time, time), |outage| {
                let is_lost = match outage.fault {
                    Fault::CutFrom(_) => timeline.is_isolated(uplink.node, time),
                    _ => true,
                };
                is_lost
                    && outage.is_failure_of(|host| host == Host::Node(uplink.node))
                    && recently.contains(outage.span.0)
            })
    })
}

/// Whether a stopping holder waits for a server that it is cut off from, and its successor for it.
fn is_closing_in_silence(timeline: &Timeline<'_>, time: Duration) -> bool {
    timeline.uplinks.iter().any(|(uplink, open)| {
        let holder = Host::Node(uplink.node);
        open.contains(time)
            && timeline.are_separated(holder, Host::Server, time)
            && timeline.any(Span(time, time), |outage| {
                (outage.host, outage.fault) == (holder, Fault::Stopped)
                    && Span::before(time, HANDOVER_WAIT).contains(outage.span.0)
            })
    })
}

/// Whether the quorum has just returned without the uplink's last holder, whose lease must expire.
fn awaits_last_holder(timeline: &Timeline<'_>, time: Duration) -> bool {
    let last = timeline.uplinks.iter().rfind(|(_, open)| open.0 <= time);
    let recently = Span::before(time, FAILOVER);
    last.is_some_and(|(uplink, open)| open.1 <= time && !timeline.is_in_quorum(uplink.node, time))
        && !timeline.time_without_quorum(&[], recently).is_zero()
}

/// The cluster must not keep crashing a gateway with one input.
fn check_crashes(timeline: &Timeline<'_>, report: &mut Report) {
    let (mut counted, mut previous, mut has_blamed_other) = (0, Duration::ZERO, false);
    for (index, run) in timeline.poisonings().enumerate() {
        let around = Span(run.span.1.saturating_sub(FAILOVER), run.span.1 + SECOND);
        let is_uncounted = timeline.any(around, |outage| {
            !matches!(outage.host, Host::Copy(_))
                && (around.contains(outage.span.0) || !timeline.can_serve(run.span.1))
        }) || is_lost_with_its_node(timeline, run);
        // An uplink is not open yet while its new holder waits for one with a fault.
        let is_handing_over = timeline.uplinks.iter().any(|(uplink, open)| {
            Span::before(run.span.1, HANDOVER_WAIT).contains(open.1)
                && !timeline.is_healthy(Host::Node(uplink.node), open.1)
        });
        let has_uplink = (timeline.uplinks.iter()).any(|(_, open)| open.contains(run.span.1));
        if has_outlived_poison(timeline, Span(previous, run.span.1)) {
            counted = 0;
        }
        previous = run.span.1;
        // After uncounted crashes, a newer join can become a suspect first and take the blame for one.
        let is_blamed_on_other =
            counted < index && !has_blamed_other && has_dropped_newer_join(timeline, run);
        has_blamed_other |= is_blamed_on_other;
        counted +=
            usize::from(has_uplink && !is_uncounted && !is_handing_over && !is_blamed_on_other);
        if index >= MAX_CRASHES {
            report.judge(
                Anomaly::new("one input caused over three crashes", run.span.1, index + 1),
                &[(
                    counted <= MAX_CRASHES,
                    "J7: only crashes in a row count, with a node, a quorum and an uplink",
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

/// Whether the crash of `run` was not the last, and has removed a user whose join was still new at
/// the first.
fn has_dropped_newer_join(timeline: &Timeline<'_>, run: &Run) -> bool {
    let crashes = || timeline.poisonings().map(|run| run.span.1);
    let is_newer = |user| {
        timeline.entries.iter().any(|(at, event)| {
            matches!(event, Event::Believes(it, Belief::Joining | Belief::Inside) if *it == user)
                && crashes().min() < Some(*at + PROBATION)
                && *at < run.span.0
        })
    };
    Some(run.span.1) < crashes().max()
        && timeline.entries.iter().any(|(at, event)| {
            Span(run.span.1, run.span.1 + SECOND).contains(*at)
                && matches!(event, Event::Believes(user, Belief::Removed) if is_newer(*user))
        })
}
