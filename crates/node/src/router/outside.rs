//! What goes to servers of elsewhere, and what comes from them (contract F).

use std::net::IpAddr;
use std::sync::Arc;

use switchyard_listener::{
    Claim, Delivery, Domain, Meter, PushError, Sender, ServerRouter, StanzaCondition, Verdict,
    Visit, for_servers, jid,
};
use tokio::time::Instant;

use super::hand_over::{Reason, Refused, Room, queued};
use super::places::{Directory, Place};
use super::session::Session;
use super::shared::Shared;
use super::switch::Switch;
use super::undeliverable::Undeliverable;
use crate::federation::{Answering, FailureKind};
use crate::stanzas::first_stanza_in;

impl Shared {
    /// Whether stanzas for `domain`, which nobody in the cluster has, may go to a server of elsewhere, depending on their
    /// sender perhaps.
    pub(super) fn leads_out(&self, domain: &Domain) -> bool {
        // The server of an uplink may well have users below one of our hosts.
        match self.uplinks.is_empty() {
            true => self.is_federated() && !self.is_ours(domain),
            false => !self.is_here(domain),
        }
    }

    /// Whether there are streams to other servers at all.
    fn is_federated(&self) -> bool {
        self.chain.leads_out() && self.federation.is_on()
    }

    /// Whether `domain` is one of this cluster: servers of elsewhere neither have it nor speak for it (contract F7).
    fn is_ours(&self, domain: &Domain) -> bool {
        self.is_below_host(domain) || self.is_here(domain)
    }

    fn is_below_host(&self, domain: &Domain) -> bool {
        let is_below = |host: &Domain| {
            let prefix = domain.as_str().strip_suffix(host.as_str());
            prefix.is_some_and(|prefix| prefix.ends_with('.'))
        };
        !self.route_subdomains && self.hosts.iter().any(is_below)
    }

    /// Whether the router itself answers for `domain`, or a component has it or had it lately.
    pub(super) fn is_here(&self, domain: &Domain) -> bool {
        self.serves(domain.as_str())
            || self.resolve(domain, &[]).is_some()
            || self.absence(domain, Instant::now()).is_some()
    }

    /// Whether a server of elsewhere may write to `domain`, as far as this node knows.
    fn is_reachable(&self, domain: &Domain) -> bool {
        match self.resolve(domain, &[]) {
            Some(Place::Local(outbox)) => outbox.is_federated(),
            Some(Place::Instances { routes, .. }) => routes.iter().any(|route| !route.internal),
            Some(_) => true,
            None => self.absence(domain, Instant::now()).is_some(),
        }
    }

    /// Puts `delivery`, whose stanzas are all from `own`, where they are taken to `remote`: on an uplink of `own` (contract
    /// U2), else on the stream from there.
    pub(super) fn try_remote(
        self: &Arc<Self>,
        remote: &Domain,
        mut delivery: Delivery,
        own: &[u8],
    ) -> Result<(), Refused> {
        let sender = delivery.origin.as_ref().map(|origin| &origin.sender);
        let is_allowed = |sender: &Arc<Sender>| !sender.is_outside && sender.outbox.is_federated();
        let own = jid::prepared_domain(own).ok();
        if let Some(ways) = own.as_ref().and_then(|own| self.uplinks.of(own)) {
            return self.try_ways_up(&ways, remote, delivery);
        }
        if !self.is_federated() || self.is_below_host(remote) {
            self.answer(delivery, Undeliverable::UnknownDomain);
            return Ok(());
        }
        // Replies too: nobody outside hears from a component that is not to be reached from there.
        let own = own.filter(|own| self.is_reachable(own));
        let (Some(own), true) = (own, sender.is_none_or(is_allowed)) else {
            self.answer(delivery, Undeliverable::RemoteDenied);
            return Ok(());
        };
        if !self.federation.admits_pair(&own, remote) {
            self.answer(delivery, Undeliverable::RemoteDenied);
            return Ok(());
        }
        let outbox = match self.federation.outbox(&own, remote, self) {
            Ok(outbox) => outbox,
            Err(why) => {
                self.answer(delivery, why.into());
                return Ok(());
            }
        };
        let (count, as_sent) = (u64::from(delivery.count), delivery.bytes.clone());
        if let Some(bytes) = for_servers(&as_sent) {
            delivery.bytes = bytes;
        }
        let attempt = self.tracer.attempt(&delivery);
        let (delivery, reason) = match outbox.push(delivery) {
            Ok(()) => {
                attempt.note(|| queued(&outbox));
                self.metrics.to_remote.add(count);
                return Ok(());
            }
            Err(PushError::Full(delivery)) => {
                let room = Room::Outbox(outbox, delivery.bytes.len());
                (delivery, Reason::Full(Box::new(room)))
            }
            // It is ending, and a new one follows.
            Err(PushError::Closed(delivery)) => (delivery, Reason::Gone),
        };
        // A component may have the domain by the time it is tried again.
        let delivery = Delivery {
            bytes: as_sent,
            ..delivery
        };
        Err(Refused { delivery, reason })
    }
}

