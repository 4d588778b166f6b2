//! Builds the rows of the connection listing, and merges those of several nodes. No I/O.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use switchyard_listener::system::{HashMap, HashSet};
use switchyard_listener::{BlockReason, ConnectorReport, PingStanding};
use switchyard_registry::registry_api::Component;
use tokio::time::Instant;

use super::proto::Connection;
use super::terms::{RowKind, RowState, reason_label};
use crate::router::QueueStatus;
use crate::telemetry::meters::{
    ConnectionKind, ConnectionStats, Departure, DomainBounces, Endpoints, StreamPhase, StreamStatus,
};
use crate::units::{bytes, count, duration, millis};

pub(super) fn from_stats(stats: &ConnectionStats) -> Connection {
    let ConnectionStats {
        observer,
        meter,
        rates,
        backlog,
        ..
    } = stats;
    let (counts, endpoint) = (meter.counts(), meter.endpoint());
    let (state, why) = match (&endpoint, observer.kind) {
        (Some(_), _) => state_of(stats),
        (None, ConnectionKind::Link) => (RowState::Down, "the node is unreachable".to_owned()),
        (None, _) => (RowState::Connecting, "connecting to the server".to_owned()),
    };
    Connection {
        kind: observer.kind.to_string(),
        name: observer.name.to_string(),
        own: observer
            .own
            .as_ref()
            .map(ToString::to_string)
            .unwrap_or_default(),
        tls: endpoint
            .as_ref()
            .and_then(|it| it.tls)
            .unwrap_or_default()
            .to_owned(),
        connected_ms: age(endpoint.as_ref().map(|it| it.since)),
        address: endpoint.map(|it| it.address.into()).unwrap_or_default(),
        state: state.to_string(),
        state_ms: age(stats.slow_since.or(stats.floods_since)),
        why,
        slow: stats.slow_since.is_some(),
        floods: stats.floods_since.is_some(),
        stanzas_in: counts.stanzas_in,
        bytes_in: counts.bytes_in,
        stanzas_out: counts.stanzas_out,
        bytes_out: counts.bytes_out,
        stanzas_in_rate: rates.stanzas_in,
        bytes_in_rate: rates.bytes_in,
        stanzas_out_rate: rates.stanzas_out,
        bytes_out_rate: rates.bytes_out,
        waiting_stanzas: backlog.stanzas,
        waiting_bytes: backlog.bytes,
        oldest_ms: backlog.oldest.map_or(0, |it| millis(it.elapsed())),
        senders_held_ms: millis(counts.full),
        held_ms: millis(counts.held),
        refused: by_reason(&meter.refused()),
        refused_rate: rates.refused,
        ..Connection::default()
    }
}

/// Returns the state of an open connection and the reason, as far as its own node can tell.
fn state_of(stats: &ConnectionStats) -> (RowState, String) {
    let rates = &stats.rates;
    let slow = stats
        .slow_rate
        .map(|rate| (RowState::Slow, slow_reason(rate)));
    let floods = stats.floods_since.map(|_| {
        let (stanzas, size) = (count(rates.stanzas_in), bytes(rates.bytes_in as u64));
        (
            RowState::Floods,
            format!("sends {stanzas} stanzas/s ({size}/s)"),
        )
    });
    let held = stats
        .meter
        .block_reason()
        .filter(|_| rates.is_held())
        .map(|why| match why {
            BlockReason::Shaper => "throttled by its shaper".to_owned(),
            BlockReason::Replies => "does not read its errors".to_owned(),
            BlockReason::Receiver(domain) => format!("waits for {domain}"),
        });
    let unfit = stats.meter.unfitness().map(|why| (RowState::Unfit, why));
    let unresponsive = (stats.meter.ping_standing() == PingStanding::Overdue).then(|| {
        (
            RowState::Unresponsive,
            "does not respond to pings".to_owned(),
        )
    });
    let symptoms = [
        slow,
        floods,
        unresponsive,
        unfit,
        held.map(|why| (RowState::Held, why)),
    ];
    let (states, reasons): (Vec<_>, Vec<_>) = symptoms.into_iter().flatten().unzip();
    (
        states.first().copied().unwrap_or(RowState::Ok),
        reasons.join("; "),
    )
}

/// Describes a slow connection that reads `rate` bytes per second.
pub(crate) fn slow_reason(rate: u64) -> String {
    match rate {
        0 => "has stopped reading".to_owned(),
        rate => format!("reads {}/s", bytes(rate)),
    }
}

