use serde::Serialize;
use switchyard_registry::cluster_api::Node;

use super::Level;
use super::column::duration;
use crate::admin::traffic::proto::NodeTraffic;
use crate::units::{bytes, count};

/// One row of the table of nodes.
#[derive(Debug, Serialize)]
pub(crate) struct NodeRow {
    pub(crate) level: Level,
    /// One for each of [`Self::HEADINGS`].
    pub(crate) cells: [String; 11],
}

impl NodeRow {
    /// Each with whether its column has figures. Those on the right can be spared first.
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

    /// Of `node`, with its `traffic` if it has answered.
    pub(super) fn new(node: &Node, traffic: Option<&NodeTraffic>) -> Self {
        let (level, state) = match (node.alive, traffic) {
            (_, None) if is_down(node) => (Level::Problem, "down"),
            (false, _) => (Level::Problem, "waiting"),
            (true, _) if node.drained => (Level::Warning, "drained"),
            (true, None) => (Level::Warning, "no stats"),
            (true, Some(_)) => (Level::Ok, "up"),
        };
        let figure = |of: fn(&NodeTraffic) -> String| traffic.map_or_else(|| "?".to_owned(), of);
        let cells = [
            node.node.clone(),
            node.role().name().to_owned(),
            state.to_owned(),
            figure(|it| it.components.to_string()),
            figure(|it| count(it.stanzas_in_rate)),
            figure(|it| count(it.stanzas_out_rate)),
            figure(|it| count(it.refused_rate)),
            figure(|it| bytes(it.waiting_bytes)),
            figure(|it| duration(it.uptime_ms)),
            node.version.clone(),
            node.address.clone(),
        ];
        Self { level, cells }
    }
}

/// Whether the status says why a node does not answer. The lease of a dead one runs on for some seconds.
pub(super) const fn is_down(node: &Node) -> bool {
    !node.alive || !node.problem.is_empty()
}
