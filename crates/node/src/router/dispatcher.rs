//! Joins the resolver, the egress and the pending queues, and gives every failed stanza its outcome
//! (contract D1).

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use switchyard_listener::flow::Ceiling;
use switchyard_listener::xml::{Framer, Limits};
use switchyard_listener::{
    Delivery, Domain, Origin, Outbox, Receipt, Sender, Stanza, Timestamp, jid,
};
use switchyard_registry::Policy;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep};
use tokio_util::task::TaskTracker;

use super::batch::{Envelope, RouteBatch};
use super::bounce::{self, BounceErrors};
use super::egress::{Blocked, Egress};
use super::pending::{PendingQueues, QueueKey, QueueKind, SlowInstance};
use super::resolver::{Resolver, RouteRequest};
use super::route::{Route, RouteSink, RouteTarget, Targets, Wait};
use crate::federation::{BounceSink, S2sFailureKind};
use crate::instances::{ClusterView, InstanceStreamId, LocalInstance, RouteGeneration};
use crate::peer::{ConnectionRef, LinkBatch, ReturnReason};
use crate::rooms::{Element, Rejoin};
use crate::stanzas::{FramedDelivery, rewrite_addresses, stanzas_in};
use crate::telemetry::meters::Meters;
use crate::telemetry::trace::{TraceAction, TraceEvent};
use crate::undeliverable::{Rejections, Undeliverable};

/// A stalled recipient of replies delays the acknowledgements of other senders by at most this.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
const REPLY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The routing state that all sessions and queue workers of a node share.
pub(crate) struct Dispatcher {
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) resolver: Resolver,
    pub(crate) egress: Egress,
    pub(crate) pending: PendingQueues,
    pub(crate) meters: Arc<Meters>,
    /// The node is about to exit, so queued stanzas are bounced.
    pub(super) is_closing: AtomicBool,
    /// It has taken its last bounces out of the queues, and takes none from other nodes.
    pub(super) is_exiting: AtomicBool,
    /// The tasks that bounce what links have returned.
    pub(super) bouncing: TaskTracker,
    pub(crate) rejoin: Arc<Rejoin>,
    /// Stands in as the sender of stanzas from nodes that have left.
    departed: Arc<Sender>,
    departed_batches: AtomicU64,
}

/// A route of [`Dispatcher::route`] stays valid while this value is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DispatchGeneration {
    pub(super) routes: RouteGeneration,
    pub(super) queues: u64,
}

/// Replies of the router, with the connection that caused them.
type Replies = (Option<Arc<Outbox>>, Delivery);

/// Why [`Dispatcher::send`] did not send a batch.
pub(super) enum SendRefusal {
    Blocked(Blocked),
    /// One of several instances is full, has a backlog or is awaited. The batch belongs in that
    /// instance's queue (contract D4).
    Slow(SlowInstance),
    /// The queues changed after the route was resolved.
    Stale,
}

impl Dispatcher {
    pub(super) fn new(resolver: Resolver, pending: PendingQueues, meters: Arc<Meters>) -> Self {
        let cluster = Arc::clone(&resolver.domains.cluster);
        Self {
            rejoin: Arc::new(Rejoin::new(Arc::clone(&cluster))),
            cluster,
            resolver,
            egress: Egress::new(Arc::clone(meters.tracer())),
            pending,
            meters,
            is_closing: AtomicBool::new(false),
            is_exiting: AtomicBool::new(false),
            bouncing: TaskTracker::new(),
            departed: Sender::server(Arc::default(), false),
            departed_batches: AtomicU64::new(0),
        }
    }

    pub(super) fn generation(&self) -> DispatchGeneration {
        DispatchGeneration {
            routes: self.cluster.generation(),
            queues: self.pending.generation(),
        }
    }

    /// The route of a new batch, which must not overtake queued ones (contract D2).
    pub(super) fn route(&self, envelope: &Envelope, sender: Option<&Sender>) -> Route {
        let queue = self.pending.state(&envelope.to);
        if queue.has_backlog {
            return Route::Queue(Wait::Backlog);
        }
        let request = RouteRequest {
            envelope,
            sender,
            queue: &queue,
            now: Instant::now(),
            absent_since: None,
            closed_at: None,
        };
        let route = self.resolver.resolve(&request);
        // Older batches may have come back in the meantime.
        if self.pending.has_backlog(&envelope.to) {
            return Route::Queue(Wait::Backlog);
        }
        route
    }

    /// Makes a quorum read (contract R7). False without quorum.
    pub(super) async fn confirm(&self) -> bool {
        self.egress.metrics.confirmations.add(1);
        self.resolver.confirm().await
    }

