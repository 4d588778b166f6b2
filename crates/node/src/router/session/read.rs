//! Cuts the stanzas of one read into runs, each a slice of the read buffer with one target.

use std::ops::Range;

use bytes::Bytes;
use switchyard_listener::jid::domain_of;
use switchyard_listener::{Stanza, Timestamp};

use super::cache::{RouteCache, StanzaRun};

/// How far a session has got with one read.
pub(super) struct ReadCursor<'a> {
    pub(super) bytes: &'a Bytes,
    pub(super) at: Timestamp,
    /// The number of stanzas in the whole read.
    pub(super) count: usize,
    /// The memory that coalescing has taken for this read.
    pub(super) coalesced: usize,
    /// The target of the next stanza, if the previous run has found it.
    pub(super) next_target: Option<usize>,
    rest: &'a [Stanza],
}

/// One or more adjacent stanzas with their route.
pub(super) struct RoutedRun<'a> {
    /// The cache entry of the route.
    pub(super) slot: usize,
    /// See [`StanzaRun::target`].
    pub(super) target: Option<usize>,
    pub(super) is_for_uplink: bool,
    pub(super) stanzas: &'a [Stanza],
    /// The whole read buffer, of which the run covers `range`.
    pub(super) buffer: &'a Bytes,
    pub(super) range: Range<usize>,
}

impl<'a> ReadCursor<'a> {
    pub(super) fn new(bytes: &'a Bytes, stanzas: &'a [Stanza], at: Timestamp) -> Self {
        Self {
            bytes,
            at,
            count: stanzas.len(),
            coalesced: 0,
            next_target: None,
            rest: stanzas,
        }
    }

    /// The next stanza, and its destination domain as written.
    pub(super) fn peek(&self) -> Option<(&'a Stanza, &'a [u8])> {
        let first = self.rest.first()?;
        Some((first, domain_of(first.recipient_in(self.bytes))))
    }

    /// Takes the stanza that [`Self::peek`] has returned.
    pub(super) fn take_one(&mut self) -> Bytes {
        let stanza = self.bytes.slice_ref(self.rest[0].span.of(self.bytes));
        self.rest = &self.rest[1..];
        stanza
    }

    /// Takes the longest run that starts with that stanza, whose domain `to` has the entry `slot`.
    pub(super) fn take_run(
        &mut self,
        cache: &mut RouteCache,
        slot: usize,
        to: &[u8],
    ) -> RoutedRun<'a> {
        let run = StanzaRun::first(cache, slot, self.next_target, to, self.bytes, self.rest);
        let (stanzas, rest) = self.rest.split_at(run.len);
        self.rest = rest;
        self.next_target = run.next;
        // The envelope also stands for the stanzas that the entry is still coalescing.
        let entry = &mut cache.entries[slot];
        entry.envelope.needs_inspection &= !entry.buffers.is_empty();
        entry.envelope.needs_inspection |= run.needs_inspection;
        RoutedRun {
            slot,
            target: run.target,
            is_for_uplink: entry.route.uplink().is_some(),
            stanzas,
            buffer: self.bytes,
            range: stanzas[0].span.start as usize..stanzas[run.len - 1].span.end as usize,
        }
    }
}
