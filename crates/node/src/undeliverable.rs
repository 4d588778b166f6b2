//! The reasons for a bounce, with the error condition and text of each.

use strum::{Display, IntoStaticStr, VariantArray};
use switchyard_listener::{Delivery, StanzaCondition};

use crate::federation::S2sFailureKind;
use crate::peer::ReturnReason;

/// Why a stanza cannot be delivered (contract D3). The `Display` form is a metric label.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Display, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Undeliverable {
    /// The component disconnected recently, and did not return within its `hold` (contract P1, P2).
    Away,
    /// The component's connection ended while the stanza was queued for it.
    ComponentLost,
    /// The access rule of the component's listener denies the sender.
    Denied,
    /// A drained instance did not respond to the iq request (contract B5).
    Drained,
    /// The component's listener is `strict` (contract G2).
    Filtered,
    /// The component read nothing within the backpressure timeout, or its queue is full.
    Overloaded,
    /// The node of the component left or died.
    PeerGone,
    /// The node of the component cannot be reached.
    PeerUnreachable,
    /// The registry has no quorum, so the domain's route is unknown.
    RegistryUnavailable,
    /// The limit on outbound s2s connection attempts is reached.
    RemoteBusy,
    /// Federation between the local and the remote domain is not allowed (contract F2).
    RemoteDenied,
    /// The DNS lookup of the remote domain failed.
    RemoteDns,
    /// The remote server did not authenticate the local domain, or rejected it.
    RemoteRefused,
    /// The remote server timed out, or does not read.
    RemoteTimeout,
    /// TLS with the remote server failed or is unavailable.
    RemoteTls,
    /// The stanza exceeds the remote server's size limit.
    RemoteTooLong,
    /// The s2s stream broke before the remote server confirmed the stanza.
    RemoteUnconfirmed,
    /// The remote domain does not exist, or does not federate.
    RemoteUnknown,
    /// The remote server cannot be reached.
    RemoteUnreachable,
    /// The connection of a component or uplink ended before its TCP acknowledged the stanza.
    Unacknowledged,
    /// The sender has resumed, and its previous node had not acknowledged the stanza.
    Uncertain,
    /// No component in the cluster has the domain.
    UnknownDomain,
    /// The sender address of an iq request would make slixmpp close its stream (contract G2).
    UnparsableSender,
    /// No node has a connection for the sender's uplink.
    UplinkDown,
}

impl Undeliverable {
    /// Whether a short error can still reach the recipient in place of the stanza.
    pub(crate) fn spares_recipient(self) -> bool {
        matches!(
            self,
            Self::Filtered | Self::Overloaded | Self::RemoteTooLong
        )
    }

    /// Whether the error tells the sender to try again later.
    pub(crate) fn is_temporary(self) -> bool {
        use StanzaCondition::{RemoteServerTimeout, ResourceConstraint};
        matches!(self.error().0, RemoteServerTimeout | ResourceConstraint)
    }

