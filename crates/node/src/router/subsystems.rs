//! Implements the traits through which `instances` and `uplink` call the router.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use switchyard_listener::{ConnectionId, Delivery, Domain, Meter, Outbox, Sender, Stanza};
use switchyard_registry::Name;

use super::batch::Envelope;
use super::dispatcher::Dispatcher;
use super::egress::Blocked;
use super::route::{ComponentTarget, RouteSink};
use super::session::RouterSession;
use super::switch::Switch;
use crate::instances::{InstanceRouter, LocalInstance, StreamKey};
use crate::rooms::Element;
use crate::undeliverable::Undeliverable;
use crate::uplink::UplinkRouter;

impl InstanceRouter for Switch {
    fn reservation(&self, domain: &str) -> Option<&'static str> {
        let domains = self.domains();
        if domains.is_host(domain) {
            let is_reserved = !domains.chain.components_override_hosts();
            return is_reserved.then_some("is served by the router itself");
        }
        self.registry().claims().is_server_domain(domain).then_some(
            "belongs to the XMPP server of an uplink: use another name, declare it as a \
             [[component]], or see \"switchyard components release\" if it has moved here",
        )
    }

    fn connected(&self, name: &Name, outbox: &Outbox) {
        let has_s2s = self.domains().chain.has_s2s() && self.topology.federation.is_enabled();
        if !has_s2s || !outbox.is_federated() {
            self.uplinks.warn_if_missing(name);
        }
    }

    fn takes_traffic(&self, name: &Name, connection: ConnectionId) -> bool {
        let mut domains = self.dispatcher.cluster.domains_of(name);
        domains.any(|domain| self.dispatcher.resolver.takes_traffic(&domain, connection))
    }

    fn lacks_uplink<'a>(&'a self, name: &'a Name, is_resuming: bool) -> BoxFuture<'a, bool> {
        self.uplinks.lacks_uplink(name, is_resuming).boxed()
    }

    fn await_uplink<'a>(&'a self, name: &'a Name, is_resuming: bool) -> BoxFuture<'a, ()> {
        self.uplinks.await_uplink(name, is_resuming).boxed()
    }

    fn await_room_joins(&self) -> BoxFuture<'_, ()> {
        self.dispatcher.rejoin.await_record().boxed()
    }

    fn report_open_requests(&self, instance: &LocalInstance) {
        self.dispatcher.report_open_requests(instance);
    }

    fn bounce(&self, delivery: &Delivery, why: Undeliverable) {
        Dispatcher::bounce(&self.dispatcher, delivery, why);
    }
}

impl UplinkRouter for Switch {
    fn server_session(&self, meter: Arc<Meter>) -> RouterSession {
        self.open_session(Sender::server(meter, false)).tracked()
    }

    fn has_outstanding(&self, session: &RouterSession) -> bool {
        session.has_outstanding()
    }

    fn take_bounces(&self, session: &mut RouterSession, domain: &Domain) -> Vec<Delivery> {
        let bounces = session.take_bounces();
        let is_from_domain = |envelope: &Envelope| envelope.from.as_ref() == Some(domain);
        let earlier = self
            .dispatcher
            .pending
            .recall_replies(is_from_domain)
            .into_iter();
        earlier.map(|batch| batch.delivery).chain(bounces).collect()
    }

    fn origin_of(&self, session: &RouterSession) -> Arc<Outbox> {
        session.origin()
    }

    fn bounce_waiting(&self, origin: &Arc<Outbox>, domain: &Domain) -> bool {
        let dispatcher = &self.dispatcher;
        let topology = &dispatcher.cluster.topology;
        let may_return = self.domains().is_in_flight(&topology.names_of(domain));
        for delivery in topology
            .busy_links()
            .iter()
            .flat_map(|link| link.abandon(origin))
        {
            Dispatcher::bounce(dispatcher, &delivery, Undeliverable::PeerGone);
        }
        for batch in dispatcher.pending.recall(origin) {
            Dispatcher::bounce(dispatcher, &batch.delivery, Undeliverable::Away);
        }
        may_return
    }

    fn bounce_late_join(&self, bytes: &[u8], stanza: &Stanza) -> bool {
        self.dispatcher.bounce_late_join(Element(bytes, stanza))
    }

    fn is_local(&self, domain: &Domain) -> bool {
        self.domains().contains(domain)
    }

    fn is_abandoned(&self, domain: &Domain) -> bool {
        Self::is_abandoned(self, domain)
    }

    fn mark_remote(&self, domain: &Domain) {
        self.dispatcher.resolver.note_remote(domain);
    }

    fn reply(&self, reply: Delivery) {
        self.dispatcher.reply(None, reply);
    }

    fn announcement(&self, stanzas: Bytes, count: u32) -> Delivery {
        self.dispatcher.egress.announcement(stanzas, count)
    }

    fn announce(&self, domain: &Domain) -> Option<Vec<BoxFuture<'static, ()>>> {
        let (targets, mut full) = (self.dispatcher.resolver.instances(domain), Vec::new());
        for component in targets.components() {
            if let Err(Blocked::Full(sink)) = self.dispatcher.egress.announce(&targets, component) {
                full.push(async move { _ = sink.wait_for_room(0).await }.boxed());
            }
        }
        (!targets.all.is_empty()).then_some(full)
    }

    fn streams(&self, domain: &Domain) -> Vec<(StreamKey, Option<Arc<Outbox>>)> {
        let stream = |it: &ComponentTarget| match &it.sink {
            Some(RouteSink::Outbox(outbox)) => (it.stream, Some(Arc::clone(outbox))),
            _ => (it.stream, None),
        };
        let targets = self.dispatcher.resolver.instances(domain);
        targets.components().map(stream).collect()
    }

    fn has_backlog(&self, domain: &Domain) -> bool {
        self.dispatcher.pending.has_backlog(domain)
    }

    fn count_refused(&self, bounced: Option<Undeliverable>) {
        match bounced {
            Some(why) => self.metrics().bounced(why, 1),
            None => self.metrics().dropped.add(1),
        }
    }
}
