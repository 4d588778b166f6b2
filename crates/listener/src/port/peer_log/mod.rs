//! What operators are told about the connections of a listener: enough to see what is going on, and
//! no more than a disk can take, whatever peers do.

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

/// Lines per kind and interval about what goes wrong.
const FAULT_BURST: u32 = 3;
/// Lines per kind and interval about components that come and go: all of a usual deployment.
const ROUTINE_BURST: u32 = 50;

/// Kinds of events, each with a limit of its own: a flood of one hides no other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, VariantArray)]
pub(crate) enum EventKind {
    /// A component is registered.
    Connected,
    /// A registered component is gone.
    Disconnected,
    /// The stream of a registered component was ended for an error of the component's.
    StreamFailed,
    /// A registered component took nothing for too long, and was given up.
    Stuck,
    /// A secret was wrong.
    HandshakeFailed,
    /// The header of the PROXY protocol is missing or malformed.
    ProxyRefused,
    /// A stream was ended with an error before it was open.
    StreamRefused,
    /// A negotiation was not over in time.
    TimedOut,
    /// Another server has proven its first domain.
    ServerConnected,
    /// One that had is gone.
    ServerDisconnected,
    /// One has proven nothing, or a domain was not let in.
    ServerRefused,
}

/// Something that happened on a connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Event<'a> {
    pub(crate) kind: EventKind,
    /// Where the connection comes from: what a proxy says, if there is one to believe.
    pub(crate) peer: SocketAddr,
    /// The component, or the name that somebody asks for.
    pub(crate) domain: Option<&'a Domain>,
    /// Why. A peer may have had a say in it.
    pub(crate) reason: &'a str,
}

/// The log of one listener's connections.
#[derive(Debug)]
pub(crate) struct PeerLog {
    listener: SocketAddr,
    limits: Vec<Mutex<EventLimit>>,
}

// === impl EventKind ===

impl EventKind {
    /// The stable `event` key of the log line.
    const fn event(self) -> &'static str {
        match self {
            Self::Connected => "component_connected",
            Self::Disconnected => "component_disconnected",
            Self::StreamFailed => "component_stream_error",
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
            Self::StreamFailed => "Component disconnected for an error in its stream",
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

    /// Whether an operator may have to do something about it: all but the usual coming and going.
    /// MongooseIM's default `loglevel` shows warnings alone.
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

// === impl Event ===

impl Event<'_> {
    fn domain(&self) -> Option<DisplayValue<Printable<'_>>> {
        self.domain
            .map(|domain| display(Printable(domain.as_str())))
    }

    fn reason(&self) -> Option<DisplayValue<Printable<'_>>> {
        (!self.reason.is_empty()).then(|| display(Printable(self.reason)))
    }
}

/// As in a summary.
impl fmt::Display for Event<'_> {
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
    /// The log of the listener at `listener`.
    pub(crate) fn new(listener: SocketAddr) -> Self {
        Self {
            listener,
            limits: EventKind::VARIANTS
                .iter()
                .map(|kind| Mutex::new(EventLimit::new(kind.burst())))
                .collect(),
        }
    }

    /// Logs `event`, now or in a summary.
    pub(crate) fn note(&self, event: Event<'_>) {
        let mut limit = self.limits[event.kind as usize].lock();
        let admitted = limit.admit(Instant::now(), &event);
        drop(limit);
        let Self { listener, .. } = self;
        let Event { kind, peer, .. } = event;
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

    /// Logs every summary: nothing follows.
    pub(crate) fn finish(&self) {
        self.log_summaries(EventLimit::take);
    }

    fn log_summaries(&self, take: impl Fn(&mut EventLimit) -> Option<limit::Suppressed>) {
        let Self { listener, .. } = self;
        for &kind in EventKind::VARIANTS {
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
        let event = Event {
            kind: EventKind::StreamRefused,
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
