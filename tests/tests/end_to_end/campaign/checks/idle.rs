//! Check 6: after the faults, queues drain and the traffic between nodes returns to idle.

use super::report::{Anomaly, Report};
use super::timeline::Timeline;
use crate::campaign::record::Event;

/// A node that relays for another carries the traffic of two pairs, and the relay's overhead.
const TRAFFIC_FACTOR: u64 = 3;

pub(super) fn check(timeline: &Timeline<'_>, report: &mut Report) {
    let periods: Vec<_> = timeline
        .entries
        .iter()
        .filter_map(|(_, event)| match event {
            Event::Idle(idle) => Some(idle),
            _ => None,
        })
        .collect();
    report.verified("idle periods", periods.len(), 2);
    let [before, after] = periods[..] else { return };
    for (node, gauge) in &after.queues {
        let is_isolated = timeline.is_cut_off(*node, timeline.end);
        report.judge(
            Anomaly::new("a queue has not drained", timeline.end, (node, gauge)),
            &[
                (
                    is_isolated && *gauge == "switchyard_waiting_stanzas",
                    "U13: without a quorum, bounces wait for an uplink",
                ),
                (
                    is_isolated && gauge.starts_with("switchyard_link"),
                    "C5, R6: an isolated node cannot learn the outcome of what it has sent",
                ),
            ],
        );
    }
    for (is_wrong, kind) in [
        (
            after.registry_writes > 0,
            "idle nodes write to the registry",
        ),
        (
            after.bytes_per_second > TRAFFIC_FACTOR * before.bytes_per_second,
            "traffic has not returned to idle",
        ),
    ] {
        if is_wrong {
            report.judge(Anomaly::new(kind, timeline.end, (before, after)), &[]);
        }
    }
}