    /// Sends `delivery` to the target at `index` of a route that was resolved at generation `seen`.
    pub(super) fn send(
        self: &Arc<Self>,
        targets: &Targets,
        index: usize,
        seen: DispatchGeneration,
        envelope: &Envelope,
        delivery: FramedDelivery,
    ) -> Result<(), (Delivery, SendRefusal)> {
        self.bouncing(|rejected| self.offer(targets, index, seen, envelope, delivery, rejected))
    }

    /// Sends `delivery` regardless of queues.
    pub(super) fn send_to(
        self: &Arc<Self>,
        targets: &Targets,
        target: &RouteTarget,
        envelope: &Envelope,
        delivery: FramedDelivery,
    ) -> Result<(), (Delivery, Blocked)> {
        self.bouncing(|rejected| self.offer_to(targets, target, envelope, delivery, rejected))
    }

    /// Resolves a new batch and sends or bounces it. Returns the stanzas that must be queued
    /// instead.
    pub(super) fn try_route(self: &Arc<Self>, batch: RouteBatch) -> Option<RouteBatch> {
        self.bouncing(|rejected| self.offer_batch(batch, rejected))
    }

    /// Runs `send`, and bounces the stanzas that it rejects.
    fn bouncing<T>(self: &Arc<Self>, send: impl FnOnce(&mut Rejections) -> T) -> T {
        let mut rejected = Vec::new();
        let sent = send(&mut rejected);
        for (delivery, why) in rejected {
            self.bounce(&delivery, why);
        }
        sent
    }

    fn offer(
        self: &Arc<Self>,
        targets: &Targets,
        index: usize,
        seen: DispatchGeneration,
        envelope: &Envelope,
        delivery: FramedDelivery,
        rejected: &mut Rejections,
    ) -> Result<(), (Delivery, SendRefusal)> {
        let target = &targets.all[index];
        let several = target.component().filter(|_| targets.all.len() > 1);
        let slow = several.map(|it| SlowInstance {
            connection: it.connection,
            set_hash: targets.set_hash,
        });
        if let Some(slow) = slow {
            if self.pending.contains(&QueueKey {
                domain: envelope.to.clone(),
                kind: QueueKind::Instance(slow),
            }) {
                return Err((delivery.into_delivery(), SendRefusal::Slow(slow)));
            }
            if self.pending.generation() != seen.queues {
                return Err((delivery.into_delivery(), SendRefusal::Stale));
            }
        }
        let is_held = several.is_some_and(|it| it.held.is_some());
        self.offer_to(targets, target, envelope, delivery, rejected)
            .map_err(|(delivery, blocked)| match (blocked, slow) {
                (Blocked::Full(_), Some(slow)) => (delivery, SendRefusal::Slow(slow)),
                (Blocked::Gone, Some(slow)) if is_held => (delivery, SendRefusal::Slow(slow)),
                (blocked, _) => (delivery, SendRefusal::Blocked(blocked)),
            })
    }

    fn offer_to(
        self: &Arc<Self>,
        targets: &Targets,
        target: &RouteTarget,
        envelope: &Envelope,
        delivery: FramedDelivery,
        rejected: &mut Rejections,
    ) -> Result<(), (Delivery, Blocked)> {
        if let RouteTarget::Uplink {
            uplink,
            sink: Some(RouteSink::Outbox(_)),
            ..
        } = target
        {
            self.resolver
                .uplinks
                .record_sent(uplink.domain.as_str(), &delivery.bytes);
        }
        let is_active = target.component().is_none_or(|it| it.is_active);
        // A node with a fault still owes bounces, and may never get a lease again (contract R8).
        let is_reply_for_peer =
            || delivery.is_reply() && target.component().is_some_and(|it| it.local.is_none());
        if is_active
            && targets.selector.policy == Policy::Standby
            && !self.cluster.topology.has_lease()
            && !is_reply_for_peer()
        {
            return Err((delivery.into_delivery(), Blocked::Gone));
        }
        let is_held = target.component().is_some_and(|it| it.held.is_some());
        let instance = target.component().and_then(|it| it.local.as_deref());
        let send = |it| {
            self.egress
                .try_send((targets, target), envelope, it, self, rejected)
        };
        match self.deliver_after_joins((instance, self.cluster.topology.own_node()), delivery, send)
        {
            // Waiting for this instance would block the traffic of the others.
            Err((responses, Blocked::Gone))
                if !is_active && !is_held && envelope.stream.is_none() =>
            {
                self.egress.discard(
                    &responses,
                    "the instance that sent the request is unreachable",
                );
                Ok(())
            }
            sent => sent,
        }
    }

