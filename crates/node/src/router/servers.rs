//! Routing for inbound s2s streams (contract F).

use std::net::IpAddr;
use std::sync::Arc;

use switchyard_listener::{
    Claim, Delivery, Domain, Meter, Sender, ServerRouter, StanzaCondition, Verdict, Visit,
};

use super::session::Session;
use super::switch::Switch;

impl Switch {
    /// The domain of ours that may write to others as `wanted` says; any, if it says none.
    ///
    /// # Errors
    ///
    /// Why there is none, in words.
    pub(crate) fn writer(&self, wanted: Option<Domain>) -> Result<Domain, String> {
        if let Some(wanted) = wanted {
            return match self.domains().is_federated(&wanted) {
                true => Ok(wanted),
                false => Err(format!(
                    "{wanted} is not a local domain: it is neither in general.hosts nor a \
                     connected component whose listener allows federation"
                )),
            };
        }
        let registered = self.registry().routes().list().into_iter();
        let mut federated = registered.filter(|route| !route.internal && !route.name.is_subdomain);
        let host = self.hosts().first().cloned();
        let any = host.or_else(|| Domain::prepare(federated.next()?.name.domain.as_ref()).ok());
        any.ok_or_else(|| {
            "there is no local domain to send from: connect a component first".to_owned()
        })
    }
}

impl ServerRouter for Switch {
    type Session = Session;

    fn session(&self, meter: Arc<Meter>) -> Session {
        self.open_session(Sender::server(meter, true))
    }

    fn reply(&self, reply: Delivery) {
        self.dispatcher.reply(None, reply);
    }

    async fn serves(&self, domain: &Domain) -> bool {
        if self.domains().is_federated(domain) {
            return true;
        }
        // Without quorum nobody can tell: its stanzas will be answered so.
        !self.dispatcher.confirm().await || self.domains().is_federated(domain)
    }

    fn admits(&self, domain: &Domain) -> bool {
        self.topology.federation.admits(domain)
            && !self.domains().is_below_host(domain)
            && !self.domains().contains(domain)
    }

    fn admits_pair(&self, local: &Domain, remote: &Domain) -> bool {
        self.topology.federation.admits_pair(local, remote)
    }

    fn welcome(&self, visit: &Arc<Visit>) {
        for (remote, _) in visit.proven() {
            self.dispatcher.resolver.note_remote(&remote);
        }
        self.topology.federation.welcome(visit);
    }

    async fn verify(&self, claim: &Claim, peer: IpAddr) -> Verdict {
        match self.topology.federation.verify(claim, peer).await {
            Ok(verdict) => verdict,
            Err(failure) => {
                let (from, to) = (&claim.from, &claim.to);
                tracing::debug!(%from, %to, %failure, "Dialback key not verified");
                Verdict::Error(StanzaCondition::RemoteServerTimeout)
            }
        }
    }

    fn has_made(&self, claim: &Claim) -> bool {
        self.topology.federation.has_made(claim)
    }
}
