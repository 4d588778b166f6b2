//! Finds dead uplinks in the streams that the API lists.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::timeout;

use super::api_client::ApiClient;
use crate::admin::traffic::proto::{Remote, RemotesRequest};
use crate::uplink::LOSS;

/// A first attempt to connect is no fault within this time, in milliseconds.
const CONNECTING_MS: u64 = 2000;
const TIMEOUT: Duration = Duration::from_secs(4);

/// The warnings of `cluster status`. None if the node does not list its streams.
pub(super) async fn warnings(client: &ApiClient) -> Vec<String> {
    match timeout(TIMEOUT, client.remotes(RemotesRequest::default())).await {
        Ok(Ok(remotes)) => faults(&remotes.streams),
        _ => Vec::new(),
    }
}

/// One sentence for each uplink that is down or loses stanzas.
pub(super) fn faults(streams: &[Remote]) -> Vec<String> {
    let mut uplinks = BTreeMap::<_, Vec<_>>::new();
    for stream in streams.iter().filter(|it| it.direction == "uplink") {
        uplinks
            .entry((&stream.own, &stream.domain))
            .or_default()
            .push(stream);
    }
    let fault = |((own, server), nodes): (_, Vec<&Remote>)| {
        let name = format!("the uplink of {own} to {server}");
        if let Some(open) = nodes.iter().find(|it| it.state == "open") {
            return (open.failure == LOSS).then(|| format!("{name} is open, but {LOSS}"));
        }
        let failed = nodes
            .iter()
            .filter(|it| !it.failure.is_empty())
            .min_by_key(|it| it.state_ms);
        let is_stuck = nodes.iter().any(|it| it.state_ms > CONNECTING_MS);
        let reason = failed
            .map(|it| &*it.failure)
            .or_else(|| is_stuck.then_some("the server does not respond"))?;
        Some(format!("{name} is down: {reason}"))
    };
    uplinks.into_iter().filter_map(fault).collect()
}
