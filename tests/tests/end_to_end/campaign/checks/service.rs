//! Check 4: while a quorum of healthy nodes, the server and one copy can reach each other, users are
//! served within 30 seconds, even if the fault never heals. Each new fault restarts that time.

use std::collections::{BTreeMap, BTreeSet};

use super::report::{Anomaly, Report};
use super::timeline::{Span, Timeline};
use crate::campaign::plan::SERVICE_LIMIT;
use crate::campaign::record::{Belief, Event, Session};

pub(super) fn check(timeline: &Timeline<'_>, report: &mut Report) {
    let mut verified = 0;
    for (session, wait) in waits(timeline) {
        let calm = timeline.longest_calm(wait);
        if calm.length() <= SERVICE_LIMIT {
            verified += usize::from(timeline.can_serve(wait.1));
            continue;
        }

        report.judge(
            Anomaly::new("not served", calm.0, (session, calm)).of(session),
            &[
                (
                    timeline.time_not_busy(calm) <= SERVICE_LIMIT,
                    "B6: the gateway itself took the time",
                ),
                (
                    timeline.has_undetectable_hang(calm),
                    "B6: a gateway that ignores pings never counts as hung",
                ),
            ],
        );
    }
    report.verified("waits", verified, 15);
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
