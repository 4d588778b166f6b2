//! `switchyard components`, with its subcommands `disconnect`, `drain` and `release`.

mod history;
mod listing;
mod release;

use std::time::Duration;

use anyhow::{bail, ensure};
use serde::Serialize;
use serde_json::json;
use switchyard_listener::Domain;
use switchyard_registry::cluster_api::StatusResponse;
use switchyard_registry::registry_api::{Component, ListRequest};
use tokio::time::{Instant, sleep};

use super::api_client::{ApiClient, ComponentListing};
use super::api_target::with_client;
use super::args::{ComponentsArgs, ComponentsCommand, DisconnectArgs, DrainInstanceArgs};
use super::exit::CommandError;
use super::output::{TextTable, print, print_json};
use crate::admin::traffic::RowKind;
use crate::admin::traffic::proto::{
    Connection, ConnectionsRequest, ConnectionsResponse, DisconnectRequest, DrainInstanceRequest,
    Queue, WaitingRequest, WaitingResponse,
};
use crate::process::stderr_line;
use history::DomainHistory;

/// Lists the registered components of the cluster, or runs a subcommand.
pub(crate) fn run(args: &ComponentsArgs) -> Result<(), CommandError> {
    match &args.command {
        Some(ComponentsCommand::Disconnect(args)) => return disconnect(args),
        Some(ComponentsCommand::Drain(args)) => return drain(args),
        Some(ComponentsCommand::Release(args)) => return release::run(args),
        None => {}
    }
    let (listing, mut waiting, mut traffic, history) = with_client(&args.api, async |client| {
        let listing = client.list(request(args)).await?;
        if let Some(node) = &args.node
            && listing.components.is_empty()
        {
            check_node(node, &client.status().await?)?;
        }
        let (domain, at) = (
            args.domain.as_ref().map(Domain::to_string),
            args.node.clone(),
        );
        let queues = WaitingRequest {
            domain: domain.clone(),
            at: at.clone(),
            node: 0,
        };
        let waiting = async { client.call(client.traffic().waiting(queues)).await };
        let traffic = client.connections(ConnectionsRequest {
            domain,
            at,
            limit: u32::MAX,
            ..ConnectionsRequest::default()
        });
        let (waiting, traffic, history) =
            tokio::join!(waiting, traffic, DomainHistory::fetch(&client, args));
        let waiting = waiting?;
        // The list is still useful without statistics.
        let traffic =
            traffic.inspect_err(|error| stderr_line!("switchyard: no statistics: {error}"));
        Ok((listing, waiting, traffic.unwrap_or_default(), history))
    })?;
    traffic.connections.retain(|it| {
        matches!(
            it.kind(),
            RowKind::Component | RowKind::Connector | RowKind::Domain
        )
    });
    traffic.silent.retain(|node| {
        args.node.as_ref().is_none_or(|it| it == node) && !waiting.silent.contains(node)
    });
    waiting.silent.append(&mut traffic.silent);
    if args.api.json {
        return Ok(print_json(&ComponentsJson {
            history,
            ..ComponentsJson::new(&listing, &waiting, &traffic)
        })?);
    }
    let connections = traffic.connections;
    let table = match listing.components.is_empty() {
        true => describe_none(args, listing.revision),
        false => listing::table(&listing, &connections),
    };
    let table = table + &listing::instances(&listing, &connections, args.domain.is_some());
    let more = match args.domain {
        Some(_) => connections.iter().map(listing::details).collect(),
        None => listing::problems(&connections),
    };
    Ok(print(
        &(table + &more + &describe_waiting(&waiting) + &history.describe()),
    )?)
}

/// Rejects an unknown node name, which would otherwise look like a node without components.
fn check_node(node: &str, status: &StatusResponse) -> anyhow::Result<()> {
    let names: Vec<&str> = status.nodes.iter().map(|node| node.node.as_str()).collect();
    if names.is_empty() || names.contains(&node) {
        return Ok(());
    }
    bail!(
        "no node {node:?} in the cluster: there are {}",
        names.join(", ")
    )
}

fn request(args: &ComponentsArgs) -> ListRequest {
    ListRequest {
        domain: args.domain.as_ref().map(Domain::to_string),
        node: args.node.clone(),
        linearizable: args.linearizable,
        ..ListRequest::default()
    }
}

/// What `--json` prints. Fields may be added, never renamed.
#[derive(Debug, Serialize)]
struct ComponentsJson<'a> {
    revision: u64,
    components: &'a [Component],
    waiting: &'a [Queue],
    /// Nodes that did not report their pending queues or statistics.
    silent: &'a [String],
    /// The number of smaller queues omitted from `waiting`.
    waiting_omitted: u64,
    /// Statistics for each component, and for unconnected domains with queued or bounced stanzas.
    connections: &'a [Connection],
    /// The number of connections, of any kind, that the response omitted.
    connections_omitted: u64,
    /// Instances without a connection that keep their role and share.
    awaited: &'a [Component],
    /// Only with `--domain`.
    #[serde(flatten)]
    history: DomainHistory,
}

