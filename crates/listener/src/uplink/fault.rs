//! Why an uplink could not be opened, or has ended.

use crate::wire::DialError;
use crate::xmpp::Tree;

/// The namespace of stream error conditions (RFC 6120 §4.9.2).
pub(super) const CONDITIONS: &str = "urn:ietf:params:xml:ns:xmpp-streams";

/// The class of a failure, which decides how soon to connect again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostFault {
    /// TCP or TLS failed, or no XMPP server responded.
    Unreachable,
    /// The server does not know the domain or has another secret for it, or the address leads back
    /// to this cluster.
    Credentials,
    /// The server prefers another connection for the domain.
    Conflict,
    /// The server stopped returning probes.
    Silent,
    /// Any other refusal or end of the stream.
    Closed,
}

/// A failed attempt to connect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{error}")]
pub struct HostError {
    /// Its class.
    pub fault: HostFault,
    /// Its description.
    pub error: DialError,
}

/// The end of an open stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostEnd {
    /// Its class.
    pub fault: HostFault,
    /// Its description, which may quote the server.
    pub reason: String,
}

impl HostFault {
    pub(super) fn of(stream_error: &Tree) -> Self {
        let has_condition = |condition| stream_error.child(condition, CONDITIONS).is_some();
        if has_condition("not-authorized") || has_condition("host-unknown") {
            Self::Credentials
        } else if has_condition("conflict") {
            Self::Conflict
        } else {
            Self::Closed
        }
    }
}

impl HostError {
    /// Classifies `error` as `fault`.
    #[must_use]
    pub const fn new(fault: HostFault, error: DialError) -> Self {
        Self { fault, error }
    }
}

impl From<DialError> for HostError {
    fn from(error: DialError) -> Self {
        match error {
            DialError::Refused(_) => Self::new(HostFault::Closed, error),
            _ => Self::new(HostFault::Unreachable, error),
        }
    }
}

impl HostEnd {
    /// Classifies `reason` as `fault`.
    #[must_use]
    pub fn new(fault: HostFault, reason: impl Into<String>) -> Self {
        let reason = reason.into();
        Self { fault, reason }
    }
}
