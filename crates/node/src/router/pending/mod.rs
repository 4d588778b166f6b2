//! Queues for stanzas whose receiver is slow, restarting or moving (contract D2, D4, P2). No I/O.

mod chunks;
mod queue;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use switchyard_listener::flow::{Ceiling, PendingBudget, PendingLoad};
use switchyard_listener::system::{HashMap, HashSet};
use switchyard_listener::{Domain, Outbox, OutboxAccount, Timestamp};
use tokio::sync::Notify;
use tokio::time::Instant;

use self::queue::{Queue, SenderKey, SenderLane, key_of_outbox, sender_of};
use super::batch::{Envelope, RouteBatch};
use super::route::RouteSink;
use crate::config::WaitingLimits;
use crate::peer::{ConnectionRef, InstanceSetHash};

/// Starts the worker of a new queue, which the `Notify` wakes. Called with the queues locked.
type StartWorker = Box<dyn Fn(QueueKey, Arc<Notify>) + Send + Sync>;

/// One queue for each domain that cannot take its stanzas now, and one for each slow instance among
/// several. While a queue exists, newer stanzas join it (contract D2).
pub(crate) struct PendingQueues {
    pub(crate) limits: WaitingLimits,
    /// The outbox budget. Its excess counts against a [`Ceiling`].
    pub(crate) outboxes: Arc<OutboxAccount>,
    generation: AtomicU64,
    inner: Mutex<Inner>,
    /// Notified when there may be room again.
    room: Notify,
    start_worker: StartWorker,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct QueueKey {
    pub(crate) domain: Domain,
    pub(crate) kind: QueueKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum QueueKind {
    /// For the whole domain.
    Domain,
    /// For one of several instances, which is slow or awaited.
    Instance(SlowInstance),
    /// For responses to an instance that this node does not know. Nothing waits behind them.
    Orphans,
}

/// One of several instances, with the set of instances under which it was chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct SlowInstance {
    pub(crate) connection: ConnectionRef,
    pub(crate) set_hash: InstanceSetHash,
}

/// What routing needs to know about the queues of a domain.
pub(crate) struct QueueState {
    pub(crate) has_backlog: bool,
    /// Instances that returned stanzas because they have ended. The table may still list them.
    pub(crate) ended: Vec<ConnectionRef>,
    /// When the last of them did.
    pub(crate) ended_at: Option<Instant>,
    pub(crate) slow: Vec<SlowInstance>,
    /// Older batches have returned, so the queues of slow instances must merge with them first.
    pub(crate) must_merge: bool,
}

/// The totals of all pending queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct QueueTotals {
    /// The number of domains with a queue.
    pub(crate) domains: usize,
    pub(crate) stanzas: u64,
    pub(crate) bytes: usize,
}

/// The statistics of one domain's pending queues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct QueueStatus {
    pub(crate) domain: Domain,
    pub(crate) stanzas: u64,
    pub(crate) bytes: usize,
    /// When the oldest of the queues was created.
    pub(crate) since: Instant,
    /// When the oldest stanza arrived at this node.
    pub(crate) oldest: Option<Timestamp>,
    /// The bytes and the name of the connection that has the most queued.
    pub(crate) largest_sender: Option<(usize, String)>,
}

#[derive(Default)]
struct Inner {
    queues: HashMap<QueueKey, Queue>,
    /// The instances that have a queue of their own.
    slow: HashMap<Domain, Vec<SlowInstance>>,
    /// See [`QueueState::must_merge`].
    must_merge: HashSet<Domain>,
    senders: HashMap<SenderKey, usize>,
    bytes: usize,
    /// How many queues have found their receiver full.
    blocked: usize,
}

impl From<Domain> for QueueKey {
    fn from(domain: Domain) -> Self {
        Self {
            domain,
            kind: QueueKind::Domain,
        }
    }
}

impl PendingQueues {
    pub(crate) fn new(
        limits: WaitingLimits,
        outboxes: Arc<OutboxAccount>,
        start_worker: StartWorker,
    ) -> Self {
        Self {
            limits,
            outboxes,
            generation: AtomicU64::new(0),
            inner: Mutex::default(),
            room: Notify::new(),
            start_worker,
        }
    }

