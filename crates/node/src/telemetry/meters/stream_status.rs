//! The status of an s2s stream or an uplink, as the API and the metrics report it.

use std::time::Duration;

use switchyard_listener::{Domain, Outbox, Proof};

/// The status of a stream to or from a remote server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StreamStatus {
    pub(crate) endpoints: Endpoints,
    pub(crate) phase: StreamPhase,
    /// Time spent in this phase.
    pub(crate) duration: Duration,
    /// How the sending domain of an s2s stream was authenticated.
    pub(crate) proof: Option<Proof>,
    /// Stanzas written.
    pub(crate) written: u64,
    /// Bytes in the outbox.
    pub(crate) waiting_bytes: u64,
    /// The last failure.
    pub(crate) failure: Option<String>,
    pub(crate) fault: Option<OpenFault>,
    /// The server of an open uplink keeps its stanzas until they are acknowledged.
    pub(crate) is_acknowledged: bool,
    /// Time until the next connection attempt is allowed.
    pub(crate) retry_in: Option<Duration>,
}

/// What is wrong with an open uplink.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OpenFault {
    /// The server sends part of the stanzas to a stale connection.
    Lossy,
    /// The server returns no probes.
    Unprobed,
    /// The server has owed a response for this long.
    Silent(Duration),
}

impl OpenFault {
    /// A shorter silence is no fault.
    const MIN_SILENCE: Duration = Duration::from_secs(5);

    /// The worst fault of the uplink that has `outbox`.
    pub(crate) fn of(is_lossy: bool, is_unprobed: bool, outbox: Option<&Outbox>) -> Option<Self> {
        let silence = outbox?.meter().stall();
        let faults = [
            (is_lossy, Self::Lossy),
            (silence >= Self::MIN_SILENCE, Self::Silent(silence)),
            (is_unprobed, Self::Unprobed),
        ];
        faults
            .into_iter()
            .find_map(|(applies, fault)| applies.then_some(fault))
    }
}

/// The kind of a stream and what it connects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Endpoints {
    Outgoing { own: Domain, remote: Domain },
    Incoming { remote: Domain, address: String },
    Uplink { own: Domain, server: String },
}

/// The connection state on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display, strum::EnumString)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum StreamPhase {
    /// Another node holds the uplink, or may hold it.
    Standby,
    Connecting,
    Open,
    Failed,
}

impl StreamStatus {
    /// A status without a proof or a failure.
    pub(crate) fn new(
        endpoints: Endpoints,
        phase: StreamPhase,
        lasts: Duration,
        outbox: Option<&Outbox>,
    ) -> Self {
        Self {
            endpoints,
            phase,
            duration: lasts,
            proof: None,
            written: outbox.map_or(0, |outbox| outbox.meter().stanzas_out()),
            waiting_bytes: outbox.map_or(0, |outbox| outbox.queued_bytes() as u64),
            failure: None,
            fault: None,
            is_acknowledged: false,
            retry_in: None,
        }
    }
}

impl Endpoints {
    /// The domain by which operators select the stream.
    pub(crate) fn domain(&self) -> &Domain {
        match self {
            Self::Outgoing { remote, .. } | Self::Incoming { remote, .. } => remote,
            Self::Uplink { own, .. } => own,
        }
    }

    /// The local and the remote name. An incoming stream serves every local domain, so its local
    /// name is empty.
    pub(crate) fn names(&self) -> (String, String) {
        match self {
            Self::Outgoing { own, remote } => (own.to_string(), remote.to_string()),
            Self::Incoming { remote, .. } => (String::new(), remote.to_string()),
            Self::Uplink { own, server } => (own.to_string(), server.clone()),
        }
    }
}