    fn offer_batch(
        self: &Arc<Self>,
        batch: RouteBatch,
        rejected: &mut Rejections,
    ) -> Option<RouteBatch> {
        let seen = self.generation();
        let why = match self.route(&batch.envelope, batch.sender()) {
            Route::Send(targets) => {
                let Some(index) = targets.sole_target(&batch.envelope, &batch.delivery) else {
                    return Some(batch);
                };
                let (delivery, _) = self
                    .offer(
                        &targets,
                        index,
                        seen,
                        &batch.envelope,
                        batch.delivery.into(),
                        rejected,
                    )
                    .err()?;
                return Some(RouteBatch { delivery, ..batch });
            }
            Route::Queue(_) => return Some(batch),
            Route::Entity => Undeliverable::UnknownDomain,
            Route::Bounce(why) => why,
        };
        rejected.push((batch.delivery, why));
        None
    }

    /// Queues a new batch. Returns it if there is no room.
    pub(super) fn enqueue(
        &self,
        key: &QueueKey,
        batch: RouteBatch,
        ceiling: Ceiling,
    ) -> Option<RouteBatch> {
        let attempt = self.egress.tracer.attempt(&batch.delivery, None);
        let refused = self.pending.push_below(ceiling, key, batch);
        if refused.is_none() {
            attempt.record(|| {
                TraceEvent::new(
                    TraceAction::Waiting,
                    self.resolver.domains.why_queued(&key.domain),
                )
            });
        }
        refused
    }

    /// Splits a delivery without an envelope into batches.
    pub(super) fn recover(&self, delivery: Delivery) -> impl Iterator<Item = RouteBatch> {
        let batches = RouteBatch::recover(delivery, self.resolver.ticket(), |to| {
            !self.resolver.domains.contains(to)
        });
        batches.into_iter().filter_map(|batch| {
            batch
                .inspect_err(|it| self.egress.discard(it, "the recipient is not a JID"))
                .ok()
        })
    }

    /// Takes back stanzas that the ended connection of `outbox` did not write.
    pub(super) fn take_back_unwritten(self: &Arc<Self>, mut delivery: Delivery, outbox: &Outbox) {
        let returned = || {
            TraceEvent::new(
                TraceAction::Returned,
                "the connection ended before it was written",
            )
        };
        self.egress
            .tracer
            .record(&delivery.bytes, delivery.count, returned);
        // These have waited for a room join. Their sender's node may have sent newer ones elsewhere.
        if self.is_adopted(&delivery) && outbox.instance_options().rejoin {
            return self.bounce(&delivery, ReturnReason::Lost.into());
        }
        match delivery.receipt.take().map(Receipt::lost) {
            // The sending node still has them.
            Some(true) => return,
            Some(false) => self.adopt(&mut delivery),
            None => {}
        }
        for mut batch in self.recover(delivery) {
            let (locals, to) = (&self.cluster.locals, &batch.envelope.to);
            if let Some(instance) = locals.leaving_with(to.as_str(), outbox) {
                let state = instance.state.lock();
                state.retag(&mut batch.delivery, to, Instant::now());
            }
            if batch.delivery.is_reply() {
                batch.envelope.stream = InstanceStreamId::of_resumable(outbox);
                self.take_back(batch, None);
            } else if locals.is_overtaken(batch.envelope.to.as_str(), &batch.delivery) {
                self.bounce(&batch.delivery, ReturnReason::Lost.into());
            } else {
                self.take_back(batch, None);
            }
        }
    }

    /// Makes this node responsible for a delivery from another node.
    pub(super) fn adopt(&self, delivery: &mut Delivery) {
        let number = (self.departed_batches.fetch_add(1, Ordering::Relaxed) + 1) * Origin::STEP;
        delivery.origin = Some(Origin {
            sender: Arc::clone(&self.departed),
            number,
        });
    }

    pub(super) fn is_adopted(&self, delivery: &Delivery) -> bool {
        let origin = delivery.origin.as_ref();
        origin.is_some_and(|origin| Arc::ptr_eq(&origin.sender, &self.departed))
    }

    /// Queues a batch that provably was not delivered, ahead of newer ones. `ended` is the instance
    /// that refused it.
    pub(super) fn take_back(&self, batch: RouteBatch, ended: Option<ConnectionRef>) {
        if self.egress.is_announcement(&batch.delivery) {
            return;
        }
        if let Some(replies) = self.pending.take_back(batch, ended) {
            self.egress
                .discard(&replies.delivery, "too many replies are queued");
        }
    }