    /// Increases when a queue starts or ends, and when older batches return to one.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    pub(crate) fn contains(&self, key: &QueueKey) -> bool {
        self.inner.lock().queues.contains_key(key)
    }

    pub(crate) fn has_backlog(&self, domain: &Domain) -> bool {
        self.contains(&domain.clone().into())
    }

    /// Whether replies that were created by `time` are queued.
    pub(crate) fn has_replies_until(&self, time: Timestamp) -> bool {
        let inner = self.inner.lock();
        let mut oldest = inner.queues.values().filter_map(Queue::oldest_reply);
        oldest.any(|it| it.earlier(time) == it)
    }

    pub(crate) fn state(&self, domain: &Domain) -> QueueState {
        let inner = self.inner.lock();
        let queue = inner.queues.get(&domain.clone().into());
        QueueState {
            has_backlog: queue.is_some(),
            ended: queue.map(|it| it.ended.clone()).unwrap_or_default(),
            ended_at: queue.and_then(|it| it.ended_at),
            must_merge: inner.must_merge.contains(domain),
            slow: inner.slow.get(domain).cloned().unwrap_or_default(),
        }
    }

    /// Whether stanzas for full receivers have used up their room.
    pub(crate) fn is_above(&self, ceiling: Ceiling) -> bool {
        self.budget(&self.inner.lock()).is_above(ceiling)
    }

    fn budget(&self, inner: &Inner) -> PendingBudget {
        PendingBudget {
            limit: self.limits.node,
            domain_limit: self.limits.domain,
            sender_limit: self.limits.sender,
            queued: inner.bytes,
            blocked_queues: inner.blocked,
            outboxes: self.outboxes.budget(),
        }
    }

    fn admits(&self, inner: &Inner, ceiling: Ceiling, key: &QueueKey, batch: &RouteBatch) -> bool {
        let (budget, load) = (self.budget(inner), inner.load(key, batch));
        match batch.delivery.is_reply() {
            true => budget.admits_reply(load, batch.len()),
            false => budget.admits(load, batch.len(), ceiling),
        }
    }

    /// Appends a new batch. Returns it if there is no room.
    #[must_use]
    pub(crate) fn push_below(
        &self,
        ceiling: Ceiling,
        key: &QueueKey,
        batch: RouteBatch,
    ) -> Option<RouteBatch> {
        let mut inner = self.inner.lock();
        if !self.admits(&inner, ceiling, key, &batch) {
            return Some(batch);
        }
        // The instance's older batches may just have moved to the domain's queue.
        let domain_key = QueueKey::from(key.domain.clone());
        let key = if inner.queues.contains_key(&domain_key) {
            &domain_key
        } else {
            key
        };
        if let Some(queue) = inner
            .queues
            .get(key)
            .filter(|it| it.lane(sender_of(&batch)).is_none())
        {
            queue.wake.notify_one();
        }
        self.put(&mut inner, key, batch, SenderLane::push);
        None
    }

    /// Inserts a returned batch ahead of newer ones. Batches in flight are bounded, so only replies
    /// can be refused.
    #[must_use]
    pub(crate) fn take_back(
        &self,
        batch: RouteBatch,
        ended: Option<ConnectionRef>,
    ) -> Option<RouteBatch> {
        let mut inner = self.inner.lock();
        let key = QueueKey::from(batch.envelope.to.clone());
        let (budget, load) = (self.budget(&inner), inner.load(&key, &batch));
        if batch.delivery.is_reply() && !budget.takes_reply_back(load, batch.len()) {
            return Some(batch);
        }
        let queue = self.put(&mut inner, &key, batch, SenderLane::insert);
        if let Some(ended) = ended.filter(|it| !queue.ended.contains(it)) {
            queue.ended.push(ended);
            queue.ended_at = Some(Instant::now());
        }
        if inner.slow.contains_key(&key.domain) {
            inner.must_merge.insert(key.domain.clone());
        }
        self.changed(&inner, &key.domain);
        None
    }

    /// Moves a popped batch to the queue of a slow instance. Returns it if the generation is no
    /// longer `seen`.
    #[must_use]
    pub(crate) fn divert(
        &self,
        slow: SlowInstance,
        batch: RouteBatch,
        seen: u64,
    ) -> Option<RouteBatch> {
        let mut inner = self.inner.lock();
        if self.generation() != seen {
            return Some(batch);
        }
        let key = QueueKey {
            domain: batch.envelope.to.clone(),
            kind: QueueKind::Instance(slow),
        };
        // It may be old. Merging would give newer stanzas its number, ahead of those that the
        // instance can still return.
        self.put(&mut inner, &key, batch, SenderLane::insert);
        None
    }

    /// Moves popped responses to the domain's [`QueueKind::Orphans`] queue.
    pub(crate) fn park(&self, batch: RouteBatch) {
        let key = QueueKey {
            domain: batch.envelope.to.clone(),
            kind: QueueKind::Orphans,
        };
        self.put(&mut self.inner.lock(), &key, batch, SenderLane::insert);
    }

    /// Takes the batches from the connection of `outbox` out of all queues.
    pub(crate) fn recall(&self, outbox: &Arc<Outbox>) -> Vec<RouteBatch> {
        let (mut inner, sender) = (self.inner.lock(), key_of_outbox(outbox));
        if !inner.senders.contains_key(&sender) {
            return Vec::new();
        }
        let batches: Vec<_> = inner
            .queues
            .values_mut()
            .flat_map(|it| it.take_lane(sender))
            .collect();
        batches.iter().for_each(|it| inner.discount(it));
        self.room.notify_waiters();
        batches
    }

    /// Takes the router's own replies out of all queues, if `select` accepts their envelope.
    pub(crate) fn recall_replies(&self, select: impl Fn(&Envelope) -> bool) -> Vec<RouteBatch> {
        let (mut inner, mut recalled) = (self.inner.lock(), Vec::new());
        for queue in inner.queues.values_mut() {
            for batch in queue.take_lane(None) {
                match select(&batch.envelope) {
                    true => recalled.push(batch),
                    false => queue.add(batch, SenderLane::push),
                }
            }
        }
        recalled.iter().for_each(|batch| inner.discount(batch));
        self.room.notify_waiters();
        recalled
    }

    /// Ends the queue of a slow instance and moves its batches to the queue of the domain.
    pub(crate) fn dissolve(&self, key: &QueueKey) {
        let mut inner = self.inner.lock();
        let (mut queue, domain_key) = (inner.remove(key), key.domain.clone().into());
        while let Some(batch) = queue.as_mut().and_then(Queue::next) {
            inner.discount(&batch);
            self.put(&mut inner, &domain_key, batch, SenderLane::put_back);
        }
        self.changed(&inner, &key.domain);
        self.room.notify_waiters();
    }

    /// Takes the next batch. Senders take turns.
    pub(crate) fn pop(&self, key: &QueueKey) -> Option<RouteBatch> {
        let mut inner = self.inner.lock();
        let batch = inner.queues.get_mut(key)?.next()?;
        inner.discount(&batch);
        Some(batch)
    }

    /// Wakes waiting senders after a popped batch was sent or bounced.
    pub(crate) fn note_room(&self) {
        self.room.notify_waiters();
    }

    /// Puts back a popped batch, or a part of it. Returns the number of senders in the queue.
    pub(crate) fn put_back(&self, key: &QueueKey, batch: RouteBatch) -> usize {
        let mut inner = self.inner.lock();
        let queue = self.put(&mut inner, key, batch, SenderLane::put_back);
        if !std::mem::replace(&mut queue.is_examined, true) && queue.blocked_on.is_none() {
            self.room.notify_waiters();
        }
        queue.senders()
    }

    /// Ends the queue if it is empty.
    pub(crate) fn end(&self, key: &QueueKey) -> bool {
        let mut inner = self.inner.lock();
        if !inner.queues.get(key).is_none_or(Queue::is_empty) {
            return false;
        }
        inner.remove(key);
        self.changed(&inner, &key.domain);
        self.room.notify_waiters();
        true
    }

    fn put<'a>(
        &self,
        inner: &'a mut Inner,
        key: &QueueKey,
        batch: RouteBatch,
        put: fn(&mut SenderLane, RouteBatch),
    ) -> &'a mut Queue {
        inner.bytes += batch.len();
        *inner.senders.entry(sender_of(&batch)).or_default() += batch.len();
        let queue = inner.queues.entry(key.clone()).or_insert_with(|| {
            let queue = Queue::new();
            if let QueueKind::Instance(slow) = key.kind {
                inner.slow.entry(key.domain.clone()).or_default().push(slow);
            }
            self.generation.fetch_add(1, Ordering::Release);
            (self.start_worker)(key.clone(), Arc::clone(&queue.wake));
            queue
        });
        queue.add(batch, put);
        queue
    }

    /// Invalidates cached routes and wakes the workers of `domain`.
    fn changed(&self, inner: &Inner, domain: &Domain) {
        self.generation.fetch_add(1, Ordering::Release);
        let instances = inner
            .slow
            .get(domain)
            .into_iter()
            .flatten()
            .copied()
            .map(QueueKind::Instance);
        for kind in instances.chain([QueueKind::Domain, QueueKind::Orphans]) {
            if let Some(queue) = inner.queues.get(&QueueKey {
                domain: domain.clone(),
                kind,
            }) {
                queue.wake.notify_one();
            }
        }
    }

    /// Waits until [`Self::push_below`] would take `batch`.
    pub(crate) async fn wait_for_room(&self, key: &QueueKey, batch: &RouteBatch, ceiling: Ceiling) {
        loop {
            let room = self.room.notified();
            if self.admits(&self.inner.lock(), ceiling, key, batch) {
                return;
            }
            room.await;
        }
    }

    pub(crate) fn note_blocked(&self, key: &QueueKey, sink: &RouteSink) {
        let inner = &mut *self.inner.lock();
        if let Some(queue) = inner.queues.get_mut(key) {
            inner.blocked += usize::from(queue.blocked_on.replace(sink.clone()).is_none());
        }
    }

    /// Changes while the queue's receiver reads anything.
    pub(crate) fn progress(&self, key: &QueueKey) -> Option<u64> {
        let sink = self.inner.lock().queues.get(key)?.blocked_on.clone()?;
        Some(sink.progress())
    }

    /// A snapshot for each domain, the largest queue first.
    pub(crate) fn queues(&self) -> Vec<QueueStatus> {
        let mut domains: HashMap<Domain, QueueStatus> = HashMap::default();
        for (key, queue) in &self.inner.lock().queues {
            let domain = domains.entry(key.domain.clone());
            let waiting = domain.or_insert_with(|| QueueStatus {
                domain: key.domain.clone(),
                stanzas: 0,
                bytes: 0,
                since: queue.since,
                oldest: None,
                largest_sender: None,
            });
            waiting.stanzas += queue.stanzas;
            waiting.bytes += queue.bytes;
            waiting.largest_sender = waiting.largest_sender.take().max(queue.largest_sender());
            waiting.since = waiting.since.min(queue.since);
            waiting.oldest = waiting
                .oldest
                .into_iter()
                .chain(queue.oldest())
                .reduce(Timestamp::earlier);
        }
        let mut queues: Vec<_> = domains.into_values().collect();
        queues.sort_by_key(|queue| Reverse(queue.bytes));
        queues
    }

    pub(crate) fn total(&self) -> QueueTotals {
        let inner = self.inner.lock();
        let domains = inner.queues.keys().map(|it| &it.domain);
        QueueTotals {
            domains: domains.collect::<HashSet<_>>().len(),
            stanzas: inner.queues.values().map(|queue| queue.stanzas).sum(),
            bytes: inner.bytes,
        }
    }
}

