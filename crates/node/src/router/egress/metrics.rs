//! Counts the outcomes of stanzas.

use strum::VariantArray;

use crate::telemetry::metrics::Count;
use crate::undeliverable::Undeliverable;

/// What the router did with the stanzas of this node's components. Each stanza has exactly one
/// outcome (contract D1), which the peer counts once a link has accepted it.
#[derive(Debug, Default)]
pub(crate) struct RouterMetrics {
    /// Handed to a component on this node.
    pub(crate) to_local: Count,
    /// Handed to the link of another node.
    pub(crate) to_peer: Count,
    /// Handed to an s2s stream or an uplink of this node.
    pub(crate) to_remote: Count,
    /// Handed to a component on this node by another node.
    pub(crate) from_peer: Count,
    /// Handled by the router's own entity.
    pub(crate) to_entity: Count,
    bounced: [Count; Undeliverable::VARIANTS.len()],
    /// Neither delivered nor bounced: errors, iq results, and stanzas whose sender has gone.
    pub(crate) dropped: Count,
    /// Withheld from components of this node by `strict` listeners.
    pub(crate) filtered: Count,
    /// Quorum reads that confirmed a table miss before a bounce or a remote route (contract R7).
    pub(crate) confirmations: Count,
}

impl RouterMetrics {
    /// Counts bounced stanzas.
    pub(crate) fn bounced(&self, why: Undeliverable, stanzas: u64) {
        if let Some(count) = self.bounced.get(why as usize) {
            count.add(stanzas);
        }
    }

    /// The number of bounced stanzas, by reason.
    pub(crate) fn bounces(&self) -> impl Iterator<Item = (Undeliverable, u64)> {
        Undeliverable::VARIANTS
            .iter()
            .copied()
            .zip(self.bounced.iter().map(Count::get))
    }
}
