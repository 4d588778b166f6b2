//! The order in which pending handshakes get a worker: by priority, then round-robin by source.

use std::collections::VecDeque;

use crate::guard::SourceNetwork;
use crate::system::{HashMap, HashSet};

/// Above this many waiting sources, or handshakes of one source, the newest is served first. Under
/// overload the oldest client has timed out before it is served, so FIFO would serve nobody.
const LIFO_THRESHOLD: usize = 32;
/// The replay filter remembers at least this many hellos, and at most twice as many.
const REPLAY_WINDOW: usize = 16 * 1024;
/// Queue length from which cancelled entries are pruned.
const MIN_PRUNE_LEN: usize = 1024;

/// The random value of a `ClientHello` (RFC 8446 §4.1.2). An honest client never repeats one.
pub(super) type ClientRandom = [u8; 32];

/// The priority of a handshake step, highest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HandshakePriority {
    /// Finishes a handshake whose expensive signature is already made.
    Finish,
    /// Starts a handshake.
    Hello,
    /// Starts a handshake with a replayed `ClientHello`.
    Replay,
}

/// Pending work, served round-robin by site (/48) and then by source (/64), so that a source that
/// floods delays only itself (contract G3).
pub(super) struct FairQueue<T> {
    /// Indexed by [`HandshakePriority`].
    by_priority: [NetworkQueues<48, NetworkQueues<64, VecDeque<T>>>; 3],
    waiting: usize,
    /// The length at which to prune next.
    prune_at: usize,
}

/// The recently seen `ClientHello` randoms, in two generations.
#[derive(Default)]
pub(super) struct ReplayFilter {
    current: HashSet<ClientRandom>,
    previous: HashSet<ClientRandom>,
}

/// One subqueue per network with a prefix of `BITS`, served round-robin.
struct NetworkQueues<const BITS: u32, L> {
    /// Each network with pending work, once.
    order: VecDeque<SourceNetwork>,
    waiting: HashMap<SourceNetwork, L>,
}

/// One level of the nested queue.
trait Subqueue: Default {
    type Work;

    fn push(&mut self, source: SourceNetwork, work: Self::Work);

    fn pop(&mut self) -> Option<Self::Work>;

    /// Removes cancelled work and returns the remaining length.
    fn prune(&mut self, is_cancelled: &impl Fn(&Self::Work) -> bool) -> usize;

    fn is_empty(&self) -> bool;
}

// === impl FairQueue ===

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            by_priority: Default::default(),
            waiting: 0,
            prune_at: MIN_PRUNE_LEN,
        }
    }
}

impl<T> FairQueue<T> {
    /// Queues `work` for `source`. Cancelled work is pruned periodically, which bounds the queue to
    /// twice the live entries.
    pub(super) fn push(
        &mut self,
        source: SourceNetwork,
        priority: HandshakePriority,
        work: T,
        is_cancelled: impl Fn(&T) -> bool,
    ) {
        if self.waiting >= self.prune_at {
            let left = self
                .by_priority
                .iter_mut()
                .map(|queues| queues.prune(&is_cancelled));
            self.waiting = left.sum();
            self.prune_at = MIN_PRUNE_LEN.max(2 * self.waiting);
        }
        self.waiting += 1;
        self.by_priority[priority as usize].push(source, work);
    }

    /// Takes the next work item.
    pub(super) fn pop(&mut self) -> Option<T> {
        let work = self.by_priority.iter_mut().find_map(Subqueue::pop)?;
        self.waiting -= 1;
        Some(work)
    }
}

// === impl ReplayFilter ===

impl ReplayFilter {
    /// Records `random` and returns the priority of its handshake.
    pub(super) fn classify(&mut self, random: ClientRandom) -> HandshakePriority {
        if self.current.len() >= REPLAY_WINDOW {
            self.previous = std::mem::take(&mut self.current);
        }
        match self.current.insert(random) && !self.previous.contains(&random) {
            true => HandshakePriority::Hello,
            false => HandshakePriority::Replay,
        }
    }
}

// === impl NetworkQueues ===

impl<const BITS: u32, L> Default for NetworkQueues<BITS, L> {
    fn default() -> Self {
        Self {
            order: VecDeque::new(),
            waiting: HashMap::default(),
        }
    }
}

impl<const BITS: u32, L: Subqueue> Subqueue for NetworkQueues<BITS, L> {
    type Work = L::Work;

    fn push(&mut self, source: SourceNetwork, work: L::Work) {
        let network = source.within(BITS);
        let waiting = self.waiting.entry(network).or_default();
        if waiting.is_empty() {
            self.order.push_back(network);
        }
        waiting.push(source, work);
    }

    fn pop(&mut self) -> Option<L::Work> {
        let is_lifo = self.order.len() > LIFO_THRESHOLD;
        let network = next(&mut self.order)?;
        let waiting = self.waiting.get_mut(&network)?;
        let work = waiting.pop();
        match (waiting.is_empty(), is_lifo) {
            (true, _) => drop(self.waiting.remove(&network)),
            // Requeue at the end opposite to the one that is served.
            (false, true) => self.order.push_front(network),
            (false, false) => self.order.push_back(network),
        }
        work
    }

