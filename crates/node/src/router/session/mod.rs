//! Routes the stanzas of one connection.
//!
//! Adjacent stanzas with one route travel as a slice of the read buffer. When a burst alternates
//! between destinations, the session copies the stanzas into one buffer per target, so that each
//! receiver costs one write for many stanzas.

mod backpressure;
mod cache;
mod context;
mod entity;
mod epochs;
mod outstanding;
mod source;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::jid::domain_of;
use switchyard_listener::{
    Delivery, OpenConnection, Origin, OutboxShare, RouteSession, Sender, Stanza, StanzaBatch,
    Timestamp, jid,
};
use tokio::time::{Instant, timeout};

use self::backpressure::{
    Backpressure, BackpressureAction, RefusedBatch, TrafficPattern, TrafficTracker,
    wait_before_reading,
};
use self::cache::{RouteCache, StanzaRun};
pub(crate) use self::context::SessionContext;
use self::epochs::Epochs;
use self::outstanding::Outstanding;
use self::source::IqSource;
use super::batch::RouteBatch;
use super::dispatcher::SendRefusal;
use super::egress::Blocked;
use super::pending::{QueueKey, QueueKind};
use super::route::{Route, Wait};
use crate::rooms::PresenceSource;
use crate::stanzas::{FramedDelivery, StanzaBuffer};
use crate::undeliverable::Undeliverable;

/// How long a sender waits for a quorum read. After that its stanzas queue, and it goes on with
/// other domains.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(100);
/// Coalescing starts when one read brings this many stanzas, and applies to runs shorter than
/// `SHORT_RUN` bytes.
const BURST: usize = 16;
const SHORT_RUN: usize = 8 * 1024;
/// Coalesced stanzas are sent when the input is drained, or at any of these limits. The delay must
/// outlast one write to each of a thousand receivers. Otherwise it expires while the session waits
/// for its turn, and each write carries fewer stanzas.
const MAX_DELAY: Duration = Duration::from_millis(100);
const MAX_TARGET_BYTES: usize = 48 * 1024;
const MAX_SESSION_BYTES: usize = 4 * 1024 * 1024;
const MAX_NODE_BYTES: usize = 8 * 1024 * 1024;
/// For [`TrafficTracker`], all domains behind uplinks are one receiver.
const UPLINK: usize = usize::MAX;

/// The routing state of one component connection, s2s stream or uplink.
pub(crate) struct RouterSession {
    context: Arc<SessionContext>,
    _open: OpenConnection,
    sender: Arc<Sender>,
    cache: RouteCache,
    traffic: TrafficTracker,
    /// False for a server, which has no open outbox.
    is_component: bool,
    iq_source: Option<Box<IqSource>>,
    presence: PresenceSource,
    epochs: Epochs,
    /// Only for an uplink.
    outstanding: Option<Box<Outstanding>>,
    backpressure: Backpressure,
    /// The number of the last batch, see [`Origin`].
    sent: u64,
    /// When the oldest stanza that is not routed yet was read.
    read_at: Timestamp,
    /// The quorum-read ticket of the current read.
    ticket: u64,
    /// The session has waited for a quorum read since then.
    has_confirmed: bool,
    /// The cache entries with buffered stanzas, in order of first use.
    dirty: Vec<usize>,
    /// Bytes counted in [`SessionContext::buffered`].
    buffered: usize,
}

impl RouterSession {
    pub(super) fn new(context: Arc<SessionContext>, sender: Arc<Sender>) -> Self {
        let is_component = sender.outbox.close_reason().is_none();
        let outbox = is_component.then(|| Arc::clone(&sender.outbox));
        Self {
            _open: context.dispatcher.pending.outboxes.open(),
            cache: RouteCache::new(Arc::clone(&context.cached)),
            is_component,
            iq_source: None,
            presence: context.dispatcher.rejoin.source(outbox),
            epochs: Epochs::default(),
            outstanding: None,
            context,
            sender,
            traffic: TrafficTracker::default(),
            backpressure: Backpressure::default(),
            sent: 0,
            read_at: Timestamp::now(),
            ticket: 0,
            has_confirmed: false,
            dirty: Vec::new(),
            buffered: 0,
        }
    }

    /// Makes the session keep track of its stanzas until they have their outcome.
    pub(super) fn tracked(mut self) -> Self {
        self.outstanding = Some(Box::default());
        self
    }

