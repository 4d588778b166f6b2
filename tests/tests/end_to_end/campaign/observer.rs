//! What an operator can see: `switchyard status`, metrics, and the traffic between nodes.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;
use switchyard_tests::http;
use switchyard_tests::simulation::{self, Machine, Process};

use super::config::{DOMAIN, Port};
use super::record::{Event, Host, Idle, Record, Status};

const STATUS_INTERVAL: Duration = Duration::from_secs(3);
const QUEUES: [&str; 4] = [
    "switchyard_waiting_stanzas",
    "switchyard_component_waiting_bytes",
    "switchyard_link_parcels",
    "switchyard_link_held_parcels",
];

/// Runs `switchyard status` against one node after another.
#[derive(Default)]
pub(super) struct StatusPoller {
    running: Vec<(usize, Process)>,
    due: Duration,
    count: usize,
}

impl StatusPoller {
    pub(super) fn poll(&mut self, nodes: &[usize], record: &Record) {
        for (node, process) in self
            .running
            .extract_if(.., |(_, process)| process.status().is_some())
        {
            let mut rows = rows_of(node, &process);
            rows.retain(|row| row.domain == DOMAIN);
            rows.into_iter()
                .for_each(|row| record.add(Event::Status(row)));
        }
        if simulation::elapsed() >= self.due && !nodes.is_empty() {
            self.due = simulation::elapsed() + STATUS_INTERVAL;
            self.count += 1;
            let node = nodes[self.count % nodes.len()];
            self.running.push((node, start_status(node)));
        }
    }
}

/// Starts `switchyard ARGUMENTS` against `node`.
pub(super) fn command(node: usize, arguments: &[&str]) -> Process {
    let api = Port::Api.of(node).to_string();
    let all = arguments.iter().copied().chain(["--api", &api]);
    Machine::current().switchyard(arguments[0], all)
}

pub(super) fn start_status(node: usize) -> Process {
    command(node, &["status", "--json"])
}

/// The rows that `status` has printed. One for the gateway is always among them.
pub(super) fn rows_of(node: usize, status: &Process) -> Vec<Status> {
    let json: Value = serde_json::from_str(&status.stdout()).unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let row = |row: &Value| Status {
        node,
        domain: text(&row["domain"]),
        state: text(&row["state"]),
        problems: (row["problems"].as_array().into_iter().flatten().map(text)).collect(),
    };
    let mut rows = Vec::from_iter(json["domains"].as_array().into_iter().flatten().map(row));
    if rows.iter().all(|row| row.domain != DOMAIN) {
        rows.push(Status {
            node,
            domain: DOMAIN.to_owned(),
            state: String::new(),
            problems: vec![status.stderr()],
        });
    }
    rows
}

pub(super) fn is_ready(node: usize) -> bool {
    http::get(Port::Http.of(node), "/readyz").is_ok_and(|(code, _)| code == 200)
}

fn scrape(node: usize) -> Result<String> {
    let (code, page) = http::get(Port::Http.of(node), "/metrics")?;
    ensure!(code == 200, "node{node} has no metrics: {page}");
    Ok(page)
}

/// The sum of a metric's series.
fn total(page: &str, name: &str) -> f64 {
    let series = page.lines().filter(|line| {
        line.strip_prefix(name)
            .is_some_and(|rest| rest.starts_with(['{', ' ']))
    });
    series
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .sum()
}

pub(super) fn leader(nodes: &[usize]) -> Option<usize> {
    let leads = |page: String| total(&page, "switchyard_raft_is_leader") > 0.0;
    (nodes.iter().copied()).find(|node| scrape(*node).is_ok_and(leads))
}

/// The counters of some nodes at one time.
pub(super) struct Counters {
    at: Duration,
    /// For each pair of nodes.
    bytes: Vec<u64>,
    commit_index: u64,
    queues: Vec<(usize, &'static str)>,
}

impl Counters {
    pub(super) fn read(nodes: &[usize]) -> Result<Self> {
        let mut counters = Self {
            at: simulation::elapsed(),
            bytes: Vec::new(),
            commit_index: 0,
            queues: Vec::new(),
        };
        let sent = |from, to| {
            simulation::network().bytes_sent(
                Host::Node(from).machine().id(),
                Host::Node(to).machine().id(),
            )
        };
        for (index, &node) in nodes.iter().enumerate() {
            let page = scrape(node)?;
            counters.commit_index = counters
                .commit_index
                .max(total(&page, "switchyard_raft_commit_index") as u64);
            let filled = QUEUES.iter().filter(|name| total(&page, name) > 0.0);
            counters.queues.extend(filled.map(|name| (node, *name)));
            counters.bytes.extend(
                nodes[..index]
                    .iter()
                    .map(|&peer| sent(node, peer) + sent(peer, node)),
            );
        }
        Ok(counters)
    }

    pub(super) fn since(self, earlier: &Self) -> Idle {
        let bytes = self
            .bytes
            .iter()
            .zip(&earlier.bytes)
            .map(|(now, then)| now - then);
        Idle {
            bytes_per_second: bytes.max().unwrap_or(0) / (self.at - earlier.at).as_secs(),
            registry_writes: self.commit_index.saturating_sub(earlier.commit_index),
            queues: self.queues,
        }
    }
}
