//! Follows the component table from node to node, and prints each change once. `docs/guides/api.md`
//! explains the rules.
//!
//! ```sh
//! cargo run -p switchyard-registry --example watch -- 127.0.0.1:7381 127.0.0.1:7382 127.0.0.1:7383
//! ```
//!
//! `SWITCHYARD_TOKEN` is the token, where the API wants one. There is no TLS here, so it goes only to
//! loopback, or to an address that is written as `http://HOST:PORT`.

use std::collections::BTreeMap;
use std::error::Error;
use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use switchyard_registry::registry_api::change::Kind;
use switchyard_registry::registry_api::registry_client::RegistryClient;
use switchyard_registry::registry_api::{Component, WatchRequest, WatchResponse};
use tokio::time::{sleep, timeout};
use tonic::transport::Endpoint;
use tonic::{Code, Request, Status, Streaming};

/// Four heartbeats, which is longer than a node takes to catch up or to report failure.
const IDLE_TIMEOUT: Duration = Duration::from_secs(8);

/// Rows keyed by domain, `is_subdomain`, node and connection.
type Table = BTreeMap<(String, bool, String, u64), Component>;

#[derive(Default)]
struct LiveList {
    table: Table,
    cluster_id: u64,
    revision: u64,
    /// How often a node has rejected `revision`.
    refusals: usize,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let nodes: Vec<String> = std::env::args().skip(1).collect();
    let mut list = LiveList::default();
    for node in nodes.iter().cycle() {
        // Try to resume on every node before starting from a snapshot.
        let from_scratch = list.revision == 0 || list.refusals >= nodes.len();
        if let Err(error) = list.follow(node, from_scratch).await {
            eprintln!("{node}: {error}");
            match error.downcast_ref().map(Status::code) {
                Some(Code::OutOfRange) => list.refusals += 1,
                Some(Code::Unauthenticated | Code::PermissionDenied) => return ExitCode::FAILURE,
                _ => {}
            }
        }
        sleep(Duration::from_millis(200)).await;
    }
    eprintln!("usage: watch HOST:PORT...");
    ExitCode::from(2)
}

impl LiveList {
    /// Watches one node until its stream fails or becomes stale.
    async fn follow(&mut self, node: &str, from_scratch: bool) -> Result<(), Box<dyn Error>> {
        let from_revision = if from_scratch { 0 } else { self.revision };
        eprintln!("{node}: watching from {from_revision}");
        let mut watch = timeout(IDLE_TIMEOUT, open(node, from_revision)).await??;
        let mut snapshot = from_scratch.then(Table::new);
        while let Some(message) = timeout(IDLE_TIMEOUT, watch.message()).await?? {
            let is_same_cluster = message.cluster_id == self.cluster_id;
            let changes = message.changes.into_iter();
            let changes = changes.filter_map(|change| Some((change.kind(), change.component?)));
            if let Some(rows) = &mut snapshot {
                if is_same_cluster && message.revision < self.revision {
                    return Err("its table is older than this list".into());
                }
                rows.extend(changes.map(|(_, row)| (key(&row), row)));
                // Apply a snapshot only once it is complete.
                let Some(rows) = snapshot.take_if(|_| message.snapshot_end) else {
                    continue;
                };
                self.replace(message.revision, &rows);
            } else if is_same_cluster {
                changes.for_each(|(kind, row)| self.apply(message.revision, kind, row));
            } else {
                return Err(Status::out_of_range("the cluster was made anew").into());
            }
            (self.cluster_id, self.revision, self.refusals) =
                (message.cluster_id, message.revision, 0);
            if message.heartbeat.is_some_and(|beat| !beat.has_quorum) {
                return Err("no quorum: the list may be stale".into());
            }
        }
        Ok(())
    }

    /// Reports only the differences, so that a second snapshot yields no duplicates.
    fn replace(&mut self, revision: u64, new: &Table) {
        let old = self.table.clone();
        for (kind, rows, others) in [(Kind::Removed, &old, new), (Kind::Added, new, &old)] {
            for (_, row) in rows
                .iter()
                .filter(|(key, row)| others.get(key) != Some(row))
            {
                self.apply(revision, kind, row.clone());
            }
        }
        println!("{revision} snapshot");
    }

    /// Your program goes here.
    fn apply(&mut self, revision: u64, kind: Kind, row: Component) {
        let sign = if kind == Kind::Added { '+' } else { '-' };
        println!(
            "{revision} {sign} {} {} {} {}",
            row.domain, row.node, row.instance, row.role
        );
        if kind == Kind::Added {
            self.table.insert(key(&row), row);
        } else {
            self.table.remove(&key(&row));
        }
    }
}

fn key(row: &Component) -> (String, bool, String, u64) {
    (
        row.domain.clone(),
        row.is_subdomain,
        row.node.clone(),
        row.connection,
    )
}

async fn open(node: &str, from_revision: u64) -> Result<Streaming<WatchResponse>, Box<dyn Error>> {
    let address = node.strip_prefix("http://").unwrap_or(node);
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
    let mut request = Request::new(WatchRequest {
        from_revision,
        ..Default::default()
    });
    if let Ok(token) = std::env::var("SWITCHYARD_TOKEN") {
        let is_loopback = node.starts_with("localhost:")
            || (node.parse::<SocketAddr>()).is_ok_and(|it| it.ip().is_loopback());
        if !is_loopback && address == node {
            let text = format!("to send the token unencrypted, write http://{node}");
            return Err(Status::unauthenticated(text).into());
        }
        request
            .metadata_mut()
            .insert("authorization", format!("Bearer {token}").parse()?);
    }
    let channel = endpoint.connect().await?;
    // The removal of all components of a dead node is one message.
    let mut client = RegistryClient::new(channel).max_decoding_message_size(usize::MAX);
    Ok(client.watch(request).await?.into_inner())
}
