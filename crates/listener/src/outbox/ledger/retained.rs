//! Compact storage for a ledger's written deliveries, and the search for stanza boundaries in a
//! partly acknowledged one.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::takeover::Takeover;
use super::unconfirmed::Unconfirmed;
use crate::outbox::Delivery;
use crate::outbox::account::{OutboxAccount, Share};
use crate::outbox::receipt::{Progress, Receipt};
use crate::xmpp::xml::{Framer, Limits};

/// Shorter deliveries are copied, because a slice keeps its whole read buffer allocated.
pub(super) const COPIED_BELOW: usize = 16 * 1024;

/// A position in the output stream. Bytes are counted before encryption.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct StreamPosition {
    pub(super) bytes: u64,
    pub(super) stanzas: u64,
}

impl StreamPosition {
    /// Whether either count has reached `end`.
    pub(super) const fn covers(self, end: Self) -> bool {
        end.bytes <= self.bytes || end.stanzas <= self.stanzas
    }
}

pub(super) struct Retained {
    entries: VecDeque<Entry>,
    /// The bytes of the short deliveries, in order.
    copies: VecDeque<u8>,
    /// How many entries have a receipt.
    receipts: usize,
    /// The byte position after the newest delivery from a resumable client.
    resumable_end: u64,
    size: usize,
    share: Share,
}

struct Entry {
    /// Its `bytes` are empty if they were copied.
    delivery: Delivery,
    copied: usize,
    end: StreamPosition,
}

impl Entry {
    fn size(&self) -> usize {
        self.delivery.bytes.len() + self.copied + size_of::<Self>()
    }

    fn start(&self) -> StreamPosition {
        StreamPosition {
            bytes: self.end.bytes - (self.delivery.bytes.len() + self.copied) as u64,
            stanzas: self.end.stanzas - u64::from(self.delivery.count),
        }
    }
}

impl Retained {
    pub(super) const fn new(account: Arc<OutboxAccount>) -> Self {
        Self {
            entries: VecDeque::new(),
            copies: VecDeque::new(),
            receipts: 0,
            resumable_end: 0,
            size: 0,
            share: Share::new(account),
        }
    }

    /// The bytes charged to the account. Zero only if it is empty.
    pub(super) const fn size(&self) -> usize {
        self.size
    }

    /// The size of the largest delivery. Takes linear time.
    pub(super) fn largest(&self) -> usize {
        self.entries.iter().map(Entry::size).max().unwrap_or(0)
    }

    const fn has_receipts(&self) -> bool {
        self.receipts > 0
    }

    /// Whether another node or a resumable client waits for an acknowledgement.
    pub(super) fn is_awaited(&self) -> bool {
        let oldest = self.entries.front();
        self.has_receipts() || oldest.is_some_and(|it| it.end.bytes <= self.resumable_end)
    }

