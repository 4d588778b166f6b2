use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use switchyard_listener::{Delivery, Domain, Timestamp};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::awaited::{Awaited, Instance, SlowInstance};
use super::lane::Lane;
use super::queue::{Queue, SenderKey, sender_of};

/// A queue for each domain whose component cannot take its stanzas now, and for each instance that is slow where
/// there are several. As long as there is one, all newer stanzas for them go into it: nothing overtakes (contract D2).
#[derive(Debug, Default)]
pub(crate) struct WaitingRoom {
    limits: WaitingLimits,
    generation: AtomicU64,
    inner: Mutex<Inner>,
    /// Notified when there may be room again.
    room: Notify,
}

/// How much may wait, in bytes of stanzas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WaitingLimits {
    /// On this node.
    pub(crate) node: usize,
    /// For one domain.
    pub(crate) domain: usize,
    /// Of what one connection has sent.
    pub(crate) sender: usize,
}

/// What waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct WaitingTotal {
    /// For how many domains.
    pub(crate) domains: usize,
    /// How many stanzas.
    pub(crate) stanzas: u64,
    /// Their bytes.
    pub(crate) bytes: usize,
}

/// What waits for one domain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Waiting {
    /// The domain.
    pub(crate) domain: Domain,
    /// How many stanzas.
    pub(crate) stanzas: u64,
    /// Their bytes.
    pub(crate) bytes: usize,
    /// Since when there has been something.
    pub(crate) since: Instant,
    /// When the oldest of them came to this node.
    pub(crate) oldest: Option<Timestamp>,
    /// The most bytes of them that one connection has sent, and its name.
    pub(crate) largest_sender: Option<(usize, String)>,
}

#[derive(Debug, Default)]
struct Inner {
    queues: HashMap<Awaited, Queue>,
    /// The instances that have a queue of their own.
    slow: HashMap<Domain, Vec<SlowInstance>>,
    senders: HashMap<SenderKey, usize>,
    bytes: usize,
}

/// So much of each sender may wait as long as there is any room: the last quarter is for nothing else
/// (contract G3).
const LITTLE: usize = 64 * 1024;

impl Default for WaitingLimits {
    fn default() -> Self {
        Self {
            node: 256 * 1024 * 1024,
            domain: 128 * 1024 * 1024,
            sender: 64 * 1024 * 1024,
        }
    }
}

// === what goes in ===

impl WaitingRoom {
    /// An empty one.
    pub(crate) fn new(limits: WaitingLimits) -> Self {
        Self {
            limits,
            ..Self::default()
        }
    }

    /// How much may wait.
    pub(crate) fn limits(&self) -> WaitingLimits {
        self.limits
    }

    /// Goes up when a domain begins to have a queue, and when it ends.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Whether stanzas for `awaited` have to wait behind others.
    pub(crate) fn holds(&self, awaited: &Awaited) -> bool {
        self.inner.lock().queues.contains_key(awaited)
    }

    /// Puts a run behind all that its connection has sent before. True if that begins a queue: then the
    /// caller sees to it that somebody attends to it, until [`Self::end`].
    ///
    /// # Errors
    ///
    /// Gives it back if there is no room.
    pub(crate) fn add(&self, awaited: &Awaited, delivery: Delivery) -> Result<bool, Delivery> {
        let mut inner = self.inner.lock();
        if !inner.has_room(awaited, &delivery, self.limits) {
            return Err(delivery);
        }
        Ok(self.put(&mut inner, awaited, delivery, Lane::push))
    }

    /// Whether there is room for a reply, wherever it comes from: all of them take half of the room at most, or
    /// whoever asks and goes, again and again, would leave nothing to others (contract G3).
    pub(crate) fn takes_reply(&self, reply: &Delivery) -> bool {
        self.inner.lock().takes_reply(reply, self.limits)
    }