impl Inner {
    /// What the queue `key` and the sender of `batch` hold.
    fn load(&self, key: &QueueKey, batch: &RouteBatch) -> PendingLoad {
        let (queue, sender) = (self.queues.get(key), sender_of(batch));
        let lane = queue.and_then(|queue| queue.lane(sender));
        PendingLoad {
            queue: queue.map_or(0, |queue| queue.bytes),
            sender: self.senders.get(&sender).copied().unwrap_or_default(),
            lane: lane.map_or(0, |lane| lane.bytes),
            may_be_full: queue
                .is_some_and(|queue| queue.blocked_on.is_some() || !queue.is_examined),
        }
    }

    fn discount(&mut self, batch: &RouteBatch) {
        let sender = sender_of(batch);
        self.bytes -= batch.len();
        if let Some(sender_bytes) = self.senders.get_mut(&sender) {
            *sender_bytes -= batch.len();
            if *sender_bytes == 0 {
                self.senders.remove(&sender);
            }
        }
    }

    fn remove(&mut self, key: &QueueKey) -> Option<Queue> {
        if let Some(slow) = self.slow.get_mut(&key.domain) {
            slow.retain(|it| QueueKind::Instance(*it) != key.kind);
            if slow.is_empty() {
                self.slow.remove(&key.domain);
                self.must_merge.remove(&key.domain);
            }
        }
        let queue = self.queues.remove(key)?;
        self.blocked -= usize::from(queue.blocked_on.is_some());
        Some(queue)
    }
}
