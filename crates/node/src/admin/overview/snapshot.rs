//! A snapshot of the cluster, with the node table and the findings derived from it.

use std::cmp::Reverse;
use std::fmt::Display;
use std::time::Duration;

use serde::Serialize;
use switchyard_listener::escape_bidi;
use switchyard_listener::system::HashSet;
use switchyard_registry::cluster_api::{Node, StatusResponse};

use super::column::duration;
use crate::admin::status::proto::DomainStatus;
use crate::admin::traffic::proto::{
    Connection, ConnectionsRequest, ConnectionsResponse, NodeTraffic,
};
use crate::admin::traffic::{RowKind, RowState};
use crate::admin::verdict::DomainState;
use crate::units::{bytes, count};

/// The largest number of connections that a node returns.
const MAX_CONNECTIONS: u32 = 10_000;
/// Limits the refresh rate, so that a large cluster is polled less often.
const CONNECTIONS_PER_SECOND: f64 = 2_500.0;

/// Cluster status and connections, as one node reported them at one moment.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct ClusterSnapshot {
    pub(crate) status: StatusResponse,
    /// Most severe first.
    pub(crate) domains: Vec<DomainStatus>,
    #[serde(flatten)]
    pub(crate) traffic: ConnectionsResponse,
}

/// A message for the operator, with its severity.
#[derive(Debug, Serialize)]
pub(crate) struct Finding {
    pub(crate) level: Level,
    pub(crate) text: String,
}

/// Deduplicates uplinks, which every node reports that has tried to connect. Keeps the open
/// connection, or else a failure.
fn keep_one_row_per_uplink(rows: &mut Vec<Connection>) {
    let mut uplinks: Vec<_> = rows
        .iter()
        .enumerate()
        .filter(|(_, it)| it.kind() == RowKind::Uplink)
        .collect();
    uplinks.sort_by_key(|(_, it)| {
        [RowState::Down, RowState::Connecting]
            .iter()
            .position(|state| *state == it.state())
    });
    let mut seen = HashSet::default();
    uplinks.retain(|(_, it)| !seen.insert((&it.own, &it.name)));
    let repeated: HashSet<_> = uplinks.into_iter().map(|(index, _)| index).collect();
    let mut indexes = 0..;
    rows.retain(|_| {
        indexes
            .next()
            .is_some_and(|index| !repeated.contains(&index))
    });
}

impl ClusterSnapshot {
    /// A request for all connections, since any of them may match a search or sort to the top.
    pub(crate) fn request() -> ConnectionsRequest {
        ConnectionsRequest {
            limit: MAX_CONNECTIONS,
            ..ConnectionsRequest::default()
        }
    }

    /// Keeps `status` even if listing the connections failed, because it may explain the failure.
    pub(crate) fn new(
        mut status: StatusResponse,
        traffic: Result<ConnectionsResponse, impl Display>,
        domains: Result<Vec<DomainStatus>, impl Display>,
    ) -> Self {
        let mut domains = domains.unwrap_or_else(|error| {
            let warning = format!("the state of the domains is not known: {error}");
            status.warnings.push(warning);
            Vec::new()
        });
        for problem in domains.iter_mut().flat_map(|it| &mut it.problems) {
            *problem = escape_bidi(problem).into_owned();
        }
        let mut traffic = traffic.unwrap_or_else(|error| {
            status
                .problems
                .push(format!("the connections are not known: {error}"));
            ConnectionsResponse::default()
        });
        keep_one_row_per_uplink(&mut traffic.connections);
        for connection in &mut traffic.connections {
            connection.why = escape_bidi(&connection.why).into_owned();
        }
        Self {
            status,
            domains,
            traffic,
        }
    }

    /// How long to use this snapshot before fetching the next.
    pub(crate) fn lifetime(&self) -> Duration {
        let seconds = self.traffic.connections.len() as f64 / CONNECTIONS_PER_SECOND;
        Duration::from_secs_f64(seconds.max(1.0))
    }

    /// Returns the node table, most severe first.
    pub(crate) fn nodes(&self) -> Vec<NodeSummary> {
        let traffic = |name: &str| self.traffic.nodes.iter().find(|it| it.node == name);
        let nodes = self.status.nodes.iter();
        let mut rows: Vec<_> = nodes
            .map(|node| NodeSummary::new(node, traffic(&node.node)))
            .collect();
        rows.sort_by_key(|row| Reverse(row.level));
        rows
    }

    /// Returns the cluster's problems and any gaps in this snapshot, most severe first.
    pub(crate) fn findings(&self) -> Vec<Finding> {
        let mut warnings = self.status.warnings.clone();
        let mut silent = self.traffic.silent.clone();
        let down = self.status.nodes.iter().filter(|it| is_down(it));
        silent.retain(|name| down.clone().all(|it| it.node != *name));
        if !silent.is_empty() {
            let silent = silent.join(", ");
            warnings.push(format!(
                "the connections of {silent} are not shown: no answer"
            ));
        }
        if let omitted @ 1.. = self.traffic.omitted {
            warnings.push(format!(
                "the {omitted} quietest connections are neither shown nor searched: see \"switchyard components\""
            ));
        }
        let finding = |level| move |text| Finding { level, text };
        let problems = self
            .status
            .problems
            .iter()
            .cloned()
            .map(finding(Level::Problem));
        problems
            .chain(warnings.into_iter().map(finding(Level::Warning)))
            .collect()
    }

