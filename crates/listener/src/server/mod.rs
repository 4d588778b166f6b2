//! Server-to-server streams (RFC 6120, XEP-0220), in both directions.
//!
//! Owns their negotiation and the authentication of domains, by certificate or dialback. Calls
//! `wire`, `outbox`, `port`, `tls`, `guard`, `meter`, `settings` and `xmpp`, and reaches the node
//! through [`ServerRouter`]. Start at `Listener::serve_servers` in `incoming/mod.rs` for streams
//! that remote servers open, and at [`Dial`] in `outgoing/mod.rs` for those that this node opens.

mod dialback;
mod inbound_session;
mod incoming;
mod outgoing;
mod protocol;

use std::future::Future;
use std::net::IpAddr;
use std::sync::Arc;

use crate::meter::Meter;
use crate::outbox::Delivery;
use crate::wire::RouteSession;
use crate::xmpp::Domain;

pub use dialback::{Claim, DialbackSecret, Proof, Verdict};
pub use inbound_session::InboundSession;
pub use incoming::{IncomingAction, IncomingNegotiation};
pub use outgoing::{
    Dial, Established, OutgoingAction, OutgoingNegotiation, ServerFeatures, StreamEnd,
    StreamPurpose, StreamTimings, verify_dialback_on,
};

/// The routing and policy behind a server-to-server listener. Implemented by the node.
pub trait ServerRouter: Send + Sync + 'static {
    /// Routing state of one connection.
    type Session: RouteSession;

    /// Starts routing for an incoming connection with this `meter`. Its stanzas are never relayed
    /// to another server (contract F3).
    fn session(&self, meter: Arc<Meter>) -> Self::Session;

    /// Routes error replies by their addresses.
    fn reply(&self, reply: Delivery);

    /// Whether `domain` is local and open to federation, according to the cluster's current state.
    fn serves(&self, domain: &Domain) -> impl Future<Output = bool> + Send;

    /// Whether the server of `domain` may connect. Always false for a local domain.
    fn admits(&self, domain: &Domain) -> bool;

    /// Whether an admitted `remote` domain may authenticate towards the domain `local`. Default:
    /// true.
    fn admits_pair(&self, _local: &Domain, _remote: &Domain) -> bool {
        true
    }

    /// Called when a server has authenticated its first domain. It is connected while other
    /// references to `inbound` exist.
    fn welcome(&self, inbound: &Arc<InboundSession>);

    /// Asks the authoritative server of `claim.from` to verify the key, which a server at `peer`
    /// has presented.
    fn verify(&self, claim: &Claim, peer: IpAddr) -> impl Future<Output = Verdict> + Send;

    /// Whether this cluster generated the key of `claim`.
    fn has_made(&self, claim: &Claim) -> bool;
}
