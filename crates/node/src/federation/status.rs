use std::time::Duration;

use switchyard_listener::{Domain, Proof, Visit};
use tokio::time::Instant;

use super::state::{Pair, State};

/// A stream to or from a server of elsewhere, for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StreamStatus {
    pub(crate) remote: Domain,
    /// The domain of ours from which it goes; `None`: it comes from there, and may be for any.
    pub(crate) own: Option<Domain>,
    pub(crate) phase: Phase,
    /// For how long it has been so.
    pub(crate) lasts: Duration,
    /// How the domain was proven whose stanzas it carries.
    pub(crate) proof: Option<Proof>,
    /// Where the server connects from.
    pub(crate) peer: Option<String>,
    /// Stanzas that were written on it.
    pub(crate) written: u64,
    /// Bytes that wait to be written.
    pub(crate) waiting_bytes: u64,
    /// Why it failed last.
    pub(crate) failure: Option<String>,
    /// When the server may be tried again.
    pub(crate) retry_in: Option<Duration>,
}

/// How it is with a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Phase {
    Open,
    Connecting,
    Failed,
}

impl StreamStatus {
    pub(super) fn of_ours(pair: &Pair, state: &State) -> Self {
        let now = Instant::now();
        let status = Self {
            remote: pair.remote.clone(),
            own: Some(pair.own.clone()),
            phase: Phase::Failed,
            lasts: Duration::ZERO,
            proof: None,
            peer: None,
            written: 0,
            waiting_bytes: 0,
            failure: None,
            retry_in: None,
        };
        match state {
            State::Failed { until, pause, why } => Self {
                lasts: (now + *pause).saturating_duration_since(*until),
                failure: Some(why.to_string()),
                retry_in: Some(until.saturating_duration_since(now)),
                ..status
            },
            State::Open(stream) => {
                let reached = stream.reached();
                Self {
                    phase: reached.map_or(Phase::Connecting, |_| Phase::Open),
                    lasts: now - reached.map_or(stream.since, |(since, _)| since),
                    proof: reached.map(|(_, proof)| proof),
                    written: stream.outbox.meter().stanzas_out(),
                    waiting_bytes: stream.outbox.queued_bytes() as u64,
                    failure: stream.last_failure.as_ref().map(|why| why.to_string()),
                    ..status
                }
            }
        }
    }

    /// A server that has connected may speak for several domains.
    pub(super) fn of_theirs(visit: &Visit) -> impl Iterator<Item = Self> {
        let (peer, lasts) = (visit.peer().to_string(), visit.since().elapsed());
        visit.proven().into_iter().map(move |(remote, proof)| Self {
            remote,
            own: None,
            phase: Phase::Open,
            lasts,
            proof: Some(proof),
            peer: Some(peer.clone()),
            written: 0,
            waiting_bytes: 0,
            failure: None,
            retry_in: None,
        })
    }
}