    pub(super) fn has_outstanding(&self) -> bool {
        self.outstanding
            .as_deref()
            .is_some_and(Outstanding::has_any)
    }

    /// Stops delivering the stanzas that have no outcome, and returns their bounces (contract U13).
    pub(super) fn take_bounces(&mut self) -> Vec<Delivery> {
        let dispatcher = Arc::clone(&self.context.dispatcher);
        let queued = dispatcher.pending.recall(&self.sender).into_iter();
        let queued =
            queued.flat_map(|batch| dispatcher.errors_for(&batch.delivery, Undeliverable::Away));
        let queued = Vec::from_iter(queued);
        let sent = self
            .outstanding
            .as_deref_mut()
            .map(Outstanding::take)
            .unwrap_or_default();
        if !sent.is_empty() {
            self.sender.outbox.fence();
            self.sender = Sender::server(Arc::clone(&self.sender.meter), false);
        }
        let sent = sent.into_iter().flat_map(|(bytes, count)| {
            dispatcher.errors_for(&self.delivery(bytes.into(), count), Undeliverable::PeerGone)
        });
        sent.chain(queued).collect()
    }

    /// The cache entry with a valid route for `stanza`.
    fn cached(&self, to: &[u8], bytes: &[u8], stanza: &Stanza) -> Option<usize> {
        let (slot, generation) = (self.cache.find(to)?, self.context.dispatcher.generation());
        self.cache.entries[slot]
            .is_valid(generation, || domain_of(stanza.sender_in(bytes)))
            .then_some(slot)
    }

    /// Resolves the route between two domains as written, and returns its cache entry.
    async fn resolve(&mut self, from: &[u8], to: &[u8]) -> Option<usize> {
        if self.cache.is_full() {
            self.flush_all().await;
            self.cache = RouteCache::new(Arc::clone(&self.context.cached));
        }
        let slot = self
            .cache
            .find(to)
            .or_else(|| self.cache.insert(to, self.context.dispatcher.generation()))?;
        self.flush_entry(slot).await;
        let (dispatcher, entry) = (&self.context.dispatcher, &mut self.cache.entries[slot]);
        entry.envelope.ticket = self.ticket;
        loop {
            entry.generation = dispatcher.generation();
            let is_ours = dispatcher.resolver.domains.contains(&entry.envelope.to);
            // An s2s stream for one local domain can carry stanzas for another, whose policy may
            // differ.
            let policy = dispatcher
                .cluster
                .topology
                .federation()
                .filter(|it| self.sender.is_outside && it.has_policy_per_host());
            entry.source = (!is_ours || policy.is_some()).then(|| from.into());
            let source = entry
                .source
                .as_ref()
                .and_then(|it| jid::prepared_domain(it).ok());
            let is_denied = policy
                .zip(source.as_ref())
                .is_some_and(|(it, remote)| !it.admits_pair(&entry.envelope.to, remote));
            entry.envelope.from = source.filter(|_| !is_ours);
            entry.route = if is_denied {
                Route::Bounce(Undeliverable::RemoteDenied)
            } else {
                dispatcher.route(&entry.envelope, Some(&self.sender))
            };
            entry.keeps_spans = entry.route.reads_each_stanza();
            if !matches!(entry.route, Route::Queue(Wait::Confirmation))
                || std::mem::replace(&mut self.has_confirmed, true)
            {
                return Some(slot);
            }
            // The next round finds the outcome, if there is one.
            let _outcome = timeout(CONFIRM_TIMEOUT, dispatcher.confirm()).await;
        }
    }

    fn delivery(&mut self, bytes: Bytes, count: u32) -> Delivery {
        self.sent += Origin::STEP;
        let origin = Some(Origin {
            sender: match &mut self.outstanding {
                Some(outstanding) => outstanding.track(&self.sender, &bytes, count),
                None => Arc::clone(&self.sender),
            },
            number: self.sent,
        });
        Delivery {
            bytes,
            count,
            origin,
            receipt: None,
            since: self.read_at,
        }
    }

