//! `switchyard cluster status`.

use anyhow::anyhow;
use switchyard_registry::cluster_api::{Node, StatusResponse};

use crate::cli::api_target::with_client;
use crate::cli::args::ApiArgs;
use crate::cli::exit::CommandError;
use crate::cli::health::uplink_warnings;
use crate::cli::output::{COLUMNS, TextTable, paragraph, print, print_json};

/// Prints the cluster status. Fails if the cluster has a problem.
pub(super) fn run(args: &ApiArgs) -> Result<(), CommandError> {
    let status = with_client(args, async |client| {
        let (status, uplinks) = tokio::join!(client.status(), uplink_warnings(&client));
        status.map(|mut status| {
            status.warnings.extend(uplinks);
            status
        })
    })?;
    match args.json {
        true => print_json(&status)?,
        false => print(&describe(&status))?,
    }
    match status.problems.len() {
        0 => Ok(()),
        1 => Err(anyhow!("the cluster has 1 problem").into()),
        count => Err(anyhow!("the cluster has {count} problems").into()),
    }
}

fn describe(status: &StatusResponse) -> String {
    let StatusResponse {
        cluster,
        revision,
        answered_by,
        nodes,
        ..
    } = status;
    let leader = match status.leader.as_str() {
        "" => "no leader known",
        leader => &format!("leader {leader}"),
    };
    let head = format!(
        "cluster {cluster}, {leader}, revision {revision} on {answered_by}, cluster version {}",
        status.cluster_version
    );
    let problems = status.problems.iter().map(|it| paragraph("problem: ", it));
    let warnings = status.warnings.iter().map(|it| paragraph("warning: ", it));
    let findings: String = problems.chain(warnings).collect();
    if nodes.is_empty() {
        return findings;
    }
    let gap = if findings.is_empty() { "" } else { "\n" };
    format!("{}{}{gap}{findings}", paragraph("", &head), table(nodes))
}

/// The node table. If it would be too wide, the addresses move to a second table.
fn table(nodes: &[Node]) -> String {
    let mut whole = TextTable::new(["NODE", "ROLE", "ALIVE", "VERSION", "APPLIED", "ADDRESS"]);
    let mut states = TextTable::new(["NODE", "ROLE", "ALIVE", "VERSION", "APPLIED"]);
    let mut addresses = TextTable::new(["NODE", "ADDRESS"]);
    for node in nodes {
        let applied = node.applied.to_string();
        let row = [
            &*node.node,
            node.role().name(),
            alive(node),
            &node.version,
            &applied,
            &node.address,
        ];
        let row = row.map(|cell| if let "" | "0" = cell { "-" } else { cell }.to_owned());
        whole.push(row.clone());
        let [state @ .., address] = row;
        states.push(state);
        addresses.push([node.node.clone(), address]);
    }
    let whole = whole.to_string();
    match whole.lines().all(|line| line.len() <= COLUMNS) {
        true => whole,
        false => format!("{states}\n{addresses}"),
    }
}

fn alive(node: &Node) -> &'static str {
    let responds = !node.version.is_empty();
    match node.alive {
        false if responds => "waiting",
        false => "no",
        // Its lease has not expired yet.
        true if !responds && !node.problem.is_empty() => "silent",
        true if node.drained => "drained",
        true => "yes",
    }
}

#[cfg(test)]
mod tests {
    use switchyard_registry::cluster_api::node::Role;

    use super::*;

    fn status() -> StatusResponse {
        let node = |name: &str, role: Role, alive| Node {
            node: name.to_owned(),
            id: 5,
            address: "127.0.0.1:7371".to_owned(),
            role: role.into(),
            incarnation: if alive { 3 } else { 0 },
            applied: 9,
            alive,
            ..Node::default()
        };
        StatusResponse {
            cluster: "demo".to_owned(),
            leader: "node1".to_owned(),
            revision: 9,
            cluster_version: 3,
            nodes: vec![
                node("node1", Role::Leader, true),
                node("node2", Role::Follower, false),
            ],
            answered_by: "node1".to_owned(),
            cluster_id: "00000000000000ab".to_owned(),
            ..StatusResponse::default()
        }
    }

    #[test]
    fn json_has_the_promised_fields() {
        let mut status = status();
        status.nodes.truncate(1);
        let json = serde_json::to_string(&status).unwrap();
        let expected = "{\"cluster\":\"demo\",\"leader\":\"node1\",\"revision\":9,\"nodes\":[{\
                        \"node\":\"node1\",\"id\":5,\"address\":\"127.0.0.1:7371\",\
                        \"role\":\"leader\",\"incarnation\":3,\"applied\":9,\"alive\":true,\
                        \"drained\":false,\"problem\":\"\",\"version\":\"\",\"cluster_version\":0}],\
                        \"answered_by\":\"node1\",\"cluster_id\":\"00000000000000ab\",\
                        \"problems\":[],\"warnings\":[],\"cluster_version\":3}";
        assert_eq!(json, expected);
        status.leader.clear();
        let json = serde_json::to_string(&status).unwrap();
        assert!(json.contains("\"leader\":null"), "{json}");
    }

    #[test]
    fn text_output_fits_the_table_and_problems_in_80_columns() {
        let mut status = status();
        status.nodes[0].version = "0.1.0".to_owned();
        let expected = "cluster demo, leader node1, revision 9 on node1, cluster version 3\n\
            NODE   ROLE      ALIVE  VERSION  APPLIED  ADDRESS\n\
            node1  leader    yes    0.1.0    9        127.0.0.1:7371\n\
            node2  follower  no     -        9        127.0.0.1:7371\n";
        assert_eq!(describe(&status), expected);
        let long = "switchyard-0.switchyard-peers.default.svc.cluster.local:7371";
        status.nodes[0].address = long.to_owned();
        status.problems.push("word ".repeat(40));
        let described = describe(&status);
        assert!(described.contains(long) && described.contains("\nproblem: word"));
        assert!(described.lines().all(|it| it.len() <= 80), "{described}");
    }
}
