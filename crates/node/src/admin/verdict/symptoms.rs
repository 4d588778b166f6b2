//! Derives symptoms from an uplink's status.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::facts::UplinkFacts;
use super::proto::{UplinkHealth, UplinkSymptom};
use crate::admin::traffic::Direction;
use crate::admin::traffic::proto::Remote;
use crate::telemetry::meters::{OpenFault, StreamPhase};
use crate::timers::SERVER_SILENT;

/// The grace period for an uplink's first connection attempt.
const CONNECTING: Duration = Duration::from_secs(2);

impl From<UplinkHealth> for UplinkSymptom {
    fn from(health: UplinkHealth) -> Self {
        Self {
            health: health.into(),
            ..Self::default()
        }
    }
}

impl UplinkSymptom {
    /// The symptom of a stream that has been in `phase` for `duration`.
    pub(crate) fn new(
        phase: StreamPhase,
        duration: Duration,
        fault: Option<OpenFault>,
        failure: Option<&str>,
    ) -> Self {
        let timeout = (duration > CONNECTING).then_some("the server does not respond");
        match (phase, failure.or(timeout)) {
            (StreamPhase::Open, _) => Self::from(match fault {
                Some(OpenFault::Lossy) => UplinkHealth::Lossy,
                Some(OpenFault::Unprobed) => UplinkHealth::Unprobed,
                Some(OpenFault::Silent(time)) if time >= SERVER_SILENT => UplinkHealth::Silent,
                Some(OpenFault::Silent(_)) => UplinkHealth::Late,
                None => UplinkHealth::Open,
            }),
            (StreamPhase::Standby, _) | (_, None) => UplinkHealth::Connecting.into(),
            (_, Some(failure)) => Self {
                failure: failure.to_owned(),
                ..UplinkHealth::Failed.into()
            },
        }
    }

    pub(crate) fn is_fault(&self) -> bool {
        !matches!(self.health(), UplinkHealth::Open | UplinkHealth::Connecting)
    }
}

/// Each uplink among `streams` with its domain. Its open stream counts, or else the latest failure.
pub(crate) fn uplinks_in(streams: &[Remote]) -> Vec<(&str, UplinkFacts)> {
    let mut uplinks = BTreeMap::<_, Vec<_>>::new();
    for stream in streams {
        if stream.direction() == Direction::Uplink {
            let duration = Duration::from_millis(stream.state_ms);
            let failure = (!stream.failure.is_empty()).then_some(&*stream.failure);
            let symptom =
                UplinkSymptom::new(stream.phase(), duration, stream.open_fault(), failure);
            let nodes = uplinks.entry((&*stream.own, stream.domain.clone()));
            nodes
                .or_default()
                .push(((symptom.health(), failure.is_none(), duration), symptom));
        }
    }
    let best = uplinks.into_iter().filter_map(|((domain, server), nodes)| {
        let (_, symptom) = nodes.into_iter().min_by_key(|(rank, _)| *rank)?;
        Some((domain, UplinkFacts { server, symptom }))
    });
    best.collect()
}

/// `address` without its port.
pub(crate) fn machine_at(address: &str) -> String {
    address.parse::<SocketAddr>().map_or_else(
        |_| address.to_owned(),
        |socket| socket.ip().to_canonical().to_string(),
    )
}
