//! The server side of XEP-0114: components connect, authenticate, and exchange stanzas.
//!
//! Owns a component's connection from accept to close, and the traits through which the node
//! registers it ([`Registrar`]) and routes its stanzas ([`Router`]). Calls `port`, `wire`,
//! `outbox`, `ping`, `client` (for the digest), `settings`, `tls`, `guard` and `xmpp`. Start at
//! `Listener::serve` in `connection/mod.rs`; `stream` has the state machine without I/O.

mod check;
mod connection;
mod registrar;
mod resumption;
mod router;
mod stream;
mod uplink_check;

pub(crate) use check::{ANY_NAME, CHECK_FLAG, check_element, unfit_element};
pub use check::{CHECK_INTERVAL, ConnectorReport};
pub(crate) use connection::PingKey;
pub use registrar::{ConnectionId, Permit, RegisterError, RegisterRequest, Registrar, Supervision};
pub use resumption::{Admission, Arrival, ResumeToken, Resumption, Suspension};
pub(crate) use resumption::{LoginObstacle, RS};
pub use router::{RouteSession, Router};
pub(crate) use router::{bounce_unacknowledged, repeat_bounces, return_undelivered};
pub use stream::ComponentStream;
pub(crate) use stream::HANDSHAKE;
pub use uplink_check::{OWN_CLUSTER_TEXT, uplink_check_name};