    fn prune(&mut self, is_cancelled: &impl Fn(&L::Work) -> bool) -> usize {
        let mut left = 0;
        self.waiting.retain(|_, waiting| {
            left += waiting.prune(is_cancelled);
            !waiting.is_empty()
        });
        self.order
            .retain(|network| self.waiting.contains_key(network));
        left
    }

    fn is_empty(&self) -> bool {
        self.order.is_empty()
    }
}

impl<T> Subqueue for VecDeque<T> {
    type Work = T;

    fn push(&mut self, _: SourceNetwork, work: T) {
        self.push_back(work);
    }

    fn pop(&mut self) -> Option<T> {
        next(self)
    }

    fn prune(&mut self, is_cancelled: &impl Fn(&T) -> bool) -> usize {
        self.retain(|work| !is_cancelled(work));
        self.len()
    }

    fn is_empty(&self) -> bool {
        Self::is_empty(self)
    }
}

fn next<T>(waiting: &mut VecDeque<T>) -> Option<T> {
    match waiting.len() > LIFO_THRESHOLD {
        true => waiting.pop_back(),
        false => waiting.pop_front(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    fn from(last: u8) -> SourceNetwork {
        IpAddr::from([192, 0, 2, last]).into()
    }

    fn push(queue: &mut FairQueue<usize>, source: u8, work: usize) {
        queue.push(from(source), HandshakePriority::Hello, work, |_| false);
    }

    fn all(queue: &mut FairQueue<usize>) -> Vec<usize> {
        std::iter::from_fn(|| queue.pop()).collect()
    }

    #[test]
    fn contract_g3_sources_take_turns() {
        let mut queue = FairQueue::default();
        for work in 0..5 {
            push(&mut queue, 1, work);
        }
        push(&mut queue, 2, 10);
        push(&mut queue, 3, 20);
        push(&mut queue, 2, 11);
        assert_eq!(all(&mut queue), [0, 10, 20, 1, 11, 2, 3, 4]);
        assert_eq!(queue.waiting, 0);
    }

    #[test]
    fn contract_g3_a_site_with_many_networks_has_one_turn_in_two() {
        let mut queue = FairQueue::default();
        let from = |site: u16, network: u16| {
            let address = [0x2001, 0xdb8, site, network, 0, 0, 0, 1];
            SourceNetwork::from(IpAddr::from(address))
        };
        for network in 0..1000 {
            queue.push(from(1, network), HandshakePriority::Hello, 1, |_| false);
        }
        for _ in 0..3 {
            queue.push(from(2, 0), HandshakePriority::Hello, 2, |_| false);
        }
        assert_eq!(all(&mut queue)[..6], [1, 2, 1, 2, 1, 2]);
    }

    #[test]
    fn contract_g4_a_long_queue_of_one_source_is_served_newest_first() {
        let mut queue = FairQueue::default();
        for work in 0..1000 {
            push(&mut queue, 1, work);
        }
        assert_eq!(queue.pop(), Some(999));
        let left = all(&mut queue);
        // Every entry is served, in FIFO order once the queue is short.
        assert_eq!(left.len(), 999);
        assert!(left.ends_with(&[30, 31]), "{left:?}");
    }

    #[test]
    fn contract_g4_many_sources_are_served_newest_first_and_none_starves() {
        let mut queue = FairQueue::default();
        for source in 0..200 {
            push(&mut queue, source, source.into());
        }
        for work in [200, 201] {
            push(&mut queue, 200, work);
        }
        assert_eq!([queue.pop(), queue.pop()], [Some(200), Some(199)]);
        let left = all(&mut queue);
        assert_eq!(left.len(), 200);
        assert!(left[160..].contains(&201), "{left:?}");
    }

    #[test]
    fn contract_g3_replayed_hellos_come_last() {
        let mut replays = ReplayFilter::default();
        let mut queue = FairQueue::default();
        for work in 0..10 {
            let priority = replays.classify([7; 32]);
            assert_eq!(priority == HandshakePriority::Replay, work > 0);
            queue.push(from(work), priority, work, |_| false);
        }
        queue.push(from(0), replays.classify([8; 32]), 10, |_| false);
        queue.push(from(0), HandshakePriority::Finish, 11, |_| false);
        assert_eq!([(); 4].map(|()| queue.pop()), [11, 0, 10, 1].map(Some));
        // The filter forgets a hello only after many others.
        for number in 0..10 * REPLAY_WINDOW as u64 {
            let mut random = [0; 32];
            random[..8].copy_from_slice(&number.to_be_bytes());
            assert_eq!(replays.classify(random), HandshakePriority::Hello);
        }
        assert!(replays.current.len() + replays.previous.len() <= 2 * REPLAY_WINDOW);
    }

    #[test]
    fn contract_g3_cancelled_work_is_pruned() {
        let mut queue = FairQueue::default();
        for work in 0..100_000_usize {
            // All but one in a thousand are cancelled.
            let cancelled = |work: &usize| !work.is_multiple_of(1000);
            let priority = [
                HandshakePriority::Finish,
                HandshakePriority::Hello,
                HandshakePriority::Replay,
            ][work % 3];
            queue.push(from((work % 7) as u8), priority, work, cancelled);
            assert!(queue.waiting <= 2 * MIN_PRUNE_LEN);
        }
        let kept = queue.waiting;
        assert_eq!(all(&mut queue).len(), kept);
    }
}
