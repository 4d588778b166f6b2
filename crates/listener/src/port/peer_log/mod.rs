//! The connection log of a listener. It is rate-limited, so that peers cannot fill the disk.

mod limit;

use std::convert::Infallible;
use std::fmt;
use std::net::SocketAddr;

use parking_lot::Mutex;
use strum::VariantArray;
use tokio::time::{Instant, sleep};
use tracing::field::{DisplayValue, display};

use self::limit::{EventLimit, INTERVAL};
use crate::guard::Printable;
use crate::xmpp::Domain;

/// Lines per kind and interval for failures.
const FAULT_BURST: u32 = 3;
/// Lines per kind and interval for connects and disconnects: enough for all components of a typical
/// deployment.
const ROUTINE_BURST: u32 = 50;

/// The kinds of events. Each has its own limit, so that a flood of one cannot hide another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, VariantArray)]
pub(crate) enum PeerEventKind {
    /// A component has registered.
    Connected,
    /// A registered component has disconnected.
    Disconnected,
    /// A registered component has reset its connection before the end of its stream.
    Reset,
    /// A registered component's stream was closed because of its own error.
    StreamFailed,
    /// A registered component stopped responding and was disconnected.
    Hung,
    /// A registered component did not read for too long and was disconnected.
    Stuck,
    /// A secret was wrong.
    HandshakeFailed,
    /// The PROXY protocol header is missing or malformed.
    ProxyRefused,
    /// A stream was closed with an error during negotiation.
    StreamRefused,
    /// Negotiation timed out.
    TimedOut,
    /// A remote server has authenticated its first domain.
    ServerConnected,
    /// An authenticated server has disconnected.
    ServerDisconnected,
    /// A server failed to authenticate, or one of its domains was refused.
    ServerRefused,
}

/// Something that happened on a connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerEvent<'a> {
    pub(crate) kind: PeerEventKind,
    /// The remote address, taken from the PROXY header if the listener uses one.
    pub(crate) peer: SocketAddr,
    /// The component's domain, or the one requested.
    pub(crate) domain: Option<&'a Domain>,
    /// May contain peer-controlled text.
    pub(crate) reason: &'a str,
}

/// The log of one listener's connections.
#[derive(Debug)]
pub(crate) struct PeerLog {
    listener: SocketAddr,
    limits: Vec<Mutex<EventLimit>>,
}

// === impl PeerEventKind ===

impl PeerEventKind {
    /// The stable `event` key of the log line.
    const fn event(self) -> &'static str {
        match self {
            Self::Connected => "component_connected",
            Self::Disconnected | Self::Reset => "component_disconnected",
            Self::StreamFailed | Self::Hung => "component_stream_error",
            Self::Stuck => "component_write_timeout",
            Self::HandshakeFailed => "handshake_failed",
            Self::ProxyRefused => "proxy_header_refused",
            Self::StreamRefused => "stream_refused",
            Self::TimedOut => "negotiation_timed_out",
            Self::ServerConnected => "s2s_in_connected",
            Self::ServerDisconnected => "s2s_in_disconnected",
            Self::ServerRefused => "s2s_in_refused",
        }
    }

    const fn message(self) -> &'static str {
        match self {
            Self::Connected => "Component connected",
            Self::Disconnected => "Component disconnected",
            Self::Reset => "Component disconnected by a reset: its last stanzas may be lost",
            Self::StreamFailed => "Component disconnected for an error in its stream",
            Self::Hung => "Component disconnected because it hangs",
            Self::Stuck => "Component disconnected because it stopped reading",
            Self::HandshakeFailed => "Handshake failed",
            Self::ProxyRefused => "PROXY protocol header refused",
            Self::StreamRefused => "Stream refused",
            Self::TimedOut => "Negotiation timed out",
            Self::ServerConnected => "Server connected",
            Self::ServerDisconnected => "Server disconnected",
            Self::ServerRefused => "Server refused",
        }
    }

    /// Whether the event may need an operator's attention. MongooseIM's default `loglevel` shows
    /// only warnings.
    const fn is_warning(self) -> bool {
        !self.is_routine()
    }

    const fn burst(self) -> u32 {
        match self {
            _ if self.is_routine() => ROUTINE_BURST,
            _ => FAULT_BURST,
        }
    }

    const fn is_routine(self) -> bool {
        matches!(
            self,
            Self::Connected | Self::Disconnected | Self::ServerConnected | Self::ServerDisconnected
        )
    }
}