    /// Appends a run to the buffer of its target. True when that buffer is full.
    fn coalesce(&mut self, slot: usize, target: usize, bytes: &[u8], run: &[Stanza]) -> bool {
        let entry = &mut self.cache.entries[slot];
        let buffers = &mut entry.buffers;
        if buffers.is_empty() {
            self.dirty.push(slot);
        }
        if buffers.len() <= target {
            buffers.resize_with(target + 1, StanzaBuffer::default);
        }
        match entry.keeps_spans {
            true => buffers[target].extend(bytes, run),
            false => buffers[target].extend_bytes(bytes, run),
        }
        buffers[target].len() >= MAX_TARGET_BYTES
    }

    async fn flush_entry(&mut self, slot: usize) {
        let buffers = std::mem::take(&mut self.cache.entries[slot].buffers);
        for (target, buffer) in buffers
            .into_iter()
            .enumerate()
            .filter(|(_, it)| !it.is_empty())
        {
            let delivery = buffer.into_delivery(|bytes, count| self.delivery(bytes, count));
            if let Err((delivery, refusal)) = self.try_send(slot, target, delivery) {
                self.retry_or_queue(slot, delivery, refusal).await;
            }
        }
    }

    async fn flush_all(&mut self) {
        for slot in std::mem::take(&mut self.dirty) {
            self.flush_entry(slot).await;
        }
        self.context
            .buffered
            .fetch_sub(std::mem::take(&mut self.buffered), Ordering::Relaxed);
    }

    /// Sends `delivery` by the cached route of `slot`, if that is still valid.
    fn try_send(
        &mut self,
        slot: usize,
        target: usize,
        delivery: FramedDelivery,
    ) -> Result<(), (Delivery, SendRefusal)> {
        let (dispatcher, entry) = (&self.context.dispatcher, &mut self.cache.entries[slot]);
        match &entry.route {
            Route::Send(targets) if entry.generation == dispatcher.generation() => {
                dispatcher.send(targets, target, entry.generation, &entry.envelope, delivery)?;
                entry.is_stalled = false;
                Ok(())
            }
            Route::Bounce(why) => {
                dispatcher.bounce_framed(&delivery, *why);
                Ok(())
            }
            _ => Err((delivery.into_delivery(), SendRefusal::Stale)),
        }
    }

    fn traffic_pattern(&self, slot: usize) -> TrafficPattern {
        let is_uplink = self.cache.entries[slot].route.uplink().is_some();
        let burst = self.context.dispatcher.pending.limits.sender / 2;
        (self.traffic).traffic(if is_uplink { UPLINK } else { slot }, burst)
    }

    /// Handles a delivery that [`Self::try_send`] refused. A sender with one receiver is blocked
    /// before it queues.
    async fn retry_or_queue(&mut self, slot: usize, delivery: Delivery, mut refusal: SendRefusal) {
        let (context, entry) = (Arc::clone(&self.context), &self.cache.entries[slot]);
        let (dispatcher, is_uplink) = (&context.dispatcher, entry.route.uplink().is_some());
        let traffic = self.traffic_pattern(slot);
        let mut batch = RouteBatch {
            delivery,
            envelope: entry.envelope.clone(),
        };
        batch.envelope.ticket = self.ticket;
        // The reader counts its own buffer, and this the session's copies.
        let mut copies = OutboxShare::new(Arc::clone(&dispatcher.pending.outboxes));
        let is_copy = batch.delivery.bytes.is_unique();
        copies.set(self.buffered.max(if is_copy { batch.len() } else { 0 }));
        let since = Instant::now();
        while let SendRefusal::Blocked(Blocked::Full(sink)) = &refusal {
            let refused = RefusedBatch {
                sink,
                batch: &batch,
                since,
                is_stalled: self.cache.entries[slot].is_stalled,
            };
            let waiting = self
                .backpressure
                .wait_for_sink(&context, &self.sender, refused, traffic);
            match waiting.await {
                BackpressureAction::Retry => {}
                BackpressureAction::Queue => break,
                BackpressureAction::Bounce => {
                    self.cache.entries[slot].is_stalled = true;
                    return dispatcher.bounce(&batch.delivery, Undeliverable::Overloaded);
                }
            }
            // Other domains' queues have come and gone meanwhile. They do not change the route to a
            // sole instance.
            let (entry, now) = (&mut self.cache.entries[slot], dispatcher.generation());
            if !is_uplink
                && entry.generation.routes == now.routes
                && !dispatcher.pending.has_backlog(&entry.envelope.to)
            {
                entry.generation = now;
            }
            (batch.delivery, refusal) = match self.try_send(slot, 0, batch.delivery.into()) {
                Ok(()) => return,
                Err(refused) => refused,
            };
        }
        self.cache.entries[slot].is_stalled = false;
        let batches = if is_uplink {
            dispatcher.recover(batch.delivery).collect()
        } else {
            vec![batch]
        };
        let kind = match refusal {
            SendRefusal::Slow(slow) => QueueKind::Instance(slow),
            _ => QueueKind::Domain,
        };
        let route = &self.cache.entries[slot].route;
        let is_stale = matches!((&refusal, route), (SendRefusal::Stale, Route::Send(_)));
        for batch in batches {
            let unsent = if is_stale {
                dispatcher.try_route(batch)
            } else {
                Some(batch)
            };
            if let Some(batch) = unsent {
                if let Some(outstanding) = &mut self.outstanding {
                    outstanding.is_queueing = true;
                }
                let key = QueueKey {
                    domain: batch.envelope.to.clone(),
                    kind,
                };
                self.backpressure
                    .enqueue(&context, &self.sender, key, batch, traffic)
                    .await;
            }
        }
    }
}

