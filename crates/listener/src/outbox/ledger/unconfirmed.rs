//! The stage after TCP's acknowledgement, for a peer whose application confirms stanzas by probes
//! or pings.
//!
//! Receipts and flow control follow TCP, so they do not wait for that. This node bounces what is
//! left here at the end.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::flow::Budget;
use crate::outbox::account::{OutboxAccount, Share};
use crate::outbox::compactor::Compactor;
use crate::outbox::{Delivery, Sender};

/// Stanzas that the peer's TCP has acknowledged, and its application has not.
pub(crate) struct Unconfirmed(Mutex<State>);

struct State {
    /// Each delivery with the stream's stanza count at its end.
    entries: VecDeque<(Delivery, u64)>,
    size: usize,
    confirmed: u64,
    is_enabled: bool,
    /// See [`Unconfirmed::set_lossy`].
    is_lossy: bool,
    compactor: Compactor,
    share: Share,
}

impl Unconfirmed {
    pub(crate) fn new(account: Arc<OutboxAccount>) -> Self {
        Self(Mutex::new(State {
            entries: VecDeque::new(),
            size: 0,
            confirmed: 0,
            is_enabled: true,
            is_lossy: false,
            compactor: Compactor::default(),
            share: Share::new(account),
        }))
    }

    /// Keeps a delivery without a receipt. `end` is the stream's stanza count at its end.
    pub(super) fn keep(&self, mut delivery: Delivery, end: u64) {
        let state = &mut *self.0.lock();
        if !state.is_enabled || end <= state.confirmed || delivery.count == 0 {
            return;
        }
        // A sender waits until no delivery holds its `Arc`, so this delivery gets a separate one.
        if let Some(origin) = &mut delivery.origin {
            let Sender {
                outbox,
                meter,
                is_outside,
            } = &*origin.sender;
            let last = state
                .entries
                .back()
                .and_then(|(it, _)| Some(&it.origin.as_ref()?.sender));
            let same = last.filter(|it| Arc::ptr_eq(&it.outbox, outbox)).cloned();
            origin.sender = same.unwrap_or_else(|| {
                let (outbox, meter) = (Arc::clone(outbox), Arc::clone(meter));
                Arc::new(Sender {
                    outbox,
                    meter,
                    is_outside: *is_outside,
                })
            });
        }
        delivery.bytes = state.compactor.compact(delivery.bytes);
        state.size += size_of_entry(&delivery);
        state.entries.push_back((delivery, end));
        let limit = state.budget().unconfirmed_limit(state.is_lossy);
        state.drop_while(|size, _| size > limit);
    }

    /// Records that the peer has handled the first `stanzas` of the stream.
    pub(crate) fn confirm(&self, stanzas: u64) {
        let state = &mut *self.0.lock();
        (state.confirmed, state.is_enabled) = (state.confirmed.max(stanzas), true);
        state.drop_while(|_, end| end <= stanzas);
    }

    /// While this stage is disabled, TCP's acknowledgement is final.
    pub(crate) fn set_enabled(&self, is_enabled: bool) {
        let state = &mut *self.0.lock();
        state.is_enabled = is_enabled;
        state.drop_while(|_, _| !is_enabled);
    }

    /// While the writer cannot pause, the oldest stanzas beyond the budget count as delivered.
    pub(crate) fn set_lossy(&self, is_lossy: bool) {
        self.0.lock().is_lossy = is_lossy;
    }

    pub(crate) fn size(&self) -> usize {
        self.0.lock().size
    }

    /// Whether the stanzas that TCP has yet to acknowledge could exceed the limit or the budget.
    pub(crate) fn is_full(&self) -> bool {
        let state = self.0.lock();
        !state.budget().may_await_probe(state.size)
    }

    /// Whether there is room for `stanzas` with a total of `bytes`, and for another batch.
    pub(crate) fn has_room(&self, stanzas: u64, bytes: u64) -> bool {
        let size = bytes + stanzas * size_of::<(Delivery, u64)>() as u64;
        self.0.lock().budget().may_await_ping(size)
    }

    pub(crate) fn take(&self) -> Vec<Delivery> {
        let state = &mut *self.0.lock();
        state.size = 0;
        state.share.set(0);
        state.entries.drain(..).map(|(it, _)| it).collect()
    }
}

impl State {
    fn budget(&self) -> Budget {
        self.share.account().budget()
    }

    /// Drops the oldest entry while `test` accepts the total size and the entry's end.
    fn drop_while(&mut self, test: impl Fn(usize, u64) -> bool) {
        while let Some((first, _)) = self.entries.pop_front_if(|(_, end)| test(self.size, *end)) {
            self.size -= size_of_entry(&first);
        }
        if self.entries.is_empty() {
            self.entries.shrink_to_fit();
            self.compactor.shrink();
        }
        self.share.set(self.size);
    }
}

fn size_of_entry(delivery: &Delivery) -> usize {
    delivery.bytes.len() + size_of::<(Delivery, u64)>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flow::MAX_UNCONFIRMED;
    use crate::outbox::{Origin, Outbox};
    use crate::settings::OutboxLimits;

    #[test]
    fn contract_u7_the_newest_unconfirmed_stanzas_are_kept_without_holding_their_sender() {
        let account = Arc::<OutboxAccount>::default();
        let unconfirmed = Unconfirmed::new(Arc::clone(&account));
        let sender = Sender::new(Arc::new(Outbox::new(OutboxLimits::default())));
        let keep = |number| {
            let origin = Some(Origin {
                sender: Arc::clone(&sender),
                number,
            });
            let bytes = vec![b' '; MAX_UNCONFIRMED / 5].into();
            unconfirmed.keep(
                Delivery {
                    origin,
                    ..Delivery::reply(bytes, 1)
                },
                number,
            );
        };
        let numbers = || -> Vec<_> {
            unconfirmed
                .take()
                .iter()
                .map(|it| it.origin.as_ref().unwrap().number)
                .collect()
        };
        (1..=3).for_each(keep);
        assert_eq!(Arc::strong_count(&sender), 1);
        unconfirmed.confirm(2);
        assert!(!unconfirmed.is_full());
        assert_eq!(numbers(), [3]);
        unconfirmed.confirm(4);
        keep(4);
        assert_eq!(account.held(), 0);
        (5..=10).for_each(keep);
        assert!(unconfirmed.is_full() && account.held() <= MAX_UNCONFIRMED);
        assert_eq!(numbers(), [7, 8, 9, 10]);
    }

    #[test]
    fn contract_g3_peers_that_never_confirm_stay_within_the_budget() {
        const STANZA: [u8; 4096] = [b' '; 4096];
        for can_pause in [true, false] {
            let account = Arc::new(OutboxAccount::new(4 << 20));
            let peers = [(); 20].map(|()| Unconfirmed::new(Arc::clone(&account)));
            for peer in &peers {
                peer.set_lossy(!can_pause);
                let has_room = |count: &u64| !can_pause || peer.has_room(*count, count * 4096);
                for count in (1..200).take_while(has_room) {
                    peer.keep(Delivery::reply(STANZA.to_vec().into(), 1), count);
                }
                assert!(peer.size() > 0);
            }
            assert_eq!(account.excess(), 0);
        }
    }
}