    /// Bounces each stanza of `delivery`, or counts it as dropped if it must not be bounced or is
    /// fenced.
    pub(super) fn bounce(self: &Arc<Self>, delivery: &Delivery, why: Undeliverable) {
        let mut replies = VecDeque::new();
        self.build_errors(delivery, None, why, &mut replies);
        self.send_replies(replies);
    }

    /// Like [`Self::bounce`], but leaves it to the caller to send the errors.
    pub(super) fn errors_for(&self, delivery: &Delivery, why: Undeliverable) -> Vec<Delivery> {
        let mut replies = VecDeque::new();
        self.build_errors(delivery, None, why, &mut replies);
        let errors = replies.into_iter().map(|(_, errors)| errors);
        errors.filter(|errors| errors.count > 0).collect()
    }

    /// Like [`Self::bounce`].
    pub(super) fn bounce_framed(self: &Arc<Self>, delivery: &FramedDelivery, why: Undeliverable) {
        let mut replies = VecDeque::new();
        self.build_errors(delivery, delivery.known_stanzas(), why, &mut replies);
        self.send_replies(replies);
    }

    /// `known` are the stanzas of `delivery`, if it is framed.
    fn build_errors(
        &self,
        delivery: &Delivery,
        known: Option<&[Stanza]>,
        why: Undeliverable,
        replies: &mut VecDeque<Replies>,
    ) {
        if self.egress.is_announcement(delivery) {
            return self.egress.discard(delivery, why.error().1);
        }
        let sender = delivery.origin.as_ref().map(|origin| &*origin.sender);
        let mut parsed = Vec::new();
        let stanzas: &[Stanza] = match known {
            // A bounce to a strict listener leaves out a payload that the listener filters, which
            // only a strict framer marks.
            _ if sender.is_some_and(|it| it.outbox.is_strict()) => {
                let mut framer = Framer::for_stanzas(Limits::forwarded());
                framer.read_elements(&delivery.bytes, usize::MAX, &mut parsed);
                &parsed
            }
            Some(known) => known,
            None => &stanzas_in(&delivery.bytes),
        };
        let is_remote = |address: &[u8]| {
            jid::prepared_domain(address).is_ok_and(|it| !self.resolver.domains.contains(&it))
        };
        if delivery.is_fenced() {
            let why = "the sender's connection broke before the stanza was acknowledged";
            return self.egress.discard(delivery, why);
        }
        self.rejoin.watch_bounce(delivery, stanzas, why);
        let to = stanzas
            .first()
            .and_then(|first| jid::prepared_domain(first.recipient_in(&delivery.bytes)).ok());
        self.meters.count_refused(delivery, to.clone(), why.into());
        let is_spared = |stanza: &Stanza| {
            let from = jid::prepared_domain(stanza.sender_in(&delivery.bytes));
            let is_outage = why.is_temporary()
                && is_remote(stanza.recipient_in(&delivery.bytes))
                && from.is_ok_and(|it| self.resolver.uplinks.group_of(&it).is_some());
            (self.rejoin).spares(Element(&delivery.bytes, stanza), is_outage)
        };
        let BounceErrors {
            mut bounces,
            substitutes,
        } = bounce::errors(
            delivery,
            stanzas,
            why,
            is_remote,
            is_spared,
            &self.egress.tracer,
            |stanza, reason| {
                let is_local = |it: &Domain| self.resolver.domains.contains(it);
                (self.meters).note_bounce(&delivery.bytes, stanza, reason, is_local);
            },
        );
        self.egress.metrics.bounced(why, bounces.count.into());
        self.egress
            .metrics
            .dropped
            .add(delivery.count.saturating_sub(bounces.count).into());
        let is_unserved = |to: &Domain| !self.resolver.domains.is_federated(to);
        match sender.filter(|it| it.is_outside && to.as_ref().is_some_and(is_unserved)) {
            // No stream from that domain can be authenticated, so the bounce uses the domain that
            // the server dialled.
            Some(server) => {
                let dialled = self
                    .cluster
                    .topology
                    .federation()
                    .and_then(|it| it.inbound_local_domain(&server.meter));
                bounces.bytes = rewrite_addresses(
                    &bounces.bytes,
                    |_| Some(dialled.as_ref()?.to_string().into()),
                    |_| None,
                );
            }
            None => replies.push_back((None, substitutes)),
        }
        if let (Undeliverable::RemoteUnknown, Some(to)) = (why, &to) {
            self.resolver.forget_remote(to);
        }
        replies.push_back((sender.map(|it| Arc::clone(&it.outbox)), bounces));
    }

    /// Bounces many deliveries without blocking other tasks.
    pub(super) async fn bounce_all(self: Arc<Self>, deliveries: Vec<Delivery>, why: Undeliverable) {
        for delivery in deliveries {
            consume_budget().await;
            self.bounce(&delivery, why);
        }
    }