// The slow paths are boxed, so that an idle connection keeps no memory for them.
impl RouteSession for RouterSession {
    async fn route(&mut self, batch: StanzaBatch<'_>) {
        self.feed(batch).await;
        self.flush().await;
    }

    async fn feed(&mut self, StanzaBatch { bytes, stanzas }: StanzaBatch<'_>) {
        let resolver = &self.context.dispatcher.resolver;
        let outbox = &self.sender.outbox;
        let kept = self.context.dispatcher.rejoin.watch_presence(
            &self.context.dispatcher,
            &self.presence,
            bytes,
            stanzas,
        );
        let stanzas = kept.as_deref().unwrap_or(stanzas);
        let send = || IqSource::send(&mut self.iq_source, resolver, outbox, bytes, stanzas);
        let tagged = self.is_component.then(send).flatten();
        let tagged = tagged.map(StanzaBuffer::into_parts);
        if let Some((_, kept)) = tagged.as_ref().filter(|it| it.1.len() < stanzas.len()) {
            let dropped = &self.context.dispatcher.egress.metrics.dropped;
            dropped.add((stanzas.len() - kept.len()) as u64);
        }
        let (stanzas, bytes) = tagged
            .as_ref()
            .map_or((stanzas, bytes), |(bytes, stanzas)| (stanzas, bytes));
        let now = Timestamp::now();
        if self.dirty.is_empty() {
            self.read_at = now;
        }
        (self.ticket, self.has_confirmed) = (self.context.dispatcher.resolver.ticket(), false);
        let (mut rest, mut buffered, mut known) = (stanzas, 0, None);
        while let Some(first) = rest.first() {
            let to = domain_of(first.recipient_in(bytes));
            let slot = match self.cached(to, bytes, first) {
                None => {
                    known = None;
                    Box::pin(self.resolve(domain_of(first.sender_in(bytes)), to)).await
                }
                cached => cached,
            };
            let Some(slot) = slot else {
                let delivery = self.delivery(bytes.slice_ref(first.span.of(bytes)), 1);
                self.context
                    .dispatcher
                    .bounce(&delivery, Undeliverable::UnknownDomain);
                rest = &rest[1..];
                continue;
            };
            let run = StanzaRun::first(&self.cache, slot, known, to, bytes, rest);
            known = run.next;
            let members;
            (members, rest) = rest.split_at(run.len);
            let range = first.span.start as usize..members[run.len - 1].span.end as usize;
            let entry = &mut self.cache.entries[slot];
            entry.envelope.needs_inspection &= !entry.buffers.is_empty();
            entry.envelope.needs_inspection |= run.needs_inspection;
            let is_uplink = entry.route.uplink().is_some();
            if let Route::Send(_) | Route::Queue(_) = entry.route {
                self.traffic
                    .note(if is_uplink { UPLINK } else { slot }, range.len(), now);
                self.traffic.last_stanza = (first.span.end - first.span.start) as usize;
            }
            let is_burst =
                !self.dirty.is_empty() || stanzas.len() >= BURST && run.len < stanzas.len();
            let Some(target) = run.target else {
                self.flush().await;
                let delivery = self.delivery(bytes.slice(range), run.len as u32);
                Box::pin(self.retry_or_queue(slot, delivery, SendRefusal::Stale)).await;
                continue;
            };
            match entry.route {
                Route::Send(_) if is_burst && !is_uplink && range.len() < SHORT_RUN => {
                    buffered += range.len() + usize::from(entry.keeps_spans) * size_of_val(members);
                    if self.coalesce(slot, target, bytes, members) {
                        self.flush().await;
                    }
                }
                Route::Entity => {
                    self.flush().await;
                    let host = &self.cache.entries[slot].envelope.to;
                    Box::pin(entity::respond(
                        &self.context,
                        &self.sender,
                        host,
                        bytes,
                        members,
                    ))
                    .await;
                }
                _ => {
                    if range.len() >= SHORT_RUN {
                        self.flush().await;
                    }
                    let delivery = self.delivery(bytes.slice(range), run.len as u32);
                    let delivery = FramedDelivery::new(delivery, members.to_vec());
                    if let Err((delivery, refusal)) = self.try_send(slot, target, delivery) {
                        Box::pin(self.retry_or_queue(slot, delivery, refusal)).await;
                    }
                }
            }
        }
        if self.is_buffering() {
            self.buffered += buffered;
            let on_node = self.context.buffered.fetch_add(buffered, Ordering::Relaxed);
            if self.buffered >= MAX_SESSION_BYTES
                || on_node >= MAX_NODE_BYTES
                || self.read_at.until(now) >= MAX_DELAY
            {
                self.flush().await;
            }
        }
    }

