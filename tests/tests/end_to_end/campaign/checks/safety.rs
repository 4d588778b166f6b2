//! What no combination of faults may cause.

use std::collections::BTreeMap;
use std::time::Duration;

use super::journeys::Journey;
use super::report::Report;
use crate::campaign::plan::{Action, Plan};
use crate::campaign::record::{Bot, Event, Fault, History, Host, Kind, Party, RunId};

/// A command runs for this long after its suspended machine has woken (`docs/guides/connect.md`).
const WAKING: Duration = Duration::from_millis(100);

pub(super) fn check(plan: &Plan, history: &History, stanzas: &[Journey], report: &mut Report) {
    check_stanzas(history, stanzas, report);
    let is_standby = !plan.setup.key.starts_with("balance");
    if plan.setup.has_connectors && is_standby {
        check_commands(plan, history, report);
    }
    let mut full_disks = Vec::new();
    for (at, event) in &history.events {
        match event {
            Event::Intercepted(_) => report.fail("delivered to another team", (at, event)),
            Event::Fault(host, Fault::FullDisk) => full_disks.push(host),
            // Contract R8 lets a node exit once for a full disk.
            Event::Exited(host) => match full_disks.iter().position(|it| *it == host) {
                Some(index) => _ = full_disks.remove(index),
                None => report.fail("a process exited", (at, host)),
            },
            _ => {}
        }
    }
}

fn domain_of(party: Party) -> Party {
    match party {
        Party::Bot(Bot::Pooled(_)) => Party::Pool,
        other => other,
    }
}

fn check_stanzas(history: &History, stanzas: &[Journey], report: &mut Report) {
    // Until an instance of the pool ends, each response must reach the one that has asked (contract B2).
    let pool_changed = history.events.iter().find_map(|(at, event)| {
        matches!(event, Event::Disconnected(Bot::Pooled(_), _)).then_some(*at)
    });
    for stanza in stanzas {
        let sent = stanza.sent;
        if stanza.is_duplicated {
            report.fail("arrived twice", stanza);
        }
        // A failed node can still deliver a stanza that has bounced (contract C5).
        if stanza.is_overtaken && stanza.bounces.is_empty() {
            report.fail("arrived out of order", stanza);
        }
        if let Some((at, by)) = stanza.arrival {
            let is_exact = sent.kind == Kind::Response && pool_changed.is_none_or(|it| at < it);
            if domain_of(by) != domain_of(sent.to) || is_exact && by != sent.to {
                report.fail("reached the wrong receiver", stanza);
            }
        }
        let mut receivers = stanza.bounces.iter().map(|(_, by, _)| domain_of(*by));
        if receivers.any(|by| by != domain_of(sent.from)) {
            report.fail("bounced to the wrong sender", stanza);
        }
    }
}

/// No two commands that were started under `standby` run at once (contract C7).
fn check_commands(plan: &Plan, history: &History, report: &mut Report) {
    // A node with a fault can keep the other policy until it has healed.
    let mut changes = plan.steps.iter();
    let change = changes.find(|step| step.action == Action::ChangePolicy);
    let other_policy = change.map_or(Duration::ZERO..Duration::ZERO, |it| it.at..plan.healthy);
    // Each with its machine, and the time until which it counts as suspended.
    let mut running = BTreeMap::<RunId, (Host, Duration)>::new();
    for (at, event) in &history.events {
        let awake = running.values().filter(|(_, woken)| woken < at);
        if awake.count() > 1 {
            report.fail("two commands ran", (at, running.keys()));
        }
        let mut suspend = |host, until| {
            let on_host = running.values_mut().filter(|(it, _)| *it == host);
            on_host.for_each(|(_, woken)| *woken = until);
        };
        match *event {
            Event::Fault(host, Fault::Suspended) => suspend(host, Duration::MAX),
            Event::Healed(host, Fault::Suspended) => suspend(host, *at + WAKING),
            Event::Started(run, host) if !other_policy.contains(at) => {
                running.insert(run, (host, Duration::ZERO));
            }
            Event::Ended(run, _) => _ = running.remove(&run),
            _ => {}
        }
    }
}