impl<'a> ComponentsJson<'a> {
    fn new(
        listing: &'a ComponentListing,
        waiting: &'a WaitingResponse,
        traffic: &'a ConnectionsResponse,
    ) -> Self {
        Self {
            revision: listing.revision,
            components: &listing.components,
            waiting: &waiting.queues,
            silent: &waiting.silent,
            waiting_omitted: waiting.omitted,
            connections: &traffic.connections,
            connections_omitted: traffic.omitted,
            awaited: &listing.awaited,
            history: DomainHistory::default(),
        }
    }
}

/// The message for an empty list.
fn describe_none(args: &ComponentsArgs, revision: u64) -> String {
    let of = args.domain.as_ref().map(|domain| format!(" as {domain}"));
    let to = args.node.as_ref().map(|node| format!(" to {node}"));
    let (of, to) = (of.unwrap_or_default(), to.unwrap_or_default());
    format!("no components are connected{of}{to} (revision {revision})\n")
}

/// The table of pending queues, which hold stanzas for slow or away components. Empty if there are
/// none.
fn describe_waiting(waiting: &WaitingResponse) -> String {
    let mut shown = String::new();
    if !waiting.queues.is_empty() {
        let mut table = TextTable::new(["WAITING FOR", "AT", "STANZAS", "BYTES", "SECONDS"]);
        for queue in &waiting.queues {
            table.push([
                queue.domain.clone(),
                queue.node.clone(),
                queue.stanzas.to_string(),
                queue.bytes.to_string(),
                format!(
                    "{}.{}",
                    queue.waiting_ms / 1000,
                    queue.waiting_ms / 100 % 10
                ),
            ]);
        }
        shown = format!("\n{table}");
    }
    if waiting.omitted > 0 {
        shown += &format!("and {} smaller queues\n", waiting.omitted);
    }
    if !waiting.silent.is_empty() {
        let silent = waiting.silent.join(", ");
        shown += &format!("{silent}: did not report its pending queues\n");
    }
    shown
}

/// Closes the connections of a component, and dismisses its awaited instances. Fails if there were
/// none, or if some may remain.
fn disconnect(args: &DisconnectArgs) -> Result<(), CommandError> {
    let domain = &args.domain;
    with_client(&args.api, async |client| {
        let request = DisconnectRequest {
            domain: domain.to_string(),
            at: args.node.clone(),
            node: 0,
        };
        let done = client.call(client.traffic().disconnect(request)).await?;
        if args.api.json {
            print_json(&done)?;
        } else {
            if !done.nodes.is_empty() {
                print(&format!(
                    "{domain} was disconnected from {}; it may connect again\n",
                    done.nodes.join(", ")
                ))?;
            }
            for instance in &done.dismissed {
                print(&format!(
                    "instance {instance} of {domain} is no longer awaited\n"
                ))?;
            }
        }
        ensure!(
            done.silent.is_empty(),
            "{domain} may still be connected to {}, which did not respond: see \"switchyard \
             cluster status\"",
            done.silent.join(", ")
        );
        if done.nodes.is_empty() && done.dismissed.is_empty() {
            bail!(not_connected_message(&client, args).await?);
        }
        Ok(())
    })
}