    fn is_buffering(&self) -> bool {
        !self.dirty.is_empty()
    }

    async fn flush(&mut self) {
        if self.is_buffering() {
            Box::pin(self.flush_all()).await;
        }
    }

    async fn wait_for_receiver(&mut self, to: &[u8]) {
        let slot = self.cache.find(domain_of(to));
        let Some(slot) = slot.filter(|it| !self.cache.entries[*it].is_stalled) else {
            return;
        };
        let (traffic, stanza) = (self.traffic_pattern(slot), self.traffic.last_stanza);
        let entry = &mut self.cache.entries[slot];
        entry.is_stalled =
            !wait_before_reading(&self.context, &self.sender, entry, traffic, stanza).await;
    }

    fn checkpoint(&mut self) -> Weak<Sender> {
        self.epochs.end(&mut self.sender)
    }

    fn next_number(&self) -> u64 {
        self.sent + Origin::STEP
    }

    fn bounce_uncertain(&mut self, StanzaBatch { bytes, stanzas }: StanzaBatch<'_>) {
        let dispatcher = &self.context.dispatcher;
        dispatcher
            .rejoin
            .watch_uncertain(dispatcher, &mut self.presence, bytes, stanzas);
        let xml = stanzas
            .iter()
            .map(|it| it.span.of(bytes))
            .collect::<Vec<_>>()
            .concat();
        let delivery = self.delivery(xml.into(), stanzas.len() as u32);
        self.context
            .dispatcher
            .bounce(&delivery, Undeliverable::Uncertain);
    }

    fn end_uncertain(&mut self) {
        let dispatcher = &self.context.dispatcher;
        dispatcher
            .rejoin
            .end_uncertain(dispatcher, &mut self.presence);
    }

    async fn recall(&mut self) -> Vec<Delivery> {
        let dispatcher = &self.context.dispatcher;
        let recalled = self.epochs.recall(dispatcher, &self.sender).await;
        for Delivery { bytes, .. } in &recalled {
            dispatcher
                .rejoin
                .watch_recalled(dispatcher, &self.presence, bytes);
        }
        let untagged = recalled.into_iter().map(|delivery| {
            let mut delivery = FramedDelivery::from(delivery);
            if let Some(source) = &self.iq_source {
                source.instance.state.lock().untag(&mut delivery);
            }
            delivery.into_delivery()
        });
        untagged.collect()
    }

    fn until_answered(&self) -> Option<impl Future<Output = ()> + Send> {
        self.context
            .dispatcher
            .cluster
            .topology
            .is_last_node()
            .then(|| self.sender.until_answered())
    }
}

impl Drop for RouterSession {
    fn drop(&mut self) {
        self.end_uncertain();
        if let Some(source) = &self.iq_source {
            self.context
                .dispatcher
                .report_open_requests(&source.instance);
        }
        self.context
            .buffered
            .fetch_sub(self.buffered, Ordering::Relaxed);
    }
}
