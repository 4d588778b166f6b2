use std::fmt;

use switchyard_listener::DialError;

/// Why a remote domain cannot be written to, for those who wait (contract F8).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// It does not exist, or has no server for others.
    Unknown,
    /// DNS says nothing about it.
    Dns,
    /// Nobody answers where its server should be.
    Unreachable,
    /// We are not to go there: the configuration says so, or DNS leads to this machine or its neighbours.
    Forbidden,
    /// TLS, or the certificate.
    Tls,
    /// Its server does not believe us, or does not want us.
    Refused,
    /// It took too long, or takes nothing.
    Timeout,
    /// Its server takes no stanza of that length.
    TooLong,
    /// The stream broke before its server had said that it has the stanza.
    Unconfirmed,
    /// As many servers are being dialled as may be.
    Busy,
}

/// The same with what an operator wants to know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct S2sFailure {
    pub(crate) kind: FailureKind,
    pub(crate) detail: String,
    /// Replaces the usual advice for `kind` in `s2s test`.
    pub(super) remedy: Option<&'static str>,
}

impl S2sFailure {
    pub(super) fn new(kind: FailureKind, detail: impl Into<String>) -> Self {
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
            DialError::Lost(_) => FailureKind::Unreachable,
            DialError::Tls(_) => FailureKind::Tls,
            DialError::Refused(_) => FailureKind::Refused,
            DialError::TimedOut => FailureKind::Timeout,
        };
        Self::new(kind, error.to_string())
    }
}

pub(super) fn connect_timed_out() -> S2sFailure {
    S2sFailure::new(
        FailureKind::Timeout,
        "timed out connecting to the remote server",
    )
}

/// Others have to be reached, and it has taken long enough.
pub(super) fn busy() -> S2sFailure {
    S2sFailure::new(
        FailureKind::Busy,
        "too many outgoing connection attempts: the oldest was cancelled",
    )
}

pub(super) fn shutting_down() -> S2sFailure {
    S2sFailure::new(
        FailureKind::Timeout,
        "this node shut down before it reached the remote server",
    )
}
