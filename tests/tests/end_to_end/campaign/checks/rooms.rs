//! Check 2: at the end, a user is in a room exactly when their client believes so.

use std::collections::{BTreeMap, BTreeSet};

use super::report::{Anomaly, Report};
use super::timeline::Timeline;
use crate::campaign::record::{Belief, Event, Fault, Host, RunId};

pub(super) fn check(timeline: &Timeline<'_>, report: &mut Report) {
    let (mut beliefs, mut stays, mut verified) = (BTreeMap::new(), BTreeSet::new(), 0);
    for (at, event) in timeline.entries {
        match *event {
            Event::Believes(session, belief) => _ = beliefs.insert(session, (*at, belief)),
            Event::Admitted(session, run) => _ = stays.insert((session, run)),
            Event::Dismissed(session, run) => _ = stays.remove(&(session, run)),
            _ => {}
        }
    }
    for (session, (since, belief)) in beliefs {
        let is_inside =
            (stays.iter()).any(|(user, run)| *user == session && serves(timeline, *run));
        let anomaly = |kind| Anomaly::new(kind, since, (session, belief)).of(session);
        match (belief, is_inside) {
            (Belief::Inside, false) => {
                report.judge(anomaly("out of the room without knowing"), &[])
            }
            (Belief::Inside, true) | (_, false) => verified += 1,
            (_, true) => {
                let is_lost = matches!(belief, Belief::Left(uplink) if uplink.is_none_or(|uplink| timeline.was_dead(uplink, since)));
                report.judge(
                    anomaly("in the room without knowing"),
                    &[(is_lost, "J6: the leave was lost in a gap of the uplink")],
                );
            }
        }
    }
    report.verified("room states", verified, 5);
}

/// Whether `run` still has rooms at the end. One that stays frozen or cut off has none that matter.
fn serves(timeline: &Timeline<'_>, run: RunId) -> bool {
    let (run, end) = (&timeline.runs[&run], timeline.end);
    let mut nodes = (0..timeline.plan.setup.nodes).map(Host::Node);
    run.exit.is_none()
        && !timeline.has(run.host, Fault::Frozen, end)
        && nodes.any(|node| !timeline.are_separated(node, run.host, end))
}