    pub(super) fn push(&mut self, mut delivery: Delivery, end: StreamPosition, may_copy: bool) {
        let mut copied = 0;
        if may_copy && delivery.bytes.len() < COPIED_BELOW {
            copied = delivery.bytes.len();
            self.copies.extend(&std::mem::take(&mut delivery.bytes));
        }
        self.receipts += usize::from(delivery.receipt.is_some());
        let sender = delivery.origin.as_ref().map(|origin| &origin.sender);
        if sender.is_some_and(|sender| sender.outbox.resumable_stream().is_some()) {
            self.resumable_end = end.bytes;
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

    /// Drops the acknowledged deliveries and confirms their receipts. True if there were any.
    /// They go to `next` if there is one, and must not have been copied then.
    pub(super) fn release(
        &mut self,
        acknowledged: StreamPosition,
        next: Option<&Unconfirmed>,
    ) -> bool {
        let (before, mut copied) = (self.size, 0);
        while let Some(mut entry) = self.entries.pop_front_if(|it| acknowledged.covers(it.end)) {
            copied += entry.copied;
            self.size -= entry.size();
            if let Some(receipt) = entry.delivery.receipt.take() {
                self.receipts -= 1;
                receipt.written();
            }
            if let Some(next) = next {
                next.keep(entry.delivery, entry.end.stanzas);
            }
        }
        self.copies.drain(..copied);
        self.share.set(self.size);
        self.size < before
    }

    /// Drops the replies. True if there were any.
    pub(super) fn forget_replies(&mut self) -> bool {
        let (before, mut copies) = (self.size, std::mem::take(&mut self.copies));
        self.entries.retain(|entry| {
            let copy = copies.drain(..entry.copied);
            match entry.delivery.is_reply() {
                true => self.size -= entry.size(),
                false => self.copies.extend(copy),
            }
            !entry.delivery.is_reply()
        });
        self.share.set(self.size);
        self.size < before
    }

    /// The receipts of the deliveries that end after byte `position`.
    pub(super) fn receipts_after(&self, position: u64) -> impl Iterator<Item = &Receipt> {
        let newest = self.entries.iter().rev();
        newest
            .take_while(move |it| self.has_receipts() && it.end.bytes > position)
            .filter_map(|it| it.delivery.receipt.as_ref())
    }

    /// Confirms the receipts that `is_valid` accepts, and keeps their deliveries.
    pub(super) fn confirm_receipts(
        &mut self,
        takeover: &mut Takeover,
        mut is_valid: impl FnMut(&Receipt) -> bool,
    ) {
        for Entry { delivery, .. } in &mut self.entries {
            if let Some(receipt) = delivery.receipt.take_if(|it| is_valid(it)) {
                self.receipts -= 1;
                takeover.add(&receipt);
                receipt.written();
            }
        }
    }

    /// The receipt, bytes and start of the oldest delivery, if it has a receipt.
    pub(super) fn oldest_with_receipt(&self) -> Option<(&Receipt, Bytes, StreamPosition)> {
        let entry = self.entries.front()?;
        let receipt = entry.delivery.receipt.as_ref()?;
        let bytes = match entry.copied {
            0 => entry.delivery.bytes.clone(),
            copied => self.copies.range(..copied).copied().collect(),
        };
        Some((receipt, bytes, entry.start()))
    }

    /// Frees spare capacity and shared read buffers.
    pub(super) fn shrink(&mut self) {
        self.entries.shrink_to_fit();
        self.copies.shrink_to_fit();
        for Entry { delivery, .. } in &mut self.entries {
            if !delivery.bytes.is_unique() {
                delivery.bytes = Bytes::copy_from_slice(&delivery.bytes);
            }
        }
    }

    /// The deliveries, each with its start.
    pub(super) fn into_deliveries(self) -> impl Iterator<Item = (Delivery, StreamPosition)> {
        let mut copies = Bytes::from(Vec::from(self.copies));
        self.entries.into_iter().map(move |mut entry| {
            let start = entry.start();
            if entry.copied > 0 {
                entry.delivery.bytes = copies.split_to(entry.copied);
            }
            (entry.delivery, start)
        })
    }
}

/// The acknowledged stanzas in `bytes`, which begin at `start`. Those in `known` need no parsing.
pub(super) fn acknowledged_part(
    bytes: &[u8],
    start: StreamPosition,
    known: Progress,
    acknowledged: StreamPosition,
) -> Progress {
    let end = |part: Progress| StreamPosition {
        bytes: start.bytes + part.bytes as u64,
        stanzas: start.stanzas + u64::from(part.stanzas),
    };
    let known_end = end(known);
    if acknowledged.bytes <= known_end.bytes && acknowledged.stanzas <= known_end.stanzas {
        return known;
    }
    scan(bytes, known, |part| acknowledged.covers(end(part)))
}

/// Extends `part` by one whole stanza of `bytes` at a time, while the result `fits`.
pub(super) fn scan(bytes: &[u8], mut part: Progress, fits: impl Fn(Progress) -> bool) -> Progress {
    let mut framer = Framer::for_stanzas(Limits::forwarded());
    let mut found = Vec::with_capacity(1);
    loop {
        framer.read_elements(bytes.get(part.bytes..).unwrap_or_default(), 1, &mut found);
        let longer = found.pop().map(|stanza| Progress {
            stanzas: part.stanzas + 1,
            bytes: part.bytes + stanza.span.end as usize,
        });
        match longer.filter(|it| fits(*it)) {
            Some(longer) => part = longer,
            None => return part,
        }
    }
}
