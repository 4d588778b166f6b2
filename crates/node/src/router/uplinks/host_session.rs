use std::sync::Arc;

use bytes::BytesMut;
use switchyard_listener::{
    Delivery, Domain, HostRouter, Meter, RouteSession, Sender, Stanza, StanzaBatch,
    StanzaCondition, error_reply, jid,
};

use super::grants::Grants;
use crate::router::places::Uplink;
use crate::router::session::Session;
use crate::router::shared::Shared;
use crate::router::switch::Switch;
use crate::trace::{Event, Step};

/// Routes what a server sends whose component we are.
pub(crate) struct HostSession {
    shared: Arc<Shared>,
    /// What it sends is for this domain.
    domain: Domain,
    grants: Arc<Grants>,
    session: Session,
    meter: Arc<Meter>,
}

impl Switch {
    /// Starts routing for the server of `uplink`. What it grants is left in `grants`.
    pub(crate) fn host_session(
        &self,
        uplink: &Uplink,
        grants: &Arc<Grants>,
        meter: &Arc<Meter>,
    ) -> HostSession {
        HostSession {
            shared: Arc::clone(&self.shared),
            domain: uplink.domain.clone(),
            grants: Arc::clone(grants),
            session: Session::new(
                Arc::clone(&self.shared),
                Sender::server(Arc::clone(meter), false),
            ),
            meter: Arc::clone(meter),
        }
    }
}

impl HostSession {
    /// Whether `stanza` goes no further. `known`: a sender's domain, as written, that is not one of this cluster.
    fn stops<'a>(&self, bytes: &'a [u8], stanza: &Stanza, known: &mut &'a [u8]) -> bool {
        let to = stanza.to.map_or(&[][..], |to| to.of(bytes));
        let from = stanza.from.map_or(&[][..], |from| from.of(bytes));
        let own = self.domain.as_str().as_bytes();
        let is_for_us = jid::domain_bytes(to) == own
            || jid::prepared_domain(to).is_ok_and(|to| to == self.domain);
        let domain = jid::domain_bytes(from);
        let is_theirs = domain == *known
            || jid::prepared_domain(from).is_ok_and(|from| !self.shared.is_here(&from));
        if !is_for_us || !is_theirs {
            self.note_astray(bytes, stanza);
            if is_for_us {
                self.refuse(bytes, stanza, from);
            }
            return true;
        }
        *known = domain;
        let is_grant = self.grants.learn(bytes, stanza);
        if is_grant {
            self.trace(
                bytes,
                stanza,
                Step::Handled,
                "a grant, which every instance is given",
            );
        }
        is_grant
    }

    fn trace(&self, bytes: &[u8], stanza: &Stanza, step: Step, detail: &str) {
        self.shared
            .tracer
            .note_framed(bytes, std::slice::from_ref(stanza), || {
                Event::new(step, detail)
            });
    }

    /// Tells `from`, who is at the server although his domain is one of ours. Every other answer would go to whom we know
    /// by that name.
    fn refuse(&self, bytes: &[u8], stanza: &Stanza, from: &[u8]) {
        let text = "the domain of the sender is that of the component router itself, or of another component";
        let mut reply = BytesMut::new();
        if !error_reply(
            bytes,
            stanza,
            StanzaCondition::NotAllowed,
            Some(text),
            &mut reply,
        ) {
            return;
        }
        let reply = Delivery::reply(reply.freeze(), 1);
        if let Ok(domain) = jid::prepared_domain(from)
            && let Some(ways) = self.shared.uplinks.of(&self.domain)
        {
            // If there is no room, or the connection has ended, nobody waits for it.
            let _sent = self.shared.try_ways_up(&ways, &domain, reply);
        }
    }

    fn note_astray(&self, bytes: &[u8], stanza: &Stanza) {
        self.shared.metrics.dropped.add(1);
        self.meter.count_refused("invalid", 1);
        self.trace(
            bytes,
            stanza,
            Step::Dropped,
            "the server speaks for one of this cluster, or to somebody else",
        );
        if let Some(suppressed) = self.shared.uplinks.log.admit() {
            let shown = |address: Option<switchyard_listener::Span>| {
                let address = address.map_or(&[][..], |address| address.of(bytes));
                String::from_utf8_lossy(address).into_owned()
            };
            tracing::warn!(
                domain = %self.domain, from = shown(stanza.from), to = shown(stanza.to), suppressed,
                "The server of an uplink speaks for one of this cluster, or to somebody else"
            );
        }
    }
}

impl RouteSession for HostSession {
    async fn route(&mut self, batch: StanzaBatch<'_>) {
        let StanzaBatch { bytes, stanzas } = batch;
        let (mut start, mut known) = (0, &[][..]);
        for (index, stanza) in stanzas.iter().enumerate() {
            if !self.stops(bytes, stanza, &mut known) {
                continue;
            }
            let stanzas = stanzas.get(start..index).unwrap_or_default();
            self.session.route(StanzaBatch { bytes, stanzas }).await;
            start = index + 1;
        }
        let stanzas = stanzas.get(start..).unwrap_or_default();
        self.session.route(StanzaBatch { bytes, stanzas }).await;
    }

    fn until_answered(&self) -> Option<impl Future<Output = ()> + Send> {
        self.session.until_answered()
    }
}

impl HostRouter for HostSession {
    fn reply(&self, reply: Delivery) {
        self.shared.send_answer(reply);
    }
}
