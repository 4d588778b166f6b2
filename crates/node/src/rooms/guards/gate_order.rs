//! Restores the order of the stanzas that have waited at an earlier gate (contract D2).
//!
//! When an instance ends or moves, the stanzas at its gates are routed again, as are those that
//! have left a gate and are still unwritten. Newer ones can reach the next gate first. So the node
//! tells the others which stanzas it had.

use switchyard_listener::Delivery;

use crate::rooms::join::{Join, JoinPhase};

/// Further stanzas of a join keep their order of arrival.
const MAX_STANZAS: usize = 256;

/// The stanzas that have waited for one join. The greater value is the later one.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GateOrder {
    /// How often the join had moved when they left their gate.
    pub(crate) moves: u32,
    /// Oldest first.
    pub(crate) checksums: Vec<u32>,
}

impl GateOrder {
    /// Whether its stanzas can still come to a gate of `join`. That includes an accepted join, if
    /// the instance was already ending and did not get them.
    pub(crate) fn applies_to(&self, join: &Join) -> bool {
        match join.phase {
            JoinPhase::Replayed => true,
            JoinPhase::Requested | JoinPhase::Joined => {
                self.moves >= join.location.moves && !self.checksums.is_empty()
            }
            JoinPhase::Refused => false,
        }
    }

    pub(crate) fn contains(&self, stanza: &[u8]) -> bool {
        self.checksums.contains(&checksum(stanza))
    }

    /// Appends those of `stanzas` that it does not have yet.
    pub(super) fn extend<'a>(&mut self, stanzas: impl IntoIterator<Item = &'a [u8]>) {
        let mut unmatched = self.unmatched();
        let new = stanzas
            .into_iter()
            .filter(|stanza| take_position(&mut unmatched, stanza).is_none());
        self.checksums.extend(new.map(checksum));
        self.checksums.truncate(MAX_STANZAS);
    }

    /// Puts the `stanzas` that it has ahead of the others, and forgets them.
    pub(super) fn restore(&mut self, stanzas: &mut Vec<Delivery>) {
        let mut unmatched = self.unmatched();
        let mut placed = Vec::from_iter(
            stanzas
                .drain(..)
                .map(|stanza| (take_position(&mut unmatched, &stanza.bytes), stanza)),
        );
        placed.sort_by_key(|(position, _)| position.unwrap_or(usize::MAX));
        stanzas.extend(placed.into_iter().map(|(_, stanza)| stanza));
        self.checksums = unmatched.into_iter().flatten().collect();
    }

    fn unmatched(&self) -> Vec<Option<u32>> {
        self.checksums
            .iter()
            .take(MAX_STANZAS)
            .copied()
            .map(Some)
            .collect()
    }
}

/// Each entry matches once, because a user can send the same stanza again.
fn take_position(unmatched: &mut [Option<u32>], stanza: &[u8]) -> Option<usize> {
    let wanted = checksum(stanza);
    unmatched
        .iter_mut()
        .position(|entry| entry.take_if(|known| *known == wanted).is_some())
}

pub(super) fn checksum(stanza: &[u8]) -> u32 {
    crc32fast::hash(stanza)
}
