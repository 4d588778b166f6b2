//! A listening port, independent of the protocol that its connections use.
//!
//! Owns the socket and accept loop, the `max_connections` slots, the PROXY protocol, and a
//! listener's metrics and connection log. Calls `guard`, `settings`, `outbox` and `xmpp`. Start at
//! [`Listener`] in `listener.rs`.

mod acceptor;
mod listener;
mod metrics;
mod peer_log;
pub(crate) mod proxy_protocol;
pub(crate) mod proxy_source;
mod slots;
pub(crate) mod sockets;

pub use acceptor::accept_on;
pub(crate) use acceptor::{AcceptedSocket, ListenerState, StopSignal};
pub use listener::{BindError, Listener, ListenerHandle};
pub(crate) use metrics::Gauge;
pub use metrics::ListenerMetrics;
pub(crate) use peer_log::{PeerEvent, PeerEventKind};
pub(crate) use proxy_protocol::ProxyFault;
pub(crate) use proxy_source::ProxyReadError;
pub(crate) use slots::{ConnectionSlot, NegotiationSlot};
