//! Streams between servers (RFC 6120, XEP-0220), in both directions.
//!
//! - `incoming`: servers connect, prove domains and write to ours; `outgoing`: ours are proven to others, and what is
//!   for these is written
//! - `dialback`: keys that prove a domain, and what is said about them; `words`: what else servers say; `proof`: how a domain is proven; `inbound`: which ones a
//!   server that has connected has proven
//! - `server_router`: what the program does for both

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
pub use inbound_session::Visit;
pub use incoming::{Incoming, Reaction};
pub use outgoing::{
    Dial, Established, Offers, Outgoing, Pace, Purpose, Step, StreamEnd, ask, dial,
};

/// What servers that connect are answered by. Implemented by the node.
pub trait ServerRouter: Send + Sync + 'static {
    /// Routing state of one connection.
    type Session: RouteSession;

    /// Starts routing for a server, whose connection has `meter`. Nothing that it sends goes to another server
    /// (contract F3).
    fn session(&self, meter: Arc<Meter>) -> Self::Session;

    /// Takes error replies to whoever they are for.
    fn reply(&self, reply: Delivery);

    /// Whether `domain` is ours and may be reached from outside, as far as the cluster knows at this moment.
    fn serves(&self, domain: &Domain) -> impl Future<Output = bool> + Send;

    /// Whether the server of `domain` may connect. Never for what is ours.
    fn admits(&self, domain: &Domain) -> bool;

    /// Whether an admitted `remote` domain may authenticate towards the domain `local`. Default: true.
    fn admits_pair(&self, _local: &Domain, _remote: &Domain) -> bool {
        true
    }

    /// A server has proven its first domain. It is connected for as long as there are others who hold `inbound`.
    fn welcome(&self, inbound: &Arc<Visit>);

    /// Asks the server that DNS names for `claim.from` if the key is its own, since a server at `peer` says so.
    fn verify(&self, claim: &Claim, peer: IpAddr) -> impl Future<Output = Verdict> + Send;

    /// Whether this cluster has made the key of `claim`.
    fn has_made(&self, claim: &Claim) -> bool;
}
