//! Routes the stanzas of one connection. `feed` takes each read through these steps:
//!
//! 1. Rooms see its presence, and its iq requests get their tags (`source`).
//! 2. `lookup` finds the route of the next stanza, in the `cache` or from the resolver.
//! 3. `read` takes the run of adjacent stanzas that share this route.
//! 4. The run is copied for `coalescing`, answered by the `entity`, or goes on to `sending`.
//! 5. If the receiver is full, `backpressure` blocks the sender or queues the run.

mod backpressure;
mod cache;
mod coalescing;
mod context;
mod entity;
mod epochs;
mod lookup;
mod outstanding;
mod read;
mod sending;
mod source;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use switchyard_listener::jid::{self, domain_of};
use switchyard_listener::{
    Delivery, OpenConnection, Origin, Outbox, RouteSession, Sender, Stanza, StanzaBatch, Timestamp,
};

use self::backpressure::{Backpressure, TrafficTracker, wait_before_reading};
use self::cache::RouteCache;
pub(crate) use self::context::SessionContext;
use self::epochs::Epochs;
use self::outstanding::Outstanding;
use self::read::{ReadCursor, RoutedRun};
use self::source::IqSource;
use super::route::Route;
use crate::rooms::{Element, RoomSource};
use crate::stanzas::FramedDelivery;
use crate::undeliverable::Undeliverable;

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
    rooms: RoomSource,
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
        Self {
            _open: context.dispatcher.pending.outboxes.open(),
            cache: RouteCache::new(Arc::clone(&context.cached)),
            is_component,
            iq_source: None,
            rooms: context.dispatcher.rejoin.source(&sender.outbox),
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

    /// The outbox that identifies its stanzas.
    pub(super) fn origin(&self) -> Arc<Outbox> {
        Arc::clone(&self.sender.outbox)
    }

    /// Like [`Self::has_outstanding`], for a session that is not tracked and has no checkpoints.
    pub(super) fn has_untracked_outstanding(&self) -> bool {
        Arc::strong_count(&self.sender) > 1
    }

    /// Whether a stanza of a tracked session has no outcome yet.
    pub(super) fn has_outstanding(&self) -> bool {
        self.outstanding
            .as_deref()
            .is_some_and(Outstanding::has_any)
    }

    /// Stops delivering the stanzas that have no outcome, and returns their bounces (contract U13).
    pub(super) fn take_bounces(&mut self) -> Vec<Delivery> {
        let dispatcher = Arc::clone(&self.context.dispatcher);
        let queued = dispatcher.pending.recall(&self.sender.outbox).into_iter();
        let queued =
            queued.flat_map(|batch| dispatcher.errors_for(&batch.delivery, Undeliverable::Away));
        let queued = Vec::from_iter(queued);
        let sent = self
            .outstanding
            .as_deref_mut()
            .map(Outstanding::take)
            .unwrap_or_default();
        if !sent.is_empty() {
            // The others can still bounce, for example if their receiver hangs (contract B6).
            let numbers = sent.iter().map(|copy| copy.numbers.clone());
            self.sender.outbox.fence_ranges(numbers);
            self.sender = Sender::server(Arc::clone(&self.sender.meter), false);
        }
        let sent = sent.into_iter().flat_map(|copy| {
            let delivery = self.delivery(copy.bytes.into(), copy.count);
            dispatcher.errors_for(&delivery, Undeliverable::PeerGone)
        });
        sent.chain(queued).collect()
    }

    /// Shows the rooms their stanzas. Returns the remaining ones, if they keep any back.
    fn watch_rooms(&self, bytes: &Bytes, stanzas: &[Stanza]) -> Option<Vec<Stanza>> {
        let dispatcher = &self.context.dispatcher;
        (dispatcher.rejoin).watch(dispatcher, &self.rooms, (bytes, stanzas))
    }

    /// Notes if a component joins a room behind an uplink, which a gap can remove it from (contract U6).
    fn watch_joins(&self, bytes: &[u8], stanzas: &[Stanza]) {
        let (resolver, outbox) = (&self.context.dispatcher.resolver, &self.sender.outbox);
        let is_remote = |join: &Stanza| {
            let room = jid::prepared_domain(join.recipient_in(bytes));
            room.is_ok_and(|room| !resolver.domains.contains(&room))
        };
        let mut joins = stanzas
            .iter()
            .filter(|stanza| Element(bytes, stanza).is_join());
        if self.is_component && joins.any(is_remote) {
            outbox.note_room_join();
        }
    }

    /// Passes a component's iqs to its instance. Returns all stanzas, if it tags or drops any.
    fn tag_iqs(&mut self, bytes: &[u8], stanzas: &[Stanza]) -> Option<(Bytes, Vec<Stanza>)> {
        if !self.is_component {
            return None;
        }
        let dispatcher = &self.context.dispatcher;
        let (resolver, outbox) = (&dispatcher.resolver, &self.sender.outbox);
        let tagged = IqSource::send(&mut self.iq_source, resolver, outbox, bytes, stanzas)?;
        let (bytes, kept) = tagged.into_parts();
        if kept.len() < stanzas.len() {
            let dropped = stanzas.len() - kept.len();
            dispatcher.egress.metrics.dropped.add(dropped as u64);
        }
        Some((bytes, kept))
    }

    fn begin_read<'a>(&mut self, bytes: &'a Bytes, stanzas: &'a [Stanza]) -> ReadCursor<'a> {
        let now = Timestamp::now();
        if !self.is_buffering() {
            self.read_at = now;
        }
        self.ticket = self.context.dispatcher.resolver.ticket();
        self.has_confirmed = false;
        ReadCursor::new(bytes, stanzas, now)
    }

    fn bounce_unknown(&mut self, stanza: Bytes) {
        let delivery = self.delivery(stanza, 1);
        self.context
            .dispatcher
            .bounce(&delivery, Undeliverable::UnknownDomain);
    }

    /// Responds to a run for a served host, behind all earlier stanzas.
    async fn respond(&mut self, run: &RoutedRun<'_>) {
        self.flush().await;
        let host = &self.cache.entries[run.slot].envelope.to;
        entity::respond(&self.context, &self.sender, host, run.buffer, run.stanzas).await;
    }

    fn delivery(&mut self, bytes: Bytes, count: u32) -> Delivery {
        self.sent += Origin::STEP;
        let origin = Some(Origin {
            sender: match &mut self.outstanding {
                Some(outstanding) => {
                    outstanding.observe_queues(self.context.dispatcher.pending.generation());
                    outstanding.track(&self.sender, self.sent, &bytes, count)
                }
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
            is_direct_reply: false,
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
        self.watch_joins(bytes, stanzas);
        let kept = self.watch_rooms(bytes, stanzas);
        let stanzas = kept.as_deref().unwrap_or(stanzas);
        let tagged = self.tag_iqs(bytes, stanzas);
        let mut read = match &tagged {
            Some((bytes, stanzas)) => self.begin_read(bytes, stanzas),
            None => self.begin_read(bytes, stanzas),
        };
        while let Some((first, to)) = read.peek() {
            let slot = match self.cached_route(to, read.bytes, first) {
                None => Box::pin(self.resolve_route(to, &mut read, first)).await,
                cached => cached,
            };
            let Some(slot) = slot else {
                self.bounce_unknown(read.take_one());
                continue;
            };
            let run = read.take_run(&mut self.cache, slot, to);
            self.note_traffic(&run, read.at);
            match (&self.cache.entries[slot].route, run.target) {
                (_, None) => Box::pin(self.queue_run(&run)).await,
                (Route::Entity, _) => Box::pin(self.respond(&run)).await,
                (Route::Send(_), Some(target)) if self.should_coalesce(&read, &run) => {
                    let is_full = self.coalesce(&mut read, &run, target);
                    if is_full {
                        self.flush().await;
                    }
                }
                (_, Some(target)) => self.send_run(&run, target).await,
            }
        }
        let is_due = self.count_coalesced(&read);
        if is_due {
            self.flush().await;
        }
    }

    fn stop_blocking(&mut self) {
        self.traffic.is_closing = true;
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
        let Some(slot) = slot.filter(|slot| !self.cache.entries[*slot].is_stalled) else {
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

    fn checkpoints(&mut self) -> Vec<Weak<Sender>> {
        let next_number = self.next_number();
        let outstanding = self.outstanding.as_deref_mut();
        let mut markers = outstanding.map_or_else(Vec::new, |it| it.checkpoint(next_number));
        markers.push(self.checkpoint());
        markers
    }

    fn next_number(&self) -> u64 {
        self.sent + Origin::STEP
    }

    fn bounce_uncertain(&mut self, StanzaBatch { bytes, stanzas }: StanzaBatch<'_>) {
        let kept = self.watch_rooms(bytes, stanzas);
        let stanzas = kept.as_deref().unwrap_or(stanzas);
        let xml = stanzas
            .iter()
            .map(|stanza| stanza.span.of(bytes))
            .collect::<Vec<_>>()
            .concat();
        let delivery = self.delivery(xml.into(), stanzas.len() as u32);
        self.context
            .dispatcher
            .bounce(&delivery, Undeliverable::Uncertain);
    }

    async fn recall(&mut self) -> Vec<Delivery> {
        let dispatcher = &self.context.dispatcher;
        let recalled = self.epochs.recall(dispatcher, &self.sender).await;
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