    /// Takes in what was on its way and has come back, before everything newer. There is always room for
    /// that: what is on its way is bounded. True as in [`Self::add`].
    pub(crate) fn take_back(
        &self,
        awaited: &Awaited,
        delivery: Delivery,
        refusal: Option<Instance>,
    ) -> bool {
        let mut inner = self.inner.lock();
        let has_begun = self.put(&mut inner, awaited, delivery, Lane::insert);
        if let (Some(refusal), Some(queue)) = (refusal, inner.queues.get_mut(awaited))
            && !queue.refusals.contains(&refusal)
        {
            queue.refusals.push(refusal);
        }
        has_begun
    }

    /// Puts what [`Self::next`] gave behind all that waits for somebody else. True as in [`Self::add`].
    pub(crate) fn hand_on(&self, awaited: &Awaited, delivery: Delivery) -> bool {
        let mut inner = self.inner.lock();
        self.put(&mut inner, awaited, delivery, Lane::push)
    }

    fn put(
        &self,
        inner: &mut Inner,
        awaited: &Awaited,
        delivery: Delivery,
        put: fn(&mut Lane, Delivery),
    ) -> bool {
        inner.count(&delivery);
        if let Some(queue) = inner.queues.get_mut(awaited) {
            queue.add(delivery, put);
            return false;
        }
        let mut queue = Queue::new();
        queue.add(delivery, put);
        inner.queues.insert(awaited.clone(), queue);
        if let Some(instance) = awaited.slow {
            let slow = inner.slow.entry(awaited.domain.clone());
            slow.or_default().push(instance);
        }
        self.generation.fetch_add(1, Ordering::Release);
        true
    }

    /// Ready when there may be room for a run that there was none for.
    pub(crate) async fn wait_for_room(&self, awaited: &Awaited, delivery: &Delivery) {
        loop {
            let mut room = pin!(self.room.notified());
            // Registered before the look, so that no change between the two is missed.
            room.as_mut().enable();
            if self.inner.lock().has_room(awaited, delivery, self.limits) {
                return;
            }
            room.await;
        }
    }
}

// === what comes out ===

impl WaitingRoom {
    /// Takes out what is next for `awaited`.
    pub(crate) fn next(&self, awaited: &Awaited) -> Option<Delivery> {
        let mut inner = self.inner.lock();
        let next = inner.queues.get_mut(awaited)?.next()?;
        inner.discount(&next);
        drop(inner);
        self.room.notify_waiters();
        Some(next)
    }

    /// Puts back what [`Self::next`] gave last, or the rest of it.
    pub(crate) fn put_back(&self, awaited: &Awaited, delivery: Delivery) {
        let mut inner = self.inner.lock();
        self.put(&mut inner, awaited, delivery, Lane::put_back);
    }

    /// How many connections have something in the queue of `awaited`.
    pub(crate) fn senders(&self, awaited: &Awaited) -> usize {
        let inner = self.inner.lock();
        inner.queues.get(awaited).map_or(0, Queue::senders)
    }

    /// Ends the queue of `awaited` if nothing is in it.
    pub(crate) fn end(&self, awaited: &Awaited) -> bool {
        let mut inner = self.inner.lock();
        if !inner.queues.get(awaited).is_none_or(Queue::is_empty) {
            return false;
        }
        inner.queues.remove(awaited);
        if let Some(instance) = awaited.slow {
            inner.forget_slow(&awaited.domain, instance);
        }
        self.generation.fetch_add(1, Ordering::Release);
        drop(inner);
        self.room.notify_waiters();
        true
    }

    /// The component of `awaited` has taken something, though not yet enough for more.
    pub(crate) fn note_progress(&self, awaited: &Awaited) {
        if let Some(queue) = self.inner.lock().queues.get_mut(awaited) {
            queue.progress += 1;
        }
    }

    /// Changes as long as the component of `awaited` takes anything.
    pub(crate) fn progress(&self, awaited: &Awaited) -> u64 {
        let inner = self.inner.lock();
        inner.queues.get(awaited).map_or(0, |queue| queue.progress)
    }