pub(super) fn from_missing_stream(stream: StreamStatus) -> Option<Connection> {
    // A failure is remembered until the next stanza for that server, which may never come.
    const RECENT: Duration = Duration::from_secs(60);
    let (kind, state) = match (&stream.endpoints, stream.phase) {
        (Endpoints::Outgoing { .. }, StreamPhase::Failed) if stream.duration < RECENT => {
            (ConnectionKind::S2sOut, RowState::Down)
        }
        (Endpoints::Uplink { .. }, StreamPhase::Failed) => (ConnectionKind::Uplink, RowState::Down),
        (Endpoints::Uplink { .. }, StreamPhase::Connecting) if stream.failure.is_some() => {
            (ConnectionKind::Uplink, RowState::Down)
        }
        (Endpoints::Uplink { .. }, StreamPhase::Connecting) => {
            (ConnectionKind::Uplink, RowState::Connecting)
        }
        _ => return None,
    };
    let (own, name) = stream.endpoints.names();
    Some(Connection {
        kind: kind.to_string(),
        name,
        own,
        state: state.to_string(),
        why: stream.failure.unwrap_or_default(),
        ..Connection::default()
    })
}

pub(super) fn from_queue(name: String, queue: &QueueStatus) -> Connection {
    Connection {
        waiting_from: queue
            .largest_sender
            .iter()
            .map(|(bytes, name)| (name.clone(), *bytes as u64))
            .collect(),
        waiting_stanzas: queue.stanzas,
        waiting_bytes: queue.bytes as u64,
        oldest_ms: queue.oldest.map_or(0, |it| millis(it.elapsed())),
        ..domain_row(name)
    }
}

pub(super) fn from_bounces(name: String, bounced: &DomainBounces) -> Connection {
    Connection {
        bounced: by_reason(&bounced.reasons),
        bounced_rate: bounced.rate,
        ..domain_row(name)
    }
}

pub(super) fn from_departure(departure: Departure) -> Connection {
    Connection {
        kind: RowKind::Departure.to_string(),
        name: departure.name.into(),
        address: departure.peer.to_string(),
        state: RowState::Quiet.to_string(),
        state_ms: age(Some(departure.at)),
        why: departure.why,
        ..Connection::default()
    }
}

pub(super) fn from_report(report: ConnectorReport) -> Connection {
    Connection {
        kind: RowKind::Connector.to_string(),
        name: report.domain.to_string(),
        address: report.source.to_canonical().to_string(),
        state: RowState::Unfit.to_string(),
        why: report.problem.unwrap_or_default(),
        ..Connection::default()
    }
}

pub(super) fn from_awaited(instance: Component) -> Connection {
    let mut row = Connection {
        node: instance.node.clone(),
        state: RowState::Awaited.to_string(),
        why: "keeps its role and share until it returns or its hold ends".to_owned(),
        ..domain_row(instance.domain.clone())
    };
    set_instance(&mut row, instance);
    row
}

pub(super) fn set_instance(row: &mut Connection, listed: Component) {
    (row.instance, row.resumptions) = (listed.instance, listed.resumptions);
    (row.policy, row.role) = (listed.policy, listed.role);
}

fn is_awaited(row: &Connection) -> bool {
    row.kind() == RowKind::Domain && !row.instance.is_empty()
}

fn domain_row(name: String) -> Connection {
    Connection {
        kind: RowKind::Domain.to_string(),
        name,
        state: RowState::Absent.to_string(),
        ..Connection::default()
    }
}

fn age(since: Option<Instant>) -> u64 {
    since.map_or(0, |since| millis(since.elapsed()))
}

fn by_reason(counts: &[(&str, u64)]) -> BTreeMap<String, u64> {
    counts
        .iter()
        .map(|(reason, count)| ((*reason).to_owned(), *count))
        .collect()
}

/// Merges the rows of all nodes. A domain's pending and bounced stanzas, on any node, are added to
/// its connection. If it has several, they go to an awaited instance, or else to the connection
/// with the largest backlog.
pub(super) fn merged(rows: Vec<Connection>) -> Vec<Connection> {
    let (domains, mut rows): (Vec<_>, Vec<_>) = rows
        .into_iter()
        .partition(|row| row.kind() == RowKind::Domain && !is_awaited(row));
    let mut departures: Vec<_> = rows
        .extract_if(.., |row| row.kind() == RowKind::Departure)
        .collect();
    // A connector reports to every node.
    let mut reports = HashSet::default();
    rows.retain(|row| {
        row.kind() != RowKind::Connector
            || reports.insert([&row.name, &row.address, &row.why].map(String::clone))
    });
    rows.sort_by_key(|row| (is_awaited(row), row.waiting_bytes));
    let is_destination = |row: &Connection| {
        matches!(row.kind(), RowKind::Component | RowKind::S2sOut) || is_awaited(row)
    };
    let destinations = rows
        .iter()
        .enumerate()
        .filter(|(_, row)| is_destination(row));
    let mut indexes: HashMap<_, _> = destinations
        .map(|(index, row)| (row.name.clone(), index))
        .collect();
    for domain in domains {
        let index = *indexes.entry(domain.name.clone()).or_insert(rows.len());
        match rows.get_mut(index) {
            Some(row) => add(row, domain),
            None => rows.push(domain),
        }
    }
    // Oldest first, so that the most recent departure wins.
    departures.sort_by_key(|departure| Reverse(departure.state_ms));
    for departure in departures {
        let row = indexes
            .get(&departure.name)
            .and_then(|index| rows.get_mut(*index));
        if let Some(row) = row.filter(|row| row.kind() == RowKind::Domain && !is_awaited(row)) {
            let ago = duration(Duration::from_millis(departure.state_ms));
            row.why = format!("left {} {ago} ago: {}", departure.node, departure.why);
            (row.node, row.address) = (departure.node, departure.address);
        }
    }
    rows.iter_mut().for_each(finalize);
    sort(&mut rows);
    rows
}

