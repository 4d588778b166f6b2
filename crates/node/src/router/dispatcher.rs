//! Joins the resolver, the egress and the pending queues, and gives every failed stanza its outcome (contract D1).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use switchyard_listener::xml::{Framer, Limits};
use switchyard_listener::{Delivery, Domain, Origin, Outbox, Receipt, Sender, jid};
use switchyard_registry::Policy;
use tokio::task::coop::consume_budget;
use tokio::time::Instant;

use super::balance::Tag;
use super::batch::{Batch, Envelope};
use super::bounce::{self, Errors};
use super::egress::{Blocked, Egress, rewrite_addresses};
use super::pending::{PendingQueues, QueueKey, SlowInstance};
use super::resolver::{self, Request, Resolver};
use super::route::{Route, Sink, Target, Targets, Wait};
use super::undeliverable::Undeliverable;
use crate::federation::{Answering, FailureKind};
use crate::peer::{Instance, ReturnReason};
use crate::stanzas::stanzas_in;
use crate::telemetry::meters::Meters;
use crate::telemetry::trace::{Event, Step};

pub(crate) struct Dispatcher {
    pub(crate) resolver: Resolver,
    pub(crate) egress: Egress,
    pub(crate) pending: PendingQueues,
    pub(crate) meters: Arc<Meters>,
    /// The node is stopping, so senders no longer wait for room.
    pub(super) is_stopping: AtomicBool,
    /// The node is about to exit, so queued stanzas are bounced.
    pub(super) is_closing: AtomicBool,
    /// Stands in as the sender of stanzas from nodes that have left.
    departed: Arc<Sender>,
    departed_batches: AtomicU64,
}

/// A route of [`Dispatcher::route`] stays valid while this value is unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Generation {
    pub(super) routes: resolver::Generation,
    pub(super) queues: u64,
}

/// Why [`Dispatcher::send`] did not send a batch.
pub(super) enum Refusal {
    Blocked(Blocked),
    /// One of several instances is full or has a backlog. The batch belongs in that instance's queue (contract D4).
    Slow(SlowInstance),
    /// The queues changed after the route was resolved.
    Stale,
}

impl Dispatcher {
    pub(super) fn new(resolver: Resolver, pending: PendingQueues, meters: Arc<Meters>) -> Self {
        Self {
            resolver,
            egress: Egress::new(Arc::clone(meters.tracer())),
            pending,
            meters,
            is_stopping: AtomicBool::new(false),
            is_closing: AtomicBool::new(false),
            departed: Sender::server(Arc::default(), false),
            departed_batches: AtomicU64::new(0),
        }
    }

    pub(super) fn generation(&self) -> Generation {
        Generation {
            routes: self.resolver.generation(),
            queues: self.pending.generation(),
        }
    }