    /// Waits until the replies so far have left the pending queues and the links, or for
    /// [`REPLY_TIMEOUT`].
    pub(super) async fn until_replies_written(&self) {
        let (now, deadline) = (Timestamp::now(), Instant::now() + REPLY_TIMEOUT);
        let is_on_a_link = || {
            let links = self.cluster.topology.busy_links();
            links.iter().any(|it| it.has_replies_until(now))
        };
        while (self.pending.has_replies_until(now) || is_on_a_link()) && Instant::now() < deadline {
            sleep(REPLY_POLL_INTERVAL).await;
        }
    }

    /// Sends the router's own replies to `connection` if it is open, and otherwise by their
    /// addresses.
    pub(crate) fn reply(self: &Arc<Self>, connection: Option<&Outbox>, replies: Delivery) {
        let refused = match connection {
            Some(outbox) => self.reply_directly(outbox, replies),
            None => Some(replies),
        };
        self.send_replies(refused.map(|it| (None, it)).into_iter().collect());
    }

    /// The one loop that sends replies, including the errors for replies that are rejected in turn.
    fn send_replies(self: &Arc<Self>, mut queue: VecDeque<Replies>) {
        while let Some((connection, replies)) = queue.pop_front() {
            let stream = connection
                .as_deref()
                .and_then(InstanceStreamId::of_resumable);
            let unsent = match connection {
                _ if replies.count == 0 => None,
                Some(outbox) => self.reply_directly(&outbox, replies),
                None => Some(replies),
            };
            let mut rejected = Vec::new();
            for mut batch in unsent.into_iter().flat_map(|it| self.recover(it)) {
                batch.envelope.stream = stream;
                if let Some(batch) = self.offer_batch(batch, &mut rejected)
                    && let Some(refused) =
                        self.enqueue(&batch.envelope.to.clone().into(), batch, Ceiling::None)
                {
                    self.egress
                        .discard(&refused.delivery, "too many replies are queued");
                }
            }
            for (delivery, why) in rejected {
                self.build_errors(&delivery, None, why, &mut queue);
            }
        }
    }

    /// Queues `replies` for the connection of `outbox`. Returns them, with their tags, if it has
    /// ended.
    fn reply_directly(&self, outbox: &Outbox, replies: Delivery) -> Option<Delivery> {
        let mut replies = FramedDelivery::from(Delivery {
            is_direct_reply: true,
            ..replies
        });
        if outbox.close_reason().is_some() {
            return self.egress.reply_to(outbox, replies).err();
        }
        let instance = replies.iqs().find_map(|stanza| {
            let to = jid::prepared_domain(stanza.recipient_in(&replies.bytes)).ok()?;
            Some((self.cluster.locals.with_outbox(to.as_str(), outbox)?, to))
        });
        let untagged_by = instance.filter(|(it, _)| it.receive(&mut replies).is_some());
        let mut refused = self.egress.reply_to(outbox, replies).err()?;
        if let Some((instance, to)) = untagged_by {
            let state = instance.state.lock();
            state.retag(&mut refused, &to, Instant::now());
        }
        Some(refused)
    }

    /// Tells the remaining instances which requests `instance` left open when its connection ended
    /// (contract B2). A silent one reports nothing, because its component may have replaced it.
    pub(super) fn report_open_requests(&self, instance: &LocalInstance) {
        if instance.outbox.is_silent() {
            return;
        }
        let Some(ids) = instance.state.lock().open_ids(Instant::now()) else {
            return;
        };
        for domain in self.cluster.domains_of(&instance.name) {
            let targets = self.resolver.instances(&domain);
            for other in targets.components() {
                match (&other.local, &other.sink) {
                    (Some(local), _) => local.state.lock().avoid_ids(&ids),
                    (None, Some(RouteSink::Link(link, to))) => {
                        let report = self.egress.announcement(ids.to_xml().into(), 1);
                        let batch =
                            LinkBatch::new(to.clone(), domain.clone(), targets.set_hash, report);
                        // Without the report, only a request that repeats an open id can get the
                        // wrong response.
                        let _unsent = link.try_send(batch);
                    }
                    (None, _) => {}
                }
            }
        }
    }
}

impl BounceSink for Dispatcher {
    fn route_bounce(self: &Arc<Self>, bounce: Delivery) {
        self.reply(None, bounce);
    }

    async fn bounce_undelivered(self: Arc<Self>, deliveries: Vec<Delivery>, why: S2sFailureKind) {
        self.bounce_all(deliveries, why.into()).await;
    }
}
