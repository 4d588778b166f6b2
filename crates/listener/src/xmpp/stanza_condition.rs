use std::fmt::Write;

use bytes::BytesMut;

/// The conditions of the stanza errors that are sent (RFC 6120 §8.3.3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StanzaCondition {
    /// `bad-request`
    BadRequest,
    /// `feature-not-implemented`
    FeatureNotImplemented,
    /// `internal-server-error`
    InternalServerError,
    /// `item-not-found`
    ItemNotFound,
    /// `not-allowed`
    NotAllowed,
    /// `not-authorized`
    NotAuthorized,
    /// `policy-violation`
    PolicyViolation,
    /// `remote-server-not-found`
    RemoteServerNotFound,
    /// `remote-server-timeout`
    RemoteServerTimeout,
    /// `resource-constraint`
    ResourceConstraint,
    /// `service-unavailable`
    ServiceUnavailable,
}

impl StanzaCondition {
    /// The name of its element.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.properties().0
    }

    /// Appends an `<error/>` for use outside a stanza, without the legacy code.
    pub(crate) fn write_error(self, out: &mut BytesMut) {
        let (name, kind, _) = self.properties();
        let namespace = "urn:ietf:params:xml:ns:xmpp-stanzas";
        let _infallible = write!(
            out,
            "<error type='{kind}'><{name} xmlns='{namespace}'/></error>"
        );
    }

    /// The element name, the error type (RFC 6120 §8.3.3) and the legacy code (XEP-0086).
    pub(super) const fn properties(self) -> (&'static str, &'static str, u16) {
        match self {
            Self::BadRequest => ("bad-request", "modify", 400),
            Self::FeatureNotImplemented => ("feature-not-implemented", "cancel", 501),
            Self::InternalServerError => ("internal-server-error", "cancel", 500),
            Self::ItemNotFound => ("item-not-found", "cancel", 404),
            Self::NotAllowed => ("not-allowed", "cancel", 405),
            Self::NotAuthorized => ("not-authorized", "auth", 401),
            Self::PolicyViolation => ("policy-violation", "modify", 500),
            Self::RemoteServerNotFound => ("remote-server-not-found", "cancel", 404),
            Self::RemoteServerTimeout => ("remote-server-timeout", "wait", 504),
            Self::ResourceConstraint => ("resource-constraint", "wait", 500),
            Self::ServiceUnavailable => ("service-unavailable", "cancel", 503),
        }
    }
}