/// The address in `from` of the first stanza of `delivery`.
pub(super) fn sender_of(delivery: &[u8]) -> &[u8] {
    let from = first_stanza_in(delivery).and_then(|first| first.from);
    from.map_or(&[][..], |from| from.of(delivery))
}

impl Switch {
    /// The domain of ours that may write to others as `wanted` says; any, if it says none.
    ///
    /// # Errors
    ///
    /// Why there is none, in words.
    pub(crate) fn writer(&self, wanted: Option<Domain>) -> Result<Domain, String> {
        let shared = &self.shared;
        if let Some(wanted) = wanted {
            return match shared.is_reachable(&wanted) {
                true => Ok(wanted),
                false => Err(format!(
                    "{wanted} is not here: neither is it in general.hosts, nor is a component of that name connected whose \
                     listener lets it talk with others"
                )),
            };
        }
        let registered = shared.registry.routes().list().into_iter();
        let mut federated = registered.filter(|route| !route.internal && !route.name.is_subdomain);
        let host = shared.hosts.first().cloned();
        let any = host.or_else(|| Domain::prepare(federated.next()?.name.domain.as_ref()).ok());
        any.ok_or_else(|| {
            "there is no domain here that could write: connect a component first".to_owned()
        })
    }
}

impl Answering for Shared {
    async fn answer(self: Arc<Self>, deliveries: Vec<Delivery>, why: FailureKind) {
        for delivery in deliveries {
            self.answer_slowly(delivery, why.into()).await;
        }
    }
}

impl ServerRouter for Switch {
    type Session = Session;

    fn session(&self, meter: Arc<Meter>) -> Session {
        Session::new(Arc::clone(&self.shared), Sender::server(meter, true))
    }

    fn reply(&self, reply: Delivery) {
        self.shared.send_answer(reply);
    }

    async fn serves(&self, domain: &Domain) -> bool {
        if self.shared.is_reachable(domain) {
            return true;
        }
        // Without quorum nobody can tell: its stanzas will be answered so.
        self.shared.confirm().await.is_err() || self.shared.is_reachable(domain)
    }

    fn admits(&self, domain: &Domain) -> bool {
        self.shared.federation.admits(domain) && !self.shared.is_ours(domain)
    }

    fn admits_pair(&self, local: &Domain, remote: &Domain) -> bool {
        self.shared.federation.admits_pair(local, remote)
    }

    fn welcome(&self, visit: &Arc<Visit>) {
        self.shared.federation.welcome(visit);
    }

    async fn verify(&self, claim: &Claim, peer: IpAddr) -> Verdict {
        match self.shared.federation.verify(claim, peer).await {
            Ok(verdict) => verdict,
            Err(failure) => {
                let (from, to) = (&claim.from, &claim.to);
                tracing::debug!(%from, %to, %failure, "Dialback key not verified");
                Verdict::Error(StanzaCondition::RemoteServerTimeout)
            }
        }
    }

    fn has_made(&self, claim: &Claim) -> bool {
        self.shared.federation.has_made(claim)
    }
}
