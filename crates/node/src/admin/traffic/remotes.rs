//! Streams to other servers and uplinks, in the words of the API.

use switchyard_listener::Domain;

use super::proto::{Remote, TestStep};
use crate::federation::Step;
use crate::telemetry::meters::{Endpoints, StreamStatus};
use crate::units::millis;

pub(super) fn remote(stream: StreamStatus, node: &str) -> Remote {
    let (own, domain) = stream.endpoints.names();
    let (direction, address) = match stream.endpoints {
        Endpoints::Outgoing { .. } => ("to", String::new()),
        Endpoints::Incoming { address, .. } => ("from", address),
        Endpoints::Uplink { .. } => ("uplink", String::new()),
    };
    Remote {
        domain,
        direction: direction.to_owned(),
        own,
        node: node.to_owned(),
        state: stream.phase.to_string(),
        state_ms: millis(stream.lasts),
        proof: stream
            .proof
            .map(|proof| proof.to_string())
            .unwrap_or_default(),
        address,
        stanzas: stream.written,
        waiting_bytes: stream.waiting_bytes,
        failure: stream.failure.unwrap_or_default(),
        retry_ms: stream.retry_in.map(millis).unwrap_or_default(),
    }
}

/// Whoever has an uplink writes to all others by that.
pub(super) fn through_uplink(
    connected: Result<String, String>,
    own: &Domain,
    remote: &Domain,
) -> TestStep {
    let failed = connected.is_err();
    let (text, remedy) = match connected {
        Ok(server) => (
            format!("stanzas from {own} to {remote} use the uplink to {server}"),
            String::new(),
        ),
        Err(servers) => (
            format!("no node is connected to {servers}, the uplink server of {own}"),
            "\"switchyard s2s status\" says why".to_owned(),
        ),
    };
    TestStep {
        step: "uplink".to_owned(),
        failed,
        text,
        remedy,
    }
}

pub(super) fn described(step: &Step, own: &Domain, remote: &Domain) -> TestStep {
    TestStep {
        step: step.name.to_owned(),
        failed: step.outcome.is_err(),
        text: match &step.outcome {
            Ok(found) => found.clone(),
            Err(failure) => failure.to_string(),
        },
        remedy: step.remedy(own, remote).unwrap_or_default(),
    }
}
