//! Copies of the stanzas from an uplink's server that have no outcome yet (contract U13).
//!
//! Such a stanza can be in a queue, on a link, at a room's gate or with a writer. Like a resumable
//! client, the session can bounce its copy and fence the original, wherever that is.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Weak};

use switchyard_listener::{Origin, Sender};

/// Queued deliveries share a copy up to this size, so that their queue can merge them.
const MAX_SHARED_BYTES: usize = 16 * 1024;
/// Above this size, stanzas get no copy. They can then bounce only from a pending queue.
const MAX_BYTES: usize = 8 * 1024 * 1024;

#[derive(Default)]
pub(super) struct Outstanding {
    copies: VecDeque<StanzaCopy>,
    /// Their size.
    bytes: usize,
    /// The deliveries until the next sweep.
    until_sweep: usize,
    /// The newest delivery has entered a pending queue.
    pub(super) is_queueing: bool,
    /// The generation of the pending queues at that delivery.
    generation: u64,
    /// The copies with lower origin numbers belong to earlier checkpoints.
    marked: u64,
}

pub(super) struct StanzaCopy {
    /// Only the originals hold this sender, until they have their outcome.
    sender: Weak<Sender>,
    /// Their origin numbers.
    pub(super) numbers: Range<u64>,
    pub(super) bytes: Vec<u8>,
    pub(super) count: u32,
}

impl StanzaCopy {
    fn is_open(&self) -> bool {
        self.sender.strong_count() > 0
    }
}

impl Outstanding {
    /// A delivery whose queue has ended can be stuck elsewhere. If the next shared its copy, it would
    /// bounce although it has arrived.
    pub(super) const fn observe_queues(&mut self, generation: u64) {
        self.is_queueing &= std::mem::replace(&mut self.generation, generation) == generation;
    }

    /// Copies the `count` stanzas of `sender`'s delivery `number`. Returns the sender that it must hold.
    pub(super) fn track(
        &mut self,
        sender: &Arc<Sender>,
        number: u64,
        bytes: &[u8],
        count: u32,
    ) -> Arc<Sender> {
        self.forget_settled();
        if self.bytes > MAX_BYTES {
            return Arc::clone(sender);
        }
        self.bytes += bytes.len();
        if std::mem::take(&mut self.is_queueing)
            && let Some(last) = self.copies.back_mut()
            && last.numbers.end == number
            && last.bytes.len() + bytes.len() <= MAX_SHARED_BYTES
            && let Some(shared) = last.sender.upgrade()
        {
            last.bytes.extend_from_slice(bytes);
            last.count += count;
            last.numbers.end = number + Origin::STEP;
            return shared;
        }
        let own = Arc::new(Sender {
            outbox: Arc::clone(&sender.outbox),
            meter: Arc::clone(&sender.meter),
            is_outside: sender.is_outside,
        });
        self.copies.push_back(StanzaCopy {
            sender: Arc::downgrade(&own),
            numbers: number..number + Origin::STEP,
            bytes: bytes.to_vec(),
            count,
        });
        own
    }

    /// Takes amortised constant time, also while the oldest stanza is stuck.
    fn forget_settled(&mut self) {
        while let Some(settled) = self.copies.pop_front_if(|copy| !copy.is_open()) {
            self.bytes -= settled.bytes.len();
        }
        self.until_sweep = self.until_sweep.saturating_sub(1);
        if self.until_sweep == 0 {
            self.copies.retain(StanzaCopy::is_open);
            self.bytes = self.copies.iter().map(|copy| copy.bytes.len()).sum();
            self.until_sweep = self.copies.len() / 4;
        }
    }

    /// The markers of the copies since the previous call. Later deliveries start a new copy.
    pub(super) fn checkpoint(&mut self, next_number: u64) -> Vec<Weak<Sender>> {
        self.is_queueing = false;
        let first = std::mem::replace(&mut self.marked, next_number);
        let newest = self.copies.iter().rev();
        let new = newest.take_while(|copy| copy.numbers.start >= first);
        new.map(|copy| Weak::clone(&copy.sender)).collect()
    }

    pub(super) fn has_any(&self) -> bool {
        self.copies.iter().any(StanzaCopy::is_open)
    }

    /// The stanzas without an outcome, in order.
    pub(super) fn take(&mut self) -> Vec<StanzaCopy> {
        let copies = std::mem::take(self).copies;
        copies.into_iter().filter(StanzaCopy::is_open).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_g3_the_copies_are_bounded() {
        let (sender, mut outstanding) = (
            Sender::server(Arc::default(), false),
            Outstanding::default(),
        );
        let stanza = vec![0; MAX_BYTES / 4];
        let _open = [(); 20].map(|()| outstanding.track(&sender, 0, &stanza, 1));
        assert_eq!(outstanding.take().len(), 5);
    }

    #[test]
    fn contract_u13_deliveries_share_a_copy_only_while_their_queue_lasts() {
        let sender = Sender::server(Arc::default(), false);
        for (generation, bounced) in [(0, 2), (1, 1)] {
            let mut outstanding = Outstanding::default();
            let _stuck = outstanding.track(&sender, 0, b"a", 1);
            outstanding.is_queueing = true;
            outstanding.observe_queues(generation);
            drop(outstanding.track(&sender, Origin::STEP, b"b", 1));
            let copy = &outstanding.take()[0];
            assert_eq!(copy.count, bounced);
            assert_eq!(copy.numbers, 0..Origin::STEP * u64::from(bounced));
        }
    }

    #[test]
    fn contract_u13_exactly_the_stanzas_without_an_outcome_are_kept() {
        let sender = Sender::server(Arc::default(), false);
        for seed in 0..50 {
            let mut random = fastrand::Rng::with_seed(seed);
            let (mut outstanding, mut open) = (Outstanding::default(), Vec::new());
            let _stuck = outstanding.track(&sender, 0, &[0], 1);
            for number in 1..=u8::MAX {
                open.push((
                    number,
                    outstanding.track(&sender, number.into(), &[number], 1),
                ));
                while open.len() > random.usize(..8) {
                    open.remove(random.usize(..open.len()));
                }
                assert!(outstanding.copies.len() <= 12, "seed {seed}");
            }
            let numbers = [0]
                .into_iter()
                .chain(open.iter().map(|(number, _)| *number));
            let expected = Vec::from_iter(numbers.map(|number| (vec![number], 1)));
            let kept = outstanding.take().into_iter();
            let kept = Vec::from_iter(kept.map(|copy| (copy.bytes, copy.count)));
            assert_eq!(kept, expected, "seed {seed}");
        }
    }
}
