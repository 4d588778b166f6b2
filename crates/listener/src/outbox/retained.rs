//! Written stanzas that the peer's TCP has not acknowledged (contract D1).

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::account::{OutboxAccount, Share};
use super::queue::Delivery;
use super::receipt::Progress;
use super::write_batch::advance_behind;

/// Shorter deliveries are copied, because a slice keeps its whole read buffer allocated.
const COPIED_BELOW: usize = 16 * 1024;

/// Deliveries by their position in the stream, which counts bytes before encryption.
pub(crate) struct Retained {
    entries: VecDeque<Entry>,
    /// The bytes of the short deliveries, in order.
    copies: VecDeque<u8>,
    acknowledged: u64,
    size: usize,
    share: Share,
}

struct Entry {
    /// Its `bytes` are empty if they were copied.
    delivery: Delivery,
    copied: usize,
    end: u64,
}

impl Entry {
    fn size(&self) -> usize {
        self.delivery.bytes.len() + self.copied + size_of::<Self>()
    }
}

impl Retained {
    /// Starts at position `acknowledged`, and charges its contents to `account`.
    pub(crate) const fn new(account: Arc<OutboxAccount>, acknowledged: u64) -> Self {
        Self {
            entries: VecDeque::new(),
            copies: VecDeque::new(),
            acknowledged,
            size: 0,
            share: Share::new(account),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The bytes charged to the account.
    pub(crate) const fn size(&self) -> usize {
        self.size
    }

    /// Adds a delivery that ends at position `end`.
    pub(crate) fn push(&mut self, mut delivery: Delivery, end: u64) {
        let mut copied = 0;
        if delivery.bytes.len() < COPIED_BELOW {
            copied = delivery.bytes.len();
            self.copies.extend(&std::mem::take(&mut delivery.bytes));
        }
        let entry = Entry {
            delivery,
            copied,
            end,
        };
        self.size += entry.size();
        self.share.set(self.size);
        self.entries.push_back(entry);
    }

    /// Drops the deliveries that end at or before `position`.
    pub(crate) fn acknowledge(&mut self, position: u64) {
        self.acknowledged = self.acknowledged.max(position);
        let mut copied = 0;
        while let Some(entry) = self.entries.pop_front_if(|it| it.end <= self.acknowledged) {
            copied += entry.copied;
            self.size -= entry.size();
        }
        self.copies.drain(..copied);
        self.share.set(self.size);
    }

    /// Frees the memory that [`Self::size`] does not count: spare capacity and shared read buffers.
    pub(crate) fn shrink(&mut self) {
        self.entries.shrink_to_fit();
        self.copies.shrink_to_fit();
        for Entry { delivery, .. } in &mut self.entries {
            if !delivery.bytes.is_unique() {
                delivery.bytes = Bytes::copy_from_slice(&delivery.bytes);
            }
        }
    }

    /// The stanzas with at least one unacknowledged byte.
    pub(crate) fn into_unacknowledged(self) -> Vec<Delivery> {
        let mut copies = Bytes::from(Vec::from(self.copies));
        let restore = |entry: Entry| {
            let mut delivery = entry.delivery;
            if entry.copied > 0 {
                delivery.bytes = copies.split_to(entry.copied);
            }
            let missing = entry.end.saturating_sub(self.acknowledged) as usize;
            if let Some(arrived @ 1..) = delivery.bytes.len().checked_sub(missing) {
                let arrived = advance_behind(Progress::default(), &delivery, arrived);
                drop(delivery.take_first(arrived));
            }
            (delivery.count > 0).then_some(delivery)
        };
        self.entries.into_iter().filter_map(restore).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_d1_a_stanza_is_retained_until_its_last_byte_is_acknowledged() {
        let long = format!("<iq id='{}'/>", "x".repeat(COPIED_BELOW));
        let stanzas = [
            "<iq id='0'/>",
            "<iq id='1'/>",
            &long,
            "<iq id='3'/>",
            "<iq id='4'/>",
        ];
        for count in 1..=stanzas.len() {
            for missing in [0, 1] {
                let account = Arc::<OutboxAccount>::default();
                let mut retained = Retained::new(Arc::clone(&account), 0);
                let mut end = 0;
                for run in stanzas.chunks(2) {
                    end += run.concat().len() as u64;
                    retained.push(Delivery::reply(run.concat().into(), run.len() as u32), end);
                }
                assert!(account.held() > long.len());
                retained.acknowledge((stanzas[..count].concat().len() - missing) as u64);
                retained.shrink();
                let rest = retained.into_unacknowledged();
                let rest: Vec<u8> = rest.into_iter().flat_map(|it| it.bytes).collect();
                assert_eq!(rest, stanzas[count - missing..].concat().as_bytes());
                assert_eq!(account.held(), 0);
            }
        }
    }
}
