//! Why stanzas could not be sent to a remote domain.

use std::fmt;

use switchyard_listener::DialError;

/// The kind of an s2s failure, which determines the bounce that senders get (contract F8).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum S2sFailureKind {
    /// The domain does not exist, or does not federate.
    Unknown,
    /// The DNS lookup failed or timed out.
    Dns,
    /// The connection could not be established, or was lost during negotiation.
    Unreachable,
    /// The configuration denies the domain, or DNS gives a loopback, link-local or multicast
    /// address.
    Forbidden,
    /// The TLS handshake or certificate verification failed.
    Tls,
    /// The server rejected our authentication or our domain.
    Refused,
    /// Connecting timed out, or the server stopped reading.
    Timeout,
    /// The stanza exceeds the server's size limit.
    TooLong,
    /// The stream broke before the server acknowledged the stanza.
    Unconfirmed,
    /// The limit on concurrent connection attempts was reached.
    Busy,
}

/// A [`S2sFailureKind`] with details for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct S2sFailure {
    pub(crate) kind: S2sFailureKind,
    pub(crate) detail: String,
    /// Replaces the usual advice for `kind` in `s2s test`.
    pub(super) remedy: Option<&'static str>,
}

impl S2sFailure {
    pub(super) fn new(kind: S2sFailureKind, detail: impl Into<String>) -> Self {
        Self {
            kind,
            detail: detail.into(),
            remedy: None,
        }
    }
}

impl fmt::Display for S2sFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

impl From<DialError> for S2sFailure {
    fn from(error: DialError) -> Self {
        let kind = match &error {
            DialError::Lost(_) => S2sFailureKind::Unreachable,
            DialError::Tls(_) => S2sFailureKind::Tls,
            DialError::Refused(_) => S2sFailureKind::Refused,
            DialError::TimedOut => S2sFailureKind::Timeout,
        };
        Self::new(kind, error.to_string())
    }
}

pub(super) fn connect_timed_out() -> S2sFailure {
    S2sFailure::new(
        S2sFailureKind::Timeout,
        "timed out connecting to the remote server",
    )
}

/// The failure of an attempt that the connection limiter cancelled to admit a newer one.
pub(super) fn busy() -> S2sFailure {
    S2sFailure::new(
        S2sFailureKind::Busy,
        "too many outgoing connection attempts: the oldest was cancelled",
    )
}

pub(super) fn shutting_down() -> S2sFailure {
    S2sFailure::new(
        S2sFailureKind::Timeout,
        "this node shut down before it reached the remote server",
    )
}
