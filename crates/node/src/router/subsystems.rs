//! Implements the traits through which `instances`, `rooms` and `uplink` call the router.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use switchyard_listener::{ConnectionId, Delivery, Domain, Meter, Outbox, Sender, Timestamp};
use switchyard_registry::Name;
use switchyard_registry::internal::{Epoch, UplinkRecord, UplinkTopic};

use super::batch::Envelope;
use super::dispatcher::Dispatcher;
use super::egress::{Blocked, Sent};
use super::pending::{QueueKey, QueueKind};
use super::route::{ComponentTarget, Route, RouteSink, RouteTarget, Wait};
use super::session::RouterSession;
use super::switch::Switch;
use crate::events::EventKind;
use crate::instances::{ClusterView, InstanceRouter, InstanceStreamId, LocalInstance, StreamKey};
use crate::peer::DeliveryOutcome;
use crate::rooms::{DomainView, OpenUplink, PushOutcome, Recorded, RoomInstance, RoomRouter};
use crate::stanzas::FramedDelivery;
use crate::undeliverable::{Rejections, Undeliverable};
use crate::uplink::{Uplink, UplinkRouter};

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

    fn bounce_unreachable(&self, origin: &Arc<Outbox>, domain: &Domain) {
        let dispatcher = &self.dispatcher;
        let links = dispatcher.cluster.topology.busy_links();
        for delivery in links.iter().flat_map(|link| link.abandon(origin)) {
            Dispatcher::bounce(dispatcher, &delivery, Undeliverable::PeerGone);
        }
        for slow in dispatcher.pending.state(domain).slow {
            let is_away =
                |it: &ComponentTarget| it.connection == slow.connection && it.held.is_some();
            if !dispatcher
                .resolver
                .instances(domain)
                .components()
                .any(is_away)
            {
                continue;
            }
            let key = QueueKey {
                domain: domain.clone(),
                kind: QueueKind::Instance(slow),
            };
            for batch in dispatcher.pending.recall_from(&key, origin) {
                Dispatcher::bounce(dispatcher, &batch.delivery, Undeliverable::Away);
            }
        }
    }

    fn bounce_waiting(&self, origin: &Arc<Outbox>, domain: &Domain) {
        self.bounce_unreachable(origin, domain);
        let pending = &self.dispatcher.pending;
        if !pending.is_blocked(domain) {
            for batch in pending.recall_from(&domain.clone().into(), origin) {
                Dispatcher::bounce(&self.dispatcher, &batch.delivery, Undeliverable::Away);
            }
        }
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

    fn has_any_queue(&self, domain: &Domain) -> bool {
        let queues = self.dispatcher.pending.state(domain);
        let topology = &self.dispatcher.cluster.topology;
        let is_on_a_broken_link = topology.busy_links().iter().any(|link| {
            !link.is_open() && !link.is_down() && link.has_in_flight(&topology.names_of(domain))
        });
        queues.has_backlog || !queues.slow.is_empty() || is_on_a_broken_link
    }

    fn is_blocked(&self, domain: &Domain) -> bool {
        self.dispatcher.pending.is_blocked(domain)
    }

    fn is_on_a_link(&self, domain: &Domain) -> bool {
        let names = self.dispatcher.cluster.topology.names_of(domain);
        self.domains().is_in_flight(&names)
    }

    fn recall_unsent(&self, domain: &Domain) {
        self.dispatcher.resolver.recall_unsent(domain);
    }

    fn count_refused(&self, bounced: Option<Undeliverable>) {
        match bounced {
            Some(why) => self.metrics().bounced(why, 1),
            None => self.metrics().dropped.add(1),
        }
    }
}

impl RoomRouter for Arc<Dispatcher> {
    fn view(&self, domain: &Domain) -> DomainView {
        let topology = &self.cluster.topology;
        let revision = topology.revision();
        let targets = self.resolver.instances_for_any_node(domain);
        let members: Vec<_> = targets
            .components()
            .map(|it| member(&self.cluster, it))
            .collect();
        let rows = topology.lookup(domain.as_str()).unwrap_or_default();
        let listed = rows.iter().filter(|it| it.node == topology.own_node());
        let mut listed: Vec<_> = listed.map(|it| it.id).collect();
        let connected = members.iter().filter(|it| it.is_local);
        let mut connected: Vec<_> = connected.map(|it| it.connection.1).collect();
        listed.sort_unstable();
        connected.sort_unstable();
        // The components of the last node lose their connections, but not their rooms.
        let is_closing = self.is_closing.load(Ordering::Relaxed);
        let (policy, selector, own) = (targets.selector.policy, targets.selector, domain.clone());
        let serving =
            move |user: &str, room: &str| selector.for_pair(&own, user.as_bytes(), room.as_bytes());
        let open_row = |uplink: &Arc<Uplink>| {
            let rows = topology.lookup(uplink.name.domain.as_str())?;
            rows.iter()
                .find(|row| UplinkRecord::is_open(row))
                // After an election, a dead holder's row stays for another lease.
                .filter(|row| topology.link(row).is_none_or(|link| !link.is_down()))
                .map(|row| OpenUplink {
                    connection: (row.node, row.id),
                    epoch: UplinkRecord::epoch_of(row).map_or(0, Epoch::get),
                })
        };
        let is_silent = |uplink: &Arc<Uplink>| {
            let rows = topology.lookup(uplink.row_name(UplinkTopic::Silent).domain.as_str());
            let open = open_row(uplink).zip(rows);
            open.is_some_and(|(open, rows)| rows.iter().any(|row| row.node == open.connection.0))
        };
        let uplinks = self.resolver.uplinks.group_of(domain);
        let is_server_silent = uplinks
            .as_ref()
            .is_some_and(|group| group.all.iter().all(is_silent));
        DomainView {
            members,
            policy,
            serving: Some(Box::new(serving)),
            revision,
            is_healthy: !topology.is_impaired(domain),
            is_settled: topology.has_lease() && listed == connected && !is_closing,
            uplinks: uplinks
                .map_or_else(Vec::new, |group| group.all.iter().map(open_row).collect()),
            is_server_silent,
            node_rank: topology.node_rank(),
        }
    }

