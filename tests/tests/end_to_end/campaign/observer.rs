//! What an operator can see: `switchyard status`, metrics, and the traffic between nodes.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;
use switchyard_tests::http;
use switchyard_tests::simulation::{self, Machine, Process};

use super::config::{DOMAIN, Port};
use super::record::{Event, Host, Idle, Record};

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
            let json: Value = serde_json::from_str(&process.stdout()).unwrap_or_default();
            let mut rows = json["domains"].as_array().into_iter().flatten();
            let (state, problem) = match rows.find(|row| row["domain"] == DOMAIN) {
                Some(row) => (
                    row["state"].as_str().unwrap_or_default().to_owned(),
                    row["problems"].to_string(),
                ),
                None => (String::new(), process.stderr()),
            };
            record.add(Event::Status {
                node,
                state,
                problem,
            });
        }
        if simulation::elapsed() >= self.due && !nodes.is_empty() {
            self.due = simulation::elapsed() + STATUS_INTERVAL;
            self.count += 1;
            let node = nodes[self.count % nodes.len()];
            let arguments = ["status", "--json", "--api", &Port::Api.of(node).to_string()];
            self.running
                .push((node, Machine::current().switchyard("status", arguments)));
        }
    }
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

pub(super) fn node_with_highest(metric: &str, nodes: &[usize]) -> Option<usize> {
    let values = nodes
        .iter()
        .filter_map(|node| Some((*node, total(&scrape(*node).ok()?, metric))));
    values
        .max_by(|left, right| left.1.total_cmp(&right.1))
        .map(|(node, _)| node)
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
