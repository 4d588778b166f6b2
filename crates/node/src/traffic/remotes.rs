//! Streams to other servers and uplinks, in the words of the API.

use switchyard_listener::Domain;

use super::proto::{Remote, TestStep};
use crate::federation::{Step, StreamStatus};
use crate::units::millis;
use crate::uplink::UplinkStatus;

pub(super) fn remote(stream: StreamStatus, node: &str) -> Remote {
    Remote {
        domain: stream.remote.to_string(),
        direction: if stream.own.is_some() { "to" } else { "from" }.to_owned(),
        own: stream.own.map(|own| own.to_string()).unwrap_or_default(),
        node: node.to_owned(),
        state: stream.phase.to_string(),
        state_ms: millis(stream.lasts),
        proof: stream
            .proof
            .map(|proof| proof.to_string())
            .unwrap_or_default(),
        address: stream.peer.unwrap_or_default(),
        stanzas: stream.written,
        waiting_bytes: stream.waiting_bytes,
        failure: stream.failure.unwrap_or_default(),
        retry_ms: stream.retry_in.map(millis).unwrap_or_default(),
    }
}

pub(super) fn of_uplink(uplink: UplinkStatus, node: &str) -> Remote {
    Remote {
        domain: uplink.server,
        direction: "uplink".to_owned(),
        own: uplink.domain.to_string(),
        node: node.to_owned(),
        state: uplink.phase.to_string(),
        state_ms: millis(uplink.lasts),
        stanzas: uplink.written,
        waiting_bytes: uplink.waiting_bytes,
        failure: uplink.failure.unwrap_or_default(),
        retry_ms: uplink.retry_in.map(millis).unwrap_or_default(),
        ..Remote::default()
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
            format!("{server}, whose component {own} is, takes what is for {remote}"),
            String::new(),
        ),
        Err(servers) => (
            format!("no node is connected to {servers}, whose component {own} is"),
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