    fn announce(
        &self,
        domain: &Domain,
        stream: InstanceStreamId,
        batches: &mut dyn Iterator<Item = Delivery>,
    ) {
        let targets = self.resolver.instances(domain);
        let mut components = targets.components();
        if let Some(component) = components.find(|it| it.stream.id(it.node) == stream) {
            for batch in batches {
                self.egress.announce_now(&targets, component, batch);
            }
        }
    }

    fn release(
        &self,
        domain: &Domain,
        stream: InstanceStreamId,
        delivery: Delivery,
        rejected: &mut Rejections,
    ) {
        let targets = self.resolver.instances(domain);
        let is_meant = |it: &ComponentTarget| it.local.is_some() && it.stream.id(it.node) == stream;
        let mut all = targets.all.iter();
        let target = all.find(|it| it.component().is_some_and(is_meant));
        // The copy of a fenced stanza has bounced, so it is dropped.
        let Some(target) = target.filter(|_| !delivery.is_fenced()) else {
            return rejected.push((delivery, Undeliverable::Away));
        };
        let envelope = Envelope {
            needs_inspection: true,
            is_released: true,
            ..Envelope::new(domain.clone(), 0)
        };
        let delivery = Recorded::released(delivery);
        let sent = (self.egress).try_send((&targets, target), &envelope, delivery, self, rejected);
        rejected.extend(
            sent.err()
                .map(|(delivery, _)| (delivery, Undeliverable::Away)),
        );
    }

    fn send(&self, delivery: Delivery) {
        self.reply(None, delivery);
    }

    fn is_clear(&self, from: &Domain, to: &Domain) -> bool {
        let envelope = Envelope {
            from: (!self.resolver.domains.contains(to)).then(|| from.clone()),
            ..Envelope::new(to.clone(), self.resolver.ticket())
        };
        let is_clear = |target: &RouteTarget| match target {
            RouteTarget::Component(ComponentTarget {
                is_active: false, ..
            })
            | RouteTarget::Server(_) => true,
            RouteTarget::Component(ComponentTarget { sink, .. })
            | RouteTarget::Uplink { sink, .. } => match sink {
                Some(RouteSink::Outbox(outbox)) => outbox.is_clear(),
                Some(RouteSink::Link(link, _)) => !link.has_replies_until(Timestamp::now()),
                None => false,
            },
        };
        match self.route(&envelope, None) {
            Route::Send(targets) => targets.all.iter().all(is_clear),
            Route::Queue(Wait::Backlog | Wait::Absent(_))
            | Route::Bounce(Undeliverable::UplinkDown) => false,
            _ => true,
        }
    }

    fn report_dropped_join(&self, domain: &Domain, cause: &str) {
        self.meters
            .events()
            .record_domain(EventKind::JoinDropped, domain.as_str(), cause);
    }

    fn bounce(&self, delivery: &Delivery, why: Undeliverable) {
        Dispatcher::bounce(self, delivery, why);
    }

    fn discard(&self, delivery: &Delivery, why: &str) {
        self.egress.discard(delivery, why);
    }

    fn adopt(&self, delivery: &mut Delivery) {
        Dispatcher::adopt(self, delivery);
    }

    fn take_bounces(&self, bounces: Vec<Bytes>) -> bool {
        Dispatcher::take_bounces(self, bounces)
    }
}

/// A sender on this node waits while the outbox is congested.
impl PushOutcome for Sent {
    fn divert(
        delivery: FramedDelivery,
        outbox: &Arc<Outbox>,
        keep: impl FnOnce(FramedDelivery),
    ) -> Self {
        if outbox.is_congested() {
            let sink = RouteSink::Outbox(Arc::clone(outbox));
            return Err((delivery.into_delivery(), Blocked::Full(Box::new(sink))));
        }
        keep(delivery);
        Ok(())
    }

    fn is_taken(&self) -> bool {
        self.is_ok()
    }
}

/// Another node would bounce what is refused, so it is only asked to pause.
impl PushOutcome for DeliveryOutcome {
    fn divert(
        delivery: FramedDelivery,
        outbox: &Arc<Outbox>,
        keep: impl FnOnce(FramedDelivery),
    ) -> Self {
        keep(delivery);
        match outbox.is_congested() {
            true => Self::Congested,
            false => Self::Accepted,
        }
    }

    fn is_taken(&self) -> bool {
        matches!(self, Self::Accepted | Self::Congested)
    }
}

fn member(cluster: &ClusterView, target: &ComponentTarget) -> RoomInstance {
    let local = target.local.as_ref();
    RoomInstance {
        stream: target.stream.id(target.node),
        connection: (target.node, target.connection.1),
        is_connected: match &target.sink {
            Some(RouteSink::Outbox(outbox)) => outbox.close_reason().is_none(),
            Some(RouteSink::Link(link, _)) => !link.is_down(),
            None => false,
        },
        is_active: target.is_active,
        is_local: local.is_some(),
        is_starting: local
            .is_some_and(|it| it.outbox.meter().is_logging_in() || cluster.awaits_command(it)),
        rejoin: local.filter(|it| it.rejoins()).map(|it| it.hold),
    }
}