// === impl PeerEvent ===

impl PeerEvent<'_> {
    fn domain(&self) -> Option<DisplayValue<Printable<'_>>> {
        self.domain
            .map(|domain| display(Printable(domain.as_str())))
    }

    fn reason(&self) -> Option<DisplayValue<Printable<'_>>> {
        (!self.reason.is_empty()).then(|| display(Printable(self.reason)))
    }
}

/// The form used in a summary.
impl fmt::Display for PeerEvent<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "peer={}", self.peer)?;
        if let Some(domain) = self.domain() {
            write!(f, " domain={domain}")?;
        }
        if let Some(reason) = self.reason() {
            write!(f, " reason={reason}")?;
        }
        Ok(())
    }
}

// === impl PeerLog ===

impl PeerLog {
    pub(crate) fn new(listener: SocketAddr) -> Self {
        Self {
            listener,
            limits: PeerEventKind::VARIANTS
                .iter()
                .map(|kind| Mutex::new(EventLimit::new(kind.burst())))
                .collect(),
        }
    }

    /// Logs `event`, now or in a summary.
    pub(crate) fn record(&self, event: PeerEvent<'_>) {
        let mut limit = self.limits[event.kind as usize].lock();
        let admitted = limit.admit(Instant::now(), &event);
        drop(limit);
        let Self { listener, .. } = self;
        let PeerEvent { kind, peer, .. } = event;
        let (message, domain, reason) = (kind.message(), event.domain(), event.reason());
        if !admitted {
            tracing::debug!(%listener, %peer, domain, reason, "{message}");
        } else if kind.is_warning() {
            tracing::warn!(event = kind.event(), %listener, %peer, domain, reason, "{message}");
        } else {
            tracing::info!(event = kind.event(), %listener, %peer, domain, reason, "{message}");
        }
    }

    /// Logs summaries when they are due.
    pub(crate) async fn summarise(&self) -> Infallible {
        loop {
            sleep(INTERVAL).await;
            let now = Instant::now();
            self.log_summaries(|limit| limit.summary(now));
        }
    }

    /// Logs all pending summaries, when the listener stops.
    pub(crate) fn finish(&self) {
        self.log_summaries(EventLimit::take);
    }

    fn log_summaries(&self, take: impl Fn(&mut EventLimit) -> Option<limit::Suppressed>) {
        let Self { listener, .. } = self;
        for &kind in PeerEventKind::VARIANTS {
            let Some(suppressed) = take(&mut self.limits[kind as usize].lock()) else {
                continue;
            };
            let message = kind.message();
            let (count, last) = (suppressed.count, suppressed.example);
            if kind.is_warning() {
                tracing::warn!(
                    event = kind.event(),
                    %listener, count, last,
                    "{message}, several times"
                );
            } else {
                tracing::info!(
                    event = kind.event(),
                    %listener, count, last,
                    "{message}, several times"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_text_cannot_split_an_event_line() {
        let domain = Domain::prepare("a.example").unwrap();
        let event = PeerEvent {
            kind: PeerEventKind::StreamRefused,
            peer: "192.0.2.7:4660".parse().unwrap(),
            domain: Some(&domain),
            reason: "got <a\nERROR forged>",
        };
        assert_eq!(
            event.to_string(),
            "peer=192.0.2.7:4660 domain=a.example reason=got <a\\nERROR forged>"
        );
    }
}
