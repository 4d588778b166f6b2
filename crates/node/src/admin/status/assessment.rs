//! Decides whether a domain works, and words the reasons. No I/O.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use switchyard_listener::internal::COMMAND_NOT_CONNECTED;

use super::proto::{DomainStatus, Instance};
use crate::admin::domains::Reach;
use crate::admin::traffic::proto::{Connection, Remote};
use crate::events::EventKind;
use crate::events::proto::Event;
use crate::units::duration;
use crate::uplink::{UplinkState, is_open_failure};

/// The grace period for an uplink's first connection attempt, in milliseconds.
const CONNECTING_MS: u64 = 2000;
/// A domain is in a crash loop if this many instances ended within [`LOOP_WINDOW_MS`], and no active
/// one is older than [`SETTLED_MS`].
const LOOP_ENDINGS: usize = 3;
const LOOP_WINDOW_MS: u64 = 120_000;
const SETTLED_MS: u64 = 10_000;

/// `DomainStatus.state`, by severity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::Display, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum DomainState {
    Ok,
    Warning,
    Down,
}

impl DomainStatus {
    /// A state that only a later release knows counts as a warning.
    pub(crate) fn level(&self) -> DomainState {
        self.state.parse().unwrap_or(DomainState::Warning)
    }
}

/// What the nodes report about one domain.
#[derive(Debug, Default)]
pub(super) struct DomainFacts<'a> {
    /// `None` if it is not configured, and 0 if it is without a `[[component]]`.
    pub(super) copies: Option<u64>,
    /// Its `[[component]]` has the key `copies`.
    pub(super) has_written_copies: bool,
    pub(super) rows: Vec<&'a Connection>,
    pub(super) uplink_faults: Vec<String>,
    /// It has joins in a full record.
    pub(super) is_at_join_limit: bool,
    /// Oldest first.
    pub(super) events: Vec<&'a Event>,
}

/// `reach` decides whether the domain works, as it does for `health --domain`. `facts` lack the
/// nodes that did not respond, so they only add reasons and warnings.
pub(super) fn assess(
    domain: &str,
    reach: Reach,
    facts: &DomainFacts<'_>,
    now_ms: u64,
) -> DomainStatus {
    let with_role = |roles: &[&str]| -> Vec<_> {
        let rows = facts.rows.iter().filter(|it| roles.contains(&&*it.role));
        let mut instances: Vec<_> = rows.map(|it| instance(it)).collect();
        instances.sort_by(|a, b| (&a.machine, &a.instance).cmp(&(&b.machine, &b.instance)));
        instances
    };
    let copies = facts.copies.unwrap_or(0);
    let mut problems = Vec::new();
    if !reach.takes_traffic {
        problems.push(facts.why_absent(reach, now_ms));
    }
    let has_no_uplink = reach.uplink.is_some_and(|it| it != UplinkState::Open);
    problems.extend(facts.uplink_faults.iter().cloned());
    if has_no_uplink && facts.uplink_faults.is_empty() {
        problems.push("its uplink is not open".to_owned());
    }
    if reach.takes_traffic {
        if reach.instances < copies {
            let count = reach.instances;
            let verb = if count == 1 { "is" } else { "are" };
            problems.push(format!("only {count} of {copies} copies {verb} connected"));
        }
        problems.extend(facts.surplus());
        problems.extend(facts.crash_loop(now_ms));
    }
    problems.extend(facts.rows.iter().filter_map(|it| trouble(it)));
    if facts.is_at_join_limit {
        let why = "the record of room joins is full, so a takeover may drop users from their rooms: \
                   raise node.max_join_bytes";
        problems.push(why.to_owned());
    }
    let state = match reach.takes_traffic && !has_no_uplink && !facts.waits_for_commands() {
        false => DomainState::Down,
        true if problems.is_empty() => DomainState::Ok,
        true => DomainState::Warning,
    };
    let takeover = facts.events.iter().rfind(|it| it.is(EventKind::Takeover));
    DomainStatus {
        domain: domain.to_owned(),
        state: state.to_string(),
        configured: facts.copies.is_some(),
        copies,
        active: with_role(&["active", "draining"]),
        standbys: with_role(&["standby"]),
        uplink: (reach.uplink.map_or("", |it| match it {
            UplinkState::Open => "open",
            UplinkState::Lossy => "lossy",
            UplinkState::Down => "down",
        }))
        .to_owned(),
        last_takeover_ms: takeover.map_or(0, |it| it.time_ms),
        problems,
    }
}

impl DomainFacts<'_> {
    /// Newest first.
    fn endings(&self) -> impl Iterator<Item = &Event> {
        let events = self.events.iter().rev().copied();
        events.filter(|it| it.is_ending())
    }

    /// Whether each active instance is a connector whose command has not connected.
    fn waits_for_commands(&self) -> bool {
        let mut active = self.rows.iter().filter(|it| it.role == "active");
        active.clone().next().is_some() && active.all(|it| is_starting(it))
    }

    fn why_absent(&self, reach: Reach, now_ms: u64) -> String {
        if reach.instances > 0 {
            return "no instance takes traffic".to_owned();
        }
        let Some(last) = self.endings().next() else {
            return "no instance is connected".to_owned();
        };
        let ago = duration(Duration::from_millis(now_ms.saturating_sub(last.time_ms)));
        format!(
            "no instance is connected; the last one ended {ago} ago: {}",
            last.cause
        )
    }

    /// A copy that is draining does not count, because its replacement may have started.
    fn surplus(&self) -> Option<String> {
        let copies = self.copies.filter(|_| self.has_written_copies)?;
        let stays = |row: &&&Connection| {
            row.kind == "component" && matches!(&*row.role, "active" | "standby")
        };
        let count = self.rows.iter().filter(stays).count() as u64;
        (count > copies).then(|| {
            format!(
                "{count} instances are connected, more than copies = {copies}: \
                 a forgotten process may have the traffic"
            )
        })
    }

    fn crash_loop(&self, now_ms: u64) -> Option<String> {
        let is_recent = |it: &&Event| now_ms.saturating_sub(it.time_ms) < LOOP_WINDOW_MS;
        let (count, last) = (
            self.endings().filter(is_recent).count(),
            self.endings().next()?,
        );
        let mut active = self.rows.iter().filter(|it| it.role == "active");
        (count >= LOOP_ENDINGS && active.all(|it| it.connected_ms < SETTLED_MS)).then(|| {
            format!(
                "{count} instances ended within two minutes, the last: {}",
                last.cause
            )
        })
    }
}