async fn not_connected_message(
    client: &ApiClient,
    args: &DisconnectArgs,
) -> anyhow::Result<String> {
    let domain = &args.domain;
    let request = ListRequest {
        domain: Some(domain.to_string()),
        ..ListRequest::default()
    };
    let listed = client
        .list(request)
        .await?
        .components
        .into_iter()
        .map(|it| it.node);
    let other_nodes: Vec<_> = listed
        .filter(|node| Some(node) != args.node.as_ref())
        .collect();
    Ok(match &args.node {
        Some(node) if !other_nodes.is_empty() => format!(
            "{domain} is not connected to {node}, but to {}",
            other_nodes.join(", ")
        ),
        _ => {
            format!("{domain} is not connected to a reachable node: see \"switchyard components\"")
        }
    })
}

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time for the connection to close and unregister after the drain.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Drains an instance and waits until it has disconnected.
fn drain(args: &DrainInstanceArgs) -> Result<(), CommandError> {
    let (domain, instance) = (args.domain.as_str(), &args.instance);
    with_client(&args.api, async |client| {
        let deadline = Instant::now() + Duration::from_secs(args.seconds.into());
        let drain = DrainInstanceRequest {
            domain: domain.to_owned(),
            instance: instance.clone(),
            seconds: args.seconds,
            node: 0,
        };
        client.call(client.traffic().drain_instance(drain)).await?;
        let remaining = loop {
            let request = ListRequest {
                domain: Some(domain.to_owned()),
                ..ListRequest::default()
            };
            let listed = client.list(request).await?;
            let mut all = listed.components.iter().chain(&listed.awaited);
            if all.all(|it| it.instance != *instance) {
                break listed.components.len();
            }
            ensure!(
                Instant::now() < deadline + CLOSE_TIMEOUT,
                "instance {instance} of {domain} is still registered: see \"switchyard cluster status\""
            );
            sleep(POLL_INTERVAL).await;
        };
        let timed_out = Instant::now() >= deadline;
        if args.api.json {
            return print_json(
                &json!({ "domain": domain, "instance": instance, "remaining": remaining, "timed_out": timed_out }),
            );
        }
        let outcome = if timed_out {
            "was disconnected at the timeout"
        } else {
            "is drained and disconnected"
        };
        print(&format!(
            "instance {instance} of {domain} {outcome}; instances remaining: {remaining}\n"
        ))
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::args::{Args, CliCommand};

    fn listing() -> ComponentListing {
        let component = Component {
            domain: "a.example".to_owned(),
            node: "node1".to_owned(),
            incarnation: 7,
            is_subdomain: true,
            hidden: false,
            connection: 3,
            node_id: 11,
            exclusive: true,
            instance: "node1/3".to_owned(),
            policy: "local".to_owned(),
            role: "active".to_owned(),
            ..Component::default()
        };
        ComponentListing {
            revision: 42,
            components: vec![component],
            awaited: Vec::new(),
        }
    }

    fn waiting() -> WaitingResponse {
        WaitingResponse {
            queues: vec![Queue {
                domain: "b.example".to_owned(),
                node: "node2".to_owned(),
                stanzas: 3,
                bytes: 600,
                waiting_ms: 1250,
            }],
            silent: vec!["node3".to_owned()],
            omitted: 2,
        }
    }

    #[test]
    fn text_output_lists_pending_queues_if_there_are_any() {
        let expected = "\n\
                        WAITING FOR  AT     STANZAS  BYTES  SECONDS\n\
                        b.example    node2  3        600    1.2\n\
                        and 2 smaller queues\n\
                        node3: did not report its pending queues\n";
        assert_eq!(describe_waiting(&waiting()), expected);
        assert_eq!(describe_waiting(&WaitingResponse::default()), "");
    }

    #[test]
    fn json_has_the_promised_fields() {
        let listing = listing();
        let json = serde_json::to_string(&ComponentsJson::new(
            &listing,
            &waiting(),
            &ConnectionsResponse::default(),
        ))
        .unwrap();
        let expected = "{\"revision\":42,\"components\":[{\"domain\":\"a.example\",\
                        \"node\":\"node1\",\"incarnation\":7,\"is_subdomain\":true,\
                        \"hidden\":false,\"connection\":3,\"node_id\":11,\"exclusive\":true,\"instance\":\"node1/3\",\"policy\":\"local\",\"role\":\"active\",\"resumptions\":0}],\"waiting\":[{\"domain\":\"b.example\",\"node\":\"node2\",\
                        \"stanzas\":3,\"bytes\":600,\"waiting_ms\":1250}],\"silent\":[\"node3\"],\"waiting_omitted\":2,\"connections\":[],\"connections_omitted\":0,\"awaited\":[]}";
        assert_eq!(json, expected);
    }

    #[test]
    fn text_output_is_a_table_or_says_that_none_is_connected() {
        let expected = "DOMAIN     NODE   STATE  UP  IN/S  OUT/S  WAITING  ERRORS  KIND\n\
                        a.example  node1  ?      ?   ?     ?      ?        ?       subdomain, exclusive\n\
                        1 component (revision 42)\n";
        assert_eq!(listing::table(&listing(), &[]), expected);
        assert_eq!(listing::instances(&listing(), &[], false), "");
        let instances = "DOMAIN     INSTANCE  POLICY  ROLE    ADDRESS\n\
                         a.example  node1/3   local   active  ?\n";
        assert_eq!(
            listing::instances(&listing(), &[], true),
            format!("\n{instances}")
        );
        for (options, expected) in [
            (&[][..], "no components are connected (revision 9)\n"),
            (
                &["--domain", "A.example", "--node", "n1"],
                "no components are connected as a.example to n1 (revision 9)\n",
            ),
        ] {
            let line = ["switchyard", "components"].iter().chain(options);
            let CliCommand::Components(args) = Args::parse_from(line).command else {
                panic!("{options:?}")
            };
            assert_eq!(describe_none(&args, 9), expected);
        }
    }
}
