//! What must hold from [`Plan::healthy`] on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::journeys::Journey;
use super::report::Report;
use crate::campaign::plan::Plan;
use crate::campaign::record::{Belief, Event, History, Kind, Party};

/// The most by which the idle traffic between two nodes may have grown, as when another node leads.
const TRAFFIC_FACTOR: u64 = 3;
/// `status` keeps this warning for two minutes, so it outlasts its cause.
const CRASH_LOOP: &str = "instances ended within two minutes";

pub(super) fn check(plan: &Plan, history: &History, stanzas: &[Journey], report: &mut Report) {
    let last = &stanzas[stanzas.partition_point(|it| it.at < plan.healthy)..];
    check_stanzas(plan, last, report);
    check_shares(last.iter(), report);
    check_rooms(history, stanzas, report);
    let mut first_idle = None;
    for (_, event) in &history.events {
        match event {
            Event::FinalStatus(row) => {
                let is_over = |problem: &String| plan.row.is_none() && problem.contains(CRASH_LOOP);
                let is_memory = row.state == "warning" && row.problems.iter().all(is_over);
                if row.state != "ok" && !is_memory {
                    report.fail("status is not ok in the end", row);
                }
            }
            Event::Idle(after) => {
                let Some(before) = first_idle.replace(after) else {
                    continue;
                };
                if !after.queues.is_empty() {
                    report.fail("a queue is not empty in the end", after);
                }
                let is_busy = after.bytes_per_second > TRAFFIC_FACTOR * before.bytes_per_second;
                // Strict mode ends too soon for the last write after a restart of all nodes.
                if is_busy || plan.row.is_none() && after.registry_writes > 0 {
                    report.fail("the nodes are not idle in the end", (before, after));
                }
            }
            _ => {}
        }
    }
}

/// Everybody writes, and everything arrives.
fn check_stanzas(plan: &Plan, stanzas: &[Journey], report: &mut Report) {
    let bots = plan.setup.bots().into_iter().map(Party::Bot);
    for party in bots.chain([Party::Server, Party::Gateway]) {
        if stanzas.iter().all(|it| it.sent.from != party) {
            report.fail("sends nothing in the end", party);
        }
    }
    for stanza in stanzas {
        if stanza.is_lost() || !stanza.bounces.is_empty() {
            report.fail("a stanza fails in the end", stanza);
        }
    }
    if stanzas.iter().all(|it| it.sent.kind != Kind::Groupchat) {
        report.fail("nobody writes to a room in the end", ());
    }
}

/// Under `sender`, all stanzas of one sender reach one instance (contract B1).
pub(super) fn check_shares<'a>(stanzas: impl Iterator<Item = &'a Journey>, report: &mut Report) {
    let mut shares = BTreeMap::new();
    for stanza in stanzas.filter(|it| it.sent.to == Party::Pool) {
        if let Some((_, by)) = stanza.arrival
            && *shares.entry(stanza.sent.from).or_insert(by) != by
        {
            report.fail("a sender's share has moved", stanza);
        }
    }
}

/// A user is in a room exactly when their client believes so.
fn check_rooms(history: &History, stanzas: &[Journey], report: &mut Report) {
    let (mut beliefs, mut stays) = (BTreeMap::new(), BTreeSet::new());
    // The users whose leave no gateway has seen.
    let (mut unheard, mut bounced) = (BTreeSet::new(), BTreeSet::new());
    for (at, event) in &history.events {
        match *event {
            Event::Believes(session, belief) => {
                let earlier = beliefs.insert(session, (*at, belief));
                // A room can accept a join after its session has ended, as with a direct connection.
                if belief == Belief::Offline && matches!(earlier, Some((_, Belief::Joining))) {
                    beliefs.remove(&session);
                }
                unheard.extend((belief == Belief::Left).then_some(session));
            }
            Event::Admitted(session, run) => _ = stays.insert((session, run)),
            Event::Dismissed(session, run) => _ = stays.remove(&(session, run)),
            Event::LeaveArrived(session) => _ = unheard.remove(&session),
            Event::LeaveBounced(session) => _ = bounced.insert(session),
            Event::Ended(ended, _) => stays.retain(|(_, run)| *run != ended),
            _ => {}
        }
    }
    for (session, (since, belief)) in beliefs {
        let is_inside = stays.iter().any(|(user, _)| *user == session);
        // A leave can fail like a message, and nothing repeats it (contract J6).
        let has_failed = unheard.contains(&session)
            && (bounced.contains(&session) || users_messages_failed(stanzas, since));
        if is_inside != (belief == Belief::Inside) && !has_failed {
            let case = (session, belief, since);
            report.fail("a client is wrong about its room in the end", case);
        }
    }
}

/// Whether a user's message of about that time has failed.
fn users_messages_failed(stanzas: &[Journey], time: Duration) -> bool {
    const NEAR: Duration = Duration::from_millis(1500);
    let near = stanzas.iter().filter(|it| it.at.abs_diff(time) < NEAR);
    near.filter(|it| it.sent.from == Party::Server)
        .any(|it| it.is_lost() || !it.bounces.is_empty())
}