fn add(row: &mut Connection, domain: Connection) {
    row.waiting_stanzas += domain.waiting_stanzas;
    row.waiting_bytes += domain.waiting_bytes;
    row.oldest_ms = row.oldest_ms.max(domain.oldest_ms);
    row.bounced_rate += domain.bounced_rate;
    for (sender, bytes) in domain.waiting_from {
        *row.waiting_from.entry(sender).or_default() += bytes;
    }
    for (reason, count) in domain.bounced {
        *row.bounced.entry(reason).or_default() += count;
    }
}

/// Completes the state and reason with what only the cluster-wide totals show.
fn finalize(row: &mut Connection) {
    let has_errors = row.refused_rate > 0.0 || row.bounced_rate > 0.0;
    let state = match row.state() {
        RowState::Ok if has_errors => RowState::Errors,
        RowState::Absent if row.waiting_bytes == 0 && has_errors => RowState::Errors,
        RowState::Absent if row.waiting_bytes == 0 => RowState::Quiet,
        RowState::Ok | RowState::Other => return,
        state => state,
    };
    let mut reasons = vec![std::mem::take(&mut row.why)];
    if row.waiting_bytes > 0 && (row.oldest_ms >= 1000 || row.kind() == RowKind::Domain) {
        let oldest = duration(Duration::from_millis(row.oldest_ms));
        reasons.push(format!(
            "{} wait, the oldest for {oldest}",
            bytes(row.waiting_bytes)
        ));
        let largest = row.waiting_from.iter().max_by_key(|(_, size)| **size);
        reasons
            .extend(largest.map(|(sender, size)| format!("{} of it from {sender}", bytes(*size))));
    }
    if row.bounced_rate > 0.0 || row.slow || row.kind() == RowKind::Domain {
        reasons.extend(failures(&row.bounced, "for it bounced"));
    }
    if row.refused_rate > 0.0 {
        reasons.extend(failures(&row.refused, "from it refused"));
    }
    reasons.retain(|text| !text.is_empty());
    (row.state, row.why) = (state.to_string(), reasons.join("; "));
}

fn failures(reasons: &BTreeMap<String, u64>, what: &str) -> Option<String> {
    let (main, _) = reasons.iter().max_by_key(|(_, count)| **count)?;
    let main = reason_label(main);
    let mostly = if reasons.len() > 1 { "mostly " } else { "" };
    Some(format!(
        "{} {what} ({mostly}{main})",
        count(reasons.values().sum::<u64>() as f64)
    ))
}

/// Sorts by state, then by backlog and traffic.
pub(super) fn sort(rows: &mut [Connection]) {
    rows.sort_by_cached_key(|row| {
        let state = row.state();
        let waiting = if matches!(state, RowState::Slow | RowState::Absent) {
            row.waiting_bytes
        } else {
            0
        };
        let rate = (row.stanzas_in_rate + row.stanzas_out_rate + row.bounced_rate).ceil() as u64;
        (
            state,
            Reverse((waiting, rate)),
            row.name.clone(),
            row.node.clone(),
        )
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_a5_remote_queues_are_attributed_to_the_slow_instance() {
        let row = |kind: ConnectionKind, node: &str, state: RowState, waiting_bytes| Connection {
            kind: kind.to_string(),
            node: node.to_owned(),
            state: state.to_string(),
            waiting_bytes,
            ..domain_row("gw".to_owned())
        };
        let pending = |name: &str, waiting_bytes, bounced_rate| Connection {
            waiting_bytes,
            oldest_ms: waiting_bytes * 10,
            bounced: by_reason(&[("overloaded", 3)]),
            bounced_rate,
            ..domain_row(name.to_owned())
        };
        let rows = merged(vec![
            pending("typo", 0, 0.0),
            row(ConnectionKind::Component, "n1", RowState::Slow, 10),
            row(ConnectionKind::Component, "n2", RowState::Ok, 1),
            row(ConnectionKind::Link, "n3", RowState::Ok, 50),
            pending("gw", 200, 1.0),
            pending("gw", 100, 0.0),
            pending("typo", 0, 0.0),
        ]);
        let text: Vec<_> = rows
            .iter()
            .map(|it| (&*it.node, &*it.state, &*it.why))
            .collect();
        let expected = [
            (
                "n1",
                "slow",
                "310B wait, the oldest for 2.0s; 6 for it bounced (overloaded)",
            ),
            ("n2", "ok", ""),
            ("n3", "ok", ""),
            ("", "quiet", "6 for it bounced (overloaded)"),
        ];
        assert_eq!(text, expected);
    }
}
