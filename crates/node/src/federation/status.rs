use switchyard_listener::Visit;
use tokio::time::Instant;

use super::state::{Pair, State};
use crate::telemetry::meters::{Endpoints, Phase, StreamStatus};

pub(super) fn outgoing(pair: &Pair, state: &State) -> StreamStatus {
    let now = Instant::now();
    let endpoints = Endpoints::Outgoing {
        own: pair.own.clone(),
        remote: pair.remote.clone(),
    };
    match state {
        State::Failed { until, pause, why } => {
            let lasts = (now + *pause).saturating_duration_since(*until);
            StreamStatus {
                failure: Some(why.to_string()),
                retry_in: Some(until.saturating_duration_since(now)),
                ..StreamStatus::new(endpoints, Phase::Failed, lasts, None)
            }
        }
        State::Open(stream) => {
            let reached = stream.reached();
            let phase = reached.map_or(Phase::Connecting, |_| Phase::Open);
            let lasts = now - reached.map_or(stream.since, |(since, _)| since);
            StreamStatus {
                proof: reached.map(|(_, proof)| proof),
                failure: stream.last_failure.as_ref().map(|why| why.to_string()),
                ..StreamStatus::new(endpoints, phase, lasts, Some(&stream.outbox))
            }
        }
    }
}

/// One status for each domain that is authenticated on the connection.
pub(super) fn incoming(visit: &Visit) -> impl Iterator<Item = StreamStatus> {
    let lasts = visit.since().elapsed();
    visit.proven().into_iter().map(move |(remote, proof)| {
        let address = visit.peer().to_string();
        let endpoints = Endpoints::Incoming { remote, address };
        StreamStatus {
            proof: Some(proof),
            ..StreamStatus::new(endpoints, Phase::Open, lasts, None)
        }
    })
}