    /// Nothing but replies waits for `awaited`.
    pub(crate) fn has_replies_alone(&self, awaited: &Awaited) -> bool {
        let inner = self.inner.lock();
        let queue = inner.queues.get(awaited);
        queue.is_none_or(Queue::has_replies_alone)
    }

    /// The instances of `domain` that have a queue of their own.
    pub(crate) fn slow_instances(&self, domain: &Domain) -> Vec<SlowInstance> {
        let inner = self.inner.lock();
        inner.slow.get(domain).cloned().unwrap_or_default()
    }

    /// Who has refused stanzas for `awaited` since its queue began.
    pub(crate) fn refusals(&self, awaited: &Awaited) -> Vec<Instance> {
        let inner = self.inner.lock();
        let queue = inner.queues.get(awaited);
        queue.map_or_else(Vec::new, |queue| queue.refusals.clone())
    }

    /// What waits for each domain at this moment, the largest queue first.
    pub(crate) fn queues(&self) -> Vec<Waiting> {
        let mut domains: HashMap<Domain, Waiting> = HashMap::new();
        for (awaited, queue) in &self.inner.lock().queues {
            let domain = domains.entry(awaited.domain.clone());
            let waiting = domain.or_insert_with(|| Waiting {
                domain: awaited.domain.clone(),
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

    /// What waits at this moment.
    pub(crate) fn total(&self) -> WaitingTotal {
        let inner = self.inner.lock();
        let of_domains = inner.queues.keys().filter(|it| it.slow.is_none());
        let domains = of_domains.map(|it| &it.domain).chain(inner.slow.keys());
        WaitingTotal {
            domains: domains.collect::<HashSet<_>>().len(),
            stanzas: inner.queues.values().map(|queue| queue.stanzas).sum(),
            bytes: inner.bytes,
        }
    }
}

// === impl Inner ===

impl Inner {
    fn has_room(&self, awaited: &Awaited, delivery: &Delivery, limits: WaitingLimits) -> bool {
        let more = delivery.bytes.len();
        let for_domain = self.queues.get(awaited).map_or(0, |queue| queue.bytes);
        let of_sender = self.senders.get(&sender_of(delivery)).copied();
        let of_sender = of_sender.unwrap_or_default();
        // Replies, which nobody waits for, are bounded by where they go.
        let (present, most) = match delivery.is_reply() {
            true if !self.takes_reply(delivery, limits) => return false,
            true => (for_domain, (limits.node / 2 - of_sender) / 2),
            false => (of_sender, limits.sender),
        };
        // The more waits, the less of it may be one sender's: some who write to a dead server leave room.
        let left = (limits.node / 4 * 3).saturating_sub(self.bytes);
        let most = most.min(left / 2).max(LITTLE);
        // One run always may, however long it is.
        let fits = |present: usize, most: usize| present == 0 || present + more <= most;
        fits(for_domain, limits.domain) && fits(present, most) && fits(self.bytes, limits.node)
    }

    fn takes_reply(&self, reply: &Delivery, limits: WaitingLimits) -> bool {
        let present = self.senders.get(&None).copied().unwrap_or_default();
        present + reply.bytes.len() <= limits.node / 2
    }

    fn count(&mut self, delivery: &Delivery) {
        let bytes = delivery.bytes.len();
        self.bytes += bytes;
        *self.senders.entry(sender_of(delivery)).or_default() += bytes;
    }

    fn discount(&mut self, delivery: &Delivery) {
        let (bytes, sender) = (delivery.bytes.len(), sender_of(delivery));
        self.bytes -= bytes;
        if let Some(of_sender) = self.senders.get_mut(&sender) {
            *of_sender -= bytes;
            if *of_sender == 0 {
                self.senders.remove(&sender);
            }
        }
    }

    fn forget_slow(&mut self, domain: &Domain, instance: SlowInstance) {
        if let Some(slow) = self.slow.get_mut(domain) {
            slow.retain(|other| *other != instance);
            if slow.is_empty() {
                self.slow.remove(domain);
            }
        }
    }
}