    /// A one-line summary, such as "1 problem, 2 slow".
    pub(crate) fn summary(&self) -> Finding {
        let findings = self.findings();
        let found = |level| findings.iter().filter(|it| it.level == level).count();
        let count_where = |is: fn(&Connection) -> bool| {
            self.traffic.connections.iter().filter(|it| is(it)).count()
        };
        let domains = |state| self.domains.iter().filter(|it| it.level() == state).count();
        let mut counts = vec![
            (domains(DomainState::Down), "domain(s) down", Level::Problem),
            (
                domains(DomainState::Unknown),
                "domain(s) unknown",
                Level::Problem,
            ),
            (found(Level::Problem), "problem(s)", Level::Problem),
            (count_where(|it| it.slow), "slow", Level::Problem),
            (count_where(|it| it.floods), "flooding", Level::Problem),
            (
                count_where(|it| it.state() == RowState::Down),
                "connection(s) down",
                // It may be why a domain is down.
                match domains(DomainState::Down) {
                    0 => Level::Warning,
                    _ => Level::Problem,
                },
            ),
            (found(Level::Warning), "warning(s)", Level::Warning),
            (
                count_where(|it| it.state() == RowState::Awaited),
                "awaited",
                Level::Warning,
            ),
            (
                count_where(|it| it.state() == RowState::Absent),
                "component(s) down",
                Level::Warning,
            ),
            (
                count_where(|it| it.state() == RowState::Errors),
                "with errors",
                Level::Warning,
            ),
            (
                count_where(|it| it.state() == RowState::Held),
                "held",
                Level::Warning,
            ),
            (
                domains(DomainState::Warning),
                "domain(s) with a warning",
                Level::Warning,
            ),
        ];
        counts.retain(|(count, ..)| *count > 0);
        let Some(&(.., level)) = counts.first() else {
            return Finding {
                level: Level::Ok,
                text: "all is well".to_owned(),
            };
        };
        let most_severe = counts.iter().filter(|it| it.2 == level);
        let parts: Vec<_> = most_severe
            .map(|(count, what, _)| pluralize(*count, what))
            .collect();
        Finding {
            level,
            text: parts.join(", "),
        }
    }
}

fn pluralize(count: usize, what: &str) -> String {
    format!("{count} {what}").replace("(s)", if count == 1 { "" } else { "s" })
}

/// One row of the table of nodes.
#[derive(Debug, Serialize)]
pub(crate) struct NodeSummary {
    pub(crate) level: Level,
    /// One for each of [`Self::HEADINGS`].
    pub(crate) cells: [String; 11],
}

impl NodeSummary {
    /// Each heading, and whether its column is numeric. The least important columns are on the
    /// right.
    pub(crate) const HEADINGS: [(&str, bool); 11] = [
        ("NODE", false),
        ("ROLE", false),
        ("STATE", false),
        ("COMPONENTS", true),
        ("IN/s", true),
        ("OUT/s", true),
        ("ERR/s", true),
        ("WAITING", true),
        ("UPTIME", true),
        ("VERSION", false),
        ("ADDRESS", false),
    ];

    /// `traffic` is `None` if the node did not respond.
    fn new(node: &Node, traffic: Option<&NodeTraffic>) -> Self {
        let (level, state) = match (node.alive, traffic) {
            (_, None) if is_down(node) => (Level::Problem, "down"),
            (false, _) => (Level::Problem, "waiting"),
            (true, _) if node.drained => (Level::Warning, "drained"),
            (true, None) => (Level::Warning, "no stats"),
            (true, Some(_)) => (Level::Ok, "up"),
        };
        let statistic = |of: fn(&NodeTraffic) -> String| traffic.map_or_else(|| "?".to_owned(), of);
        let cells = [
            node.node.clone(),
            node.role().name().to_owned(),
            state.to_owned(),
            statistic(|it| it.components.to_string()),
            statistic(|it| count(it.stanzas_in_rate)),
            statistic(|it| count(it.stanzas_out_rate)),
            statistic(|it| count(it.refused_rate)),
            statistic(|it| bytes(it.waiting_bytes)),
            statistic(|it| duration(it.uptime_ms)),
            node.version.clone(),
            node.address.clone(),
        ];
        Self { level, cells }
    }
}

/// Whether the status shows `node` as down. `alive` is not enough, because a dead node's lease
/// lasts a few more seconds.
const fn is_down(node: &Node) -> bool {
    !node.alive || !node.problem.is_empty()
}

/// The severity of a row or finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Level {
    Ok,
    Warning,
    Problem,
}

impl Level {
    /// A connection that causes trouble is a problem; one that suffers from it is a warning.
    pub(crate) fn of(connection: &Connection) -> Self {
        match connection.state() {
            // `quiet`, a domain without a connection, counts as a warning.
            RowState::Ok => Self::Ok,
            RowState::Slow | RowState::Floods | RowState::Down => Self::Problem,
            _ => Self::Warning,
        }
    }
}