    /// The condition and the text of the error reply.
    pub(crate) fn error(self) -> (StanzaCondition, &'static str) {
        use StanzaCondition::{
            BadRequest, NotAllowed, PolicyViolation, RemoteServerNotFound, RemoteServerTimeout,
            ResourceConstraint,
        };
        match self {
            Self::Away => (
                RemoteServerTimeout,
                "the component is not connected at the moment",
            ),
            Self::ComponentLost => (
                RemoteServerTimeout,
                "the component disconnected before it took the stanza",
            ),
            Self::Denied => (
                NotAllowed,
                "the component does not accept stanzas from this sender",
            ),
            Self::Drained => (
                RemoteServerTimeout,
                "the component was taken out of service before it responded",
            ),
            Self::Filtered => (BadRequest, "the component's listener is strict"),
            Self::UnparsableSender => (
                BadRequest,
                "component libraries cannot parse the \"from\" of this request: use an address without emoji or recent Unicode characters",
            ),
            Self::Overloaded => (ResourceConstraint, "the component reads stanzas too slowly"),
            Self::PeerGone => (
                RemoteServerTimeout,
                "the component's node went away before it took the stanza",
            ),
            Self::PeerUnreachable => (
                RemoteServerTimeout,
                "the component's node cannot be reached",
            ),
            Self::RegistryUnavailable => (
                RemoteServerTimeout,
                "no cluster quorum: the route to this domain is unknown",
            ),
            Self::RemoteBusy => (
                ResourceConstraint,
                "too many remote connection attempts: try again later",
            ),
            Self::RemoteDenied => (
                NotAllowed,
                "federation with the remote domain is not allowed",
            ),
            Self::RemoteDns => (
                RemoteServerTimeout,
                "the DNS lookup of the remote domain failed",
            ),
            Self::RemoteRefused => (
                RemoteServerTimeout,
                "the remote server does not accept the domain of the sender",
            ),
            Self::RemoteTimeout => (
                RemoteServerTimeout,
                "the remote server reads stanzas too slowly",
            ),
            Self::RemoteTls => (
                RemoteServerTimeout,
                "there is no secure connection to the remote server",
            ),
            Self::RemoteTooLong => (
                PolicyViolation,
                "the stanza exceeds the size limit of the remote server",
            ),
            Self::RemoteUnconfirmed => (
                RemoteServerTimeout,
                "the remote server may not have received the message: the connection broke",
            ),
            Self::RemoteUnknown => (
                RemoteServerNotFound,
                "the remote domain does not exist, or does not federate",
            ),
            Self::RemoteUnreachable => (RemoteServerTimeout, "the remote server does not answer"),
            Self::Unacknowledged => (
                RemoteServerTimeout,
                "the connection ended before the receiver acknowledged the stanza",
            ),
            Self::Uncertain => (
                RemoteServerTimeout,
                "the stanza may not have been delivered: the connection to the sender's node broke",
            ),
            Self::UplinkDown => (
                RemoteServerTimeout,
                "the server of this component's uplink is not connected at the moment",
            ),
            Self::UnknownDomain => (
                RemoteServerNotFound,
                "no component with this domain is connected to the cluster",
            ),
        }
    }
}

impl From<ReturnReason> for Undeliverable {
    fn from(reason: ReturnReason) -> Self {
        match reason {
            ReturnReason::Denied => Self::Denied,
            ReturnReason::Filtered => Self::Filtered,
            ReturnReason::Lost | ReturnReason::NotHere => Self::ComponentLost,
            ReturnReason::Overloaded => Self::Overloaded,
            ReturnReason::PeerGone => Self::PeerGone,
            ReturnReason::Unreachable => Self::PeerUnreachable,
        }
    }
}

impl From<S2sFailureKind> for Undeliverable {
    fn from(kind: S2sFailureKind) -> Self {
        match kind {
            S2sFailureKind::Unknown => Self::RemoteUnknown,
            S2sFailureKind::Dns => Self::RemoteDns,
            S2sFailureKind::Unreachable => Self::RemoteUnreachable,
            S2sFailureKind::Forbidden => Self::RemoteDenied,
            S2sFailureKind::Tls => Self::RemoteTls,
            S2sFailureKind::Refused => Self::RemoteRefused,
            S2sFailureKind::Timeout => Self::RemoteTimeout,
            S2sFailureKind::Unconfirmed => Self::RemoteUnconfirmed,
            S2sFailureKind::TooLong => Self::RemoteTooLong,
            S2sFailureKind::Busy => Self::RemoteBusy,
        }
    }
}

/// Stanzas to bounce.
pub(crate) type Rejections = Vec<(Delivery, Undeliverable)>;

#[cfg(test)]
mod tests {
    use super::*;

    fn labels<T: VariantArray + ToString>() -> String {
        let labels: Vec<String> = T::VARIANTS.iter().map(T::to_string).collect();
        labels.join(" ")
    }

    /// Alerting rules match these labels.
    #[test]
    fn metrics_keep_the_names_of_reasons() {
        let undeliverable = "away component_lost denied drained filtered overloaded peer_gone peer_unreachable \
                             registry_unavailable remote_busy remote_denied remote_dns \
                             remote_refused remote_timeout remote_tls remote_too_long \
                             remote_unconfirmed remote_unknown \
                             remote_unreachable unacknowledged uncertain unknown_domain unparsable_sender uplink_down";
        assert_eq!(labels::<Undeliverable>(), undeliverable);
        let returned = "denied filtered lost not_here overloaded peer_gone unreachable";
        assert_eq!(labels::<ReturnReason>(), returned);
    }
}