fn instance(row: &Connection) -> Instance {
    Instance {
        instance: row.instance.clone(),
        machine: machine(row),
        node: row.node.clone(),
    }
}

fn machine(row: &Connection) -> String {
    let address = row.address.parse::<SocketAddr>();
    address.map_or_else(
        |_| row.address.clone(),
        |it| it.ip().to_canonical().to_string(),
    )
}

fn is_starting(row: &Connection) -> bool {
    row.why.contains(COMMAND_NOT_CONNECTED)
}

/// What is wrong with one instance. Bounces and backpressure are often another party's fault.
fn trouble(row: &Connection) -> Option<String> {
    let (machine, why) = (machine(row), &row.why);
    match &*row.state {
        _ if is_starting(row) => Some(format!("on {machine}, {why}")),
        "unfit" if row.role == "active" => Some(format!("{machine} could not recover: {why}")),
        "unfit" => Some(format!("{machine} could not take over: {why}")),
        "unresponsive" => Some(format!("{machine} {why}")),
        "awaited" => Some(format!("an instance on {} is awaited: it {why}", row.node)),
        _ if row.slow => Some(format!("{machine} is slow: {why}")),
        _ => None,
    }
}

/// The domain and one sentence for each uplink that is down, loses stanzas or gets no probes back.
pub(crate) fn uplink_faults(streams: &[Remote]) -> Vec<(String, String)> {
    let mut uplinks = BTreeMap::<_, Vec<_>>::new();
    for stream in streams.iter().filter(|it| it.direction == "uplink") {
        uplinks
            .entry((&stream.own, &stream.domain))
            .or_default()
            .push(stream);
    }
    let fault = |((own, server), nodes): ((&String, _), Vec<&Remote>)| {
        let name = format!("the uplink of {own} to {server}");
        if let Some(open) = nodes.iter().find(|it| it.state == "open") {
            return is_open_failure(&open.failure)
                .then(|| (own.clone(), format!("{name} is open, but {}", open.failure)));
        }
        let failed = nodes
            .iter()
            .filter(|it| !it.failure.is_empty())
            .min_by_key(|it| it.state_ms);
        let is_stuck = nodes.iter().any(|it| it.state_ms > CONNECTING_MS);
        let reason = failed
            .map(|it| &*it.failure)
            .or_else(|| is_stuck.then_some("the server does not respond"))?;
        Some((own.clone(), format!("{name} is down: {reason}")))
    };
    uplinks.into_iter().filter_map(fault).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORKS: Reach = Reach {
        instances: 2,
        takes_traffic: true,
        uplink: Some(UplinkState::Open),
    };

    fn row(role: &str, state: &str, connected_ms: u64) -> Connection {
        Connection {
            address: "[::ffff:10.0.0.31]:4000".to_owned(),
            role: role.to_owned(),
            state: state.to_owned(),
            why: "no such file".to_owned(),
            connected_ms,
            ..Connection::default()
        }
    }

    fn verdict(reach: Reach, rows: &[Connection], endings: &[u64]) -> String {
        let ending = |time_ms: &u64| Event {
            kind: "disconnected".to_owned(),
            cause: "it crashed".to_owned(),
            time_ms: *time_ms,
            ..Event::default()
        };
        let events: Vec<_> = endings.iter().map(ending).collect();
        let facts = DomainFacts {
            copies: Some(2),
            rows: rows.iter().collect(),
            events: events.iter().collect(),
            ..DomainFacts::default()
        };
        let status = assess("irc.test", reach, &facts, 200_000);
        format!("{}: {}", status.state, status.problems.join("; "))
    }

    #[test]
    fn contract_a9_the_state_follows_the_route_and_the_rest_only_warns() {
        let (old, new) = (row("active", "errors", 60_000), row("active", "ok", 100));
        let crashes = [100_000, 150_000, 190_000];
        assert_eq!(verdict(WORKS, &[], &[]), "ok: ");
        assert_eq!(verdict(WORKS, &[old], &crashes), "ok: ");
        assert_eq!(
            verdict(WORKS, std::slice::from_ref(&new), &[1, 150_000, 190_000]),
            "ok: "
        );
        assert_eq!(
            verdict(WORKS, &[new], &crashes),
            "warning: 3 instances ended within two minutes, the last: it crashed"
        );
        assert_eq!(
            verdict(WORKS, &[row("standby", "unfit", 0)], &[]),
            "warning: 10.0.0.31 could not take over: no such file"
        );
        let lossy = Reach {
            uplink: Some(UplinkState::Lossy),
            ..WORKS
        };
        assert_eq!(verdict(lossy, &[], &[]), "down: its uplink is not open");
        let absent = Reach {
            instances: 0,
            takes_traffic: false,
            ..WORKS
        };
        assert_eq!(
            verdict(absent, &[], &crashes),
            "down: no instance is connected; the last one ended 10s ago: it crashed"
        );
    }
}