    /// The route of a new batch, which must not overtake queued ones (contract D2).
    pub(super) fn route(&self, envelope: &Envelope, sender: Option<&Sender>) -> Route {
        let queue = self.pending.state(&envelope.to);
        if queue.has_backlog {
            return Route::Queue(Wait::Backlog);
        }
        let request = Request {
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
        seen: Generation,
        envelope: &Envelope,
        delivery: Delivery,
    ) -> Result<(), (Delivery, Refusal)> {
        let target = &targets.all[index];
        let several = target.component().filter(|_| targets.all.len() > 1);
        let slow = several.map(|it| SlowInstance {
            instance: it.instance,
            lineup: targets.lineup,
        });
        if let Some(slow) = slow {
            if self.pending.contains(&QueueKey {
                domain: envelope.to.clone(),
                slow: Some(slow),
            }) {
                return Err((delivery, Refusal::Slow(slow)));
            }
            if self.pending.generation() != seen.queues {
                return Err((delivery, Refusal::Stale));
            }
        }
        self.send_to(targets, target, envelope, delivery)
            .map_err(|(delivery, blocked)| match (blocked, slow) {
                (Blocked::Full(_), Some(slow)) => (delivery, Refusal::Slow(slow)),
                (blocked, _) => (delivery, Refusal::Blocked(blocked)),
            })
    }

    /// Sends `delivery` regardless of queues, and bounces the stanzas that the egress rejects.
    pub(super) fn send_to(
        self: &Arc<Self>,
        targets: &Targets,
        target: &Target,
        envelope: &Envelope,
        delivery: Delivery,
    ) -> Result<(), (Delivery, Blocked)> {
        if let Target::Uplink {
            uplink,
            sink: Some(Sink::Outbox(_)),
            ..
        } = target
        {
            self.resolver
                .uplinks
                .note_sent(uplink.domain.as_str(), &delivery.bytes);
        }
        let is_active = target.component().is_none_or(|it| it.is_active);
        if is_active
            && targets.selector.policy == Policy::Standby
            && !self.resolver.domains.topology.has_lease()
        {
            return Err((delivery, Blocked::Gone));
        }
        let mut rejected = Vec::new();
        let sent = self
            .egress
            .try_send((targets, target), envelope, delivery, self, &mut rejected);
        for (delivery, why) in rejected {
            self.bounce(&delivery, why);
        }
        match sent {
            // Waiting for this instance would block the traffic of the others.
            Err((responses, Blocked::Gone)) if !is_active => {
                self.egress.discard(
                    &responses,
                    "the instance that sent the request is unreachable",
                );
                Ok(())
            }
            sent => sent,
        }
    }

    /// Resolves a new batch and sends or bounces it. Returns the stanzas that must be queued instead.
    pub(super) fn try_route(self: &Arc<Self>, batch: Batch) -> Option<Batch> {
        let seen = self.generation();
        let why = match self.route(&batch.envelope, batch.sender()) {
            Route::Send(targets) if !targets.needs_choice(&batch.delivery) => {
                let (delivery, _) = self
                    .send(&targets, 0, seen, &batch.envelope, batch.delivery)
                    .err()?;
                return Some(Batch { delivery, ..batch });
            }
            Route::Send(_) | Route::Queue(_) => return Some(batch),
            Route::Entity => Undeliverable::UnknownDomain,
            Route::Bounce(why) => why,
        };
        self.bounce(&batch.delivery, why);
        None
    }

    /// Queues a new batch. Returns it if there is no room.
    pub(super) fn enqueue(&self, key: &QueueKey, batch: Batch) -> Option<Batch> {
        let attempt = self.egress.tracer.attempt(&batch.delivery);
        let refused = self.pending.push(key, batch);
        if refused.is_none() {
            attempt
                .note(|| Event::new(Step::Waiting, self.resolver.domains.why_queued(&key.domain)));
        }
        refused
    }

    /// Splits a delivery without an envelope into batches.
    pub(super) fn recover(&self, delivery: Delivery) -> impl Iterator<Item = Batch> {
        let batches = Batch::recover(delivery, self.resolver.ticket(), |to| {
            !self.resolver.domains.contains(to)
        });
        batches.into_iter().filter_map(|batch| {
            batch
                .inspect_err(|it| self.egress.discard(it, "the recipient is not a JID"))
                .ok()
        })
    }

    /// Takes back stanzas that an ended connection of this node did not write.
    pub(super) fn take_back_unwritten(self: &Arc<Self>, mut delivery: Delivery) {
        let returned = || Event::new(Step::Returned, "the connection ended before it was written");
        self.egress
            .tracer
            .note(&delivery.bytes, delivery.count, returned);
        match delivery.receipt.take().map(Receipt::lost) {
            // The sending node still has them.
            Some(true) => return,
            Some(false) => self.adopt(&mut delivery),
            None => {}
        }
        self.egress.discard_orphans(&mut delivery);
        for batch in self.recover(delivery) {
            let locals = &self.resolver.domains.locals;
            if !batch.delivery.is_reply()
                && locals.is_overtaken(batch.envelope.to.as_str(), &batch.delivery)
            {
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

    /// Queues a batch that provably was not delivered, ahead of newer ones. `ended` is the instance that refused it.
    pub(super) fn take_back(&self, batch: Batch, ended: Option<Instance>) {
        if self.egress.is_announcement(&batch.delivery) {
            return;
        }
        if let Some(replies) = self.pending.take_back(batch, ended) {
            self.egress
                .discard(&replies.delivery, "too many replies are queued");
        }
    }

    /// Bounces each stanza of `delivery`, or counts it as dropped if it must not be bounced.
    pub(super) fn bounce(self: &Arc<Self>, delivery: &Delivery, why: Undeliverable) {
        if self.egress.is_announcement(delivery) {
            return self.egress.discard(delivery, why.error().1);
        }
        let sender = delivery.origin.as_ref().map(|origin| &*origin.sender);
        let (mut framer, mut stanzas) = (Framer::for_stanzas(Limits::forwarded()), Vec::new());
        // A bounce to a strict listener leaves out a payload that the listener filters.
        if !sender.is_some_and(|it| it.outbox.is_strict()) {
            framer = framer.lenient();
        }
        framer.read_elements(&delivery.bytes, usize::MAX, &mut stanzas);
        let to = stanzas
            .first()
            .and_then(|first| jid::prepared_domain(first.recipient_in(&delivery.bytes)).ok());
        self.meters.count_refused(delivery, to.clone(), why.into());
        let Errors {
            mut bounces,
            substitutes,
        } = bounce::errors(delivery, &stanzas, why, &self.egress.tracer);
        self.egress.metrics.bounced(why, bounces.count.into());
        self.egress
            .metrics
            .dropped
            .add(delivery.count.saturating_sub(bounces.count).into());
        let is_unserved = |to: &Domain| !self.resolver.domains.is_federated(to);
        match sender.filter(|it| it.is_outside && to.as_ref().is_some_and(is_unserved)) {
            // No stream from that domain can be authenticated, so the bounce uses the domain that the server dialled.
            Some(server) => {
                let dialled = self
                    .resolver
                    .domains
                    .topology
                    .federation()
                    .and_then(|it| it.dialled_by(&server.meter));
                bounces.bytes = rewrite_addresses(
                    &bounces.bytes,
                    |_| Some(dialled.as_ref()?.to_string().into()),
                    |_| None,
                );
            }
            None => self.reply(None, substitutes),
        }
        if let (Undeliverable::RemoteUnknown, Some(to)) = (why, &to) {
            self.resolver.forget_remote(to);
        }
        self.reply(sender.map(|it| &*it.outbox), bounces);
    }

    /// Bounces many deliveries without blocking other tasks.
    pub(super) async fn bounce_all(self: Arc<Self>, deliveries: Vec<Delivery>, why: Undeliverable) {
        for delivery in deliveries {
            consume_budget().await;
            self.bounce(&delivery, why);
        }
    }

    fn with_original_ids(&self, outbox: &Outbox, mut replies: Delivery) -> Delivery {
        if Tag::may_be_in(&replies.bytes) && outbox.close_reason().is_none() {
            let holder = stanzas_in(&replies.bytes).iter().find_map(|stanza| {
                let to = jid::prepared_domain(stanza.recipient_in(&replies.bytes)).ok()?;
                self.resolver
                    .domains
                    .locals
                    .with_outbox(to.as_str(), outbox)
            });
            if let Some(holder) = holder {
                holder.restore_ids(&mut replies);
            }
        }
        replies
    }

    /// Sends the router's own replies to `connection` if it is open, and otherwise by their addresses.
    pub(crate) fn reply(self: &Arc<Self>, connection: Option<&Outbox>, replies: Delivery) {
        let replies = match connection {
            _ if replies.count == 0 => return,
            Some(outbox) => {
                let had_tags = Tag::may_be_in(&replies.bytes);
                let replies = self.with_original_ids(outbox, replies);
                let mut refused = self.egress.reply_to(outbox, replies).err();
                refused
                    .iter_mut()
                    .filter(|_| had_tags)
                    .for_each(|it| self.egress.discard_orphans(it));
                refused
            }
            None => Some(replies),
        };
        let batches = replies.into_iter().flat_map(|it| self.recover(it));
        for batch in batches.filter_map(|it| self.try_route(it)) {
            if let Some(refused) = self.enqueue(&batch.envelope.to.clone().into(), batch) {
                self.egress
                    .discard(&refused.delivery, "too many replies are queued");
            }
        }
    }
}

impl Answering for Dispatcher {
    fn route_bounce(self: &Arc<Self>, bounce: Delivery) {
        self.reply(None, bounce);
    }

    async fn answer(self: Arc<Self>, deliveries: Vec<Delivery>, why: FailureKind) {
        self.bounce_all(deliveries, why.into()).await;
    }
}
