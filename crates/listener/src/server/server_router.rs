use std::future::Future;
use std::net::IpAddr;
use std::sync::Arc;

use super::dialback::{Claim, Verdict};
use super::visit::Visit;
use crate::component::RouteSession;
use crate::meter::Meter;
use crate::outbox::Delivery;
use crate::xmpp::Domain;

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

    /// A server has proven its first domain. It is connected for as long as there are others who hold `visit`.
    fn welcome(&self, visit: &Arc<Visit>);

    /// Asks the server that DNS names for `claim.from` if the key is its own, since a server at `peer` says so.
    fn verify(&self, claim: &Claim, peer: IpAddr) -> impl Future<Output = Verdict> + Send;

    /// Whether this cluster has made the key of `claim`.
    fn has_made(&self, claim: &Claim) -> bool;
}
