//! Where the router meets `rooms`: it passes the deliveries for instances with `rejoin` through the
//! record, and implements [`RoomRouter`].

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use switchyard_listener::{Delivery, Domain, Outbox, Timestamp, jid};
use switchyard_registry::{Epoch, NodeId, UplinkRecord, UplinkTopic};

use super::batch::Envelope;
use super::dispatcher::Dispatcher;
use super::egress::{Blocked, Sent};
use super::route::{ComponentTarget, Route, RouteSink, RouteTarget, Wait};
use crate::events::EventKind;
use crate::instances::{ClusterView, LocalInstance};
use crate::peer::DeliveryOutcome;
use crate::rooms::{DomainView, Element, Keep, OpenUplink, Recipient, RoomInstance, RoomRouter};
use crate::stanzas::FramedDelivery;
use crate::undeliverable::{Rejections, Undeliverable};
use crate::uplink::Uplink;

/// The result of queueing a delivery for an instance.
pub(super) trait PushOutcome {
    /// Gives `delivery` to `keep` instead of `outbox`, unless its sender can wait for room there.
    fn divert(
        delivery: FramedDelivery,
        outbox: &Arc<Outbox>,
        keep: impl FnOnce(FramedDelivery),
    ) -> Self;

    /// Whether the stanzas were accepted.
    fn is_taken(&self) -> bool;
}

impl Dispatcher {
    /// Queues `delivery` for `instance` with `push`, except for the stanzas that must wait for a room
    /// join (contract J4). It has entered the cluster at the node `source`.
    #[inline]
    pub(super) fn deliver_after_joins<T: PushOutcome>(
        self: &Arc<Self>,
        (instance, source): (Option<&LocalInstance>, NodeId),
        delivery: FramedDelivery,
        push: impl FnOnce(FramedDelivery) -> T,
    ) -> T {
        let Some(instance) =
            instance.filter(|it| it.rejoins() && self.rejoin.concerns(it, &delivery))
        else {
            return push(delivery);
        };
        let push = |delivery, keep: Option<Keep<'_>>| {
            // A closed outbox returns the stanzas, which then follow their joins.
            let result = match keep.filter(|_| instance.outbox.close_reason().is_none()) {
                Some(keep) => T::divert(delivery, &instance.outbox, |mut delivery| {
                    // A link cannot report on stanzas that are written out of order.
                    if let Some(receipt) = delivery.take_receipt() {
                        receipt.written();
                        self.adopt(delivery.unframed());
                    }
                    keep(delivery);
                }),
                None => push(delivery),
            };
            (result.is_taken(), result)
        };
        let is_adopted = self.is_adopted(&delivery);
        let is_late = |domain: &Domain, from: &[u8]| {
            !is_adopted && self.has_lost_uplink(Some(source), domain, from)
        };
        self.rejoin
            .deliver(self, (instance, delivery), is_late, push)
    }

    /// Bounces `stanza`, which came on a replaced uplink, if it is a join that its user's leave can have
    /// overtaken. Returns whether it did.
    pub(super) fn bounce_late_join(self: &Arc<Self>, stanza: Element<'_>) -> bool {
        let is_late = self.rejoin.is_new_join(stanza)
            && jid::prepared_domain(stanza.to())
                .is_ok_and(|domain| self.has_lost_uplink(None, &domain, stanza.from()));
        if is_late {
            let join = Delivery::reply(Bytes::copy_from_slice(stanza.xml()), 1);
            self.bounce(&join, Undeliverable::Uncertain);
        }
        is_late
    }

    /// Whether the user `from` reaches `domain` through uplinks that are now open, and not on `node`.
    fn has_lost_uplink(&self, node: Option<NodeId>, domain: &Domain, from: &[u8]) -> bool {
        let Some(group) = self.resolver.uplinks.group_of(domain) else {
            return false;
        };
        let is_elsewhere = |uplink| {
            self.open_row(uplink)
                .is_some_and(|it| Some(it.connection.0) != node)
        };
        group.all.iter().all(is_elsewhere)
            && self.cluster.topology.federation().is_none()
            && jid::prepared_domain(from).is_ok_and(|it| !self.resolver.domains.contains(&it))
    }

    fn open_row(&self, uplink: &Arc<Uplink>) -> Option<OpenUplink> {
        let topology = &self.cluster.topology;
        let rows = topology.lookup(uplink.name.domain.as_str())?;
        rows.iter()
            .find(|row| UplinkRecord::is_open(row))
            // After an election, a dead holder's row stays for another lease.
            .filter(|row| topology.link(row).is_none_or(|link| !link.is_down()))
            .map(|row| OpenUplink {
                connection: (row.node, row.id),
                epoch: UplinkRecord::epoch_of(row).map_or(0, Epoch::get),
            })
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
        let open_row = |uplink: &Arc<Uplink>| self.open_row(uplink);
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
            is_stopping: self.cluster.is_stopping.load(Ordering::Relaxed),
            node_rank: topology.node_rank(),
        }
    }

    fn announce(&self, (domain, stream): &Recipient, batches: &mut dyn Iterator<Item = Delivery>) {
        let targets = self.resolver.instances(domain);
        let mut components = targets.components();
        if let Some(component) = components.find(|it| it.stream.id(it.node) == *stream) {
            for batch in batches {
                self.egress.announce_now(&targets, component, batch);
            }
        }
    }

    fn release(&self, (domain, stream): &Recipient, delivery: Delivery) -> Rejections {
        let targets = self.resolver.instances(domain);
        let is_meant =
            |it: &ComponentTarget| it.local.is_some() && it.stream.id(it.node) == *stream;
        let mut all = targets.all.iter();
        let target = all.find(|it| it.component().is_some_and(is_meant));
        // The copy of a fenced stanza has bounced, so it is dropped.
        let Some(target) = target.filter(|_| !delivery.is_fenced()) else {
            return vec![(delivery, Undeliverable::Away)];
        };
        let envelope = Envelope {
            needs_inspection: true,
            is_released: true,
            ..Envelope::new(domain.clone(), 0)
        };
        let (route, mut rejected) = ((&targets, target), Vec::new());
        let sent = (self.egress).try_send(route, &envelope, delivery.into(), self, &mut rejected);
        rejected.extend(
            sent.err()
                .map(|(delivery, _)| (delivery, Undeliverable::Away)),
        );
        rejected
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

    fn report_dropped_join(&self, domain: &Domain, room: &str, user: &str) {
        let cause = format!("2 instances in a row ended after {user} joined {room}");
        (self.meters.events()).record_domain(EventKind::JoinDropped, domain.as_str(), &cause);
        tracing::warn!(
            event = "room_join_dropped",
            %domain,
            "A room join is no longer replayed, because instances crash after it"
        );
    }

    fn refuse(&self, delivery: &Delivery, why: Option<Undeliverable>) {
        match why {
            Some(why) => self.bounce(delivery, why),
            None => (self.egress).discard(delivery, "it concerns a room join that is replayed"),
        }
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
