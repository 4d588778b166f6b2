use strum::VariantArray;

use crate::telemetry::metrics::Count;
use crate::undeliverable::Undeliverable;

/// What the router did with the stanzas of this node's components. Every stanza ends up in exactly
/// one of these (contract D1), or in a peer's, once a link has taken it.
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
    /// Answered or taken by the router's own entity.
    pub(crate) to_entity: Count,
    bounced: [Count; Undeliverable::VARIANTS.len()],
    /// Not delivered and, being errors or iq results, not to be answered, or with nobody left to
    /// answer to.
    pub(crate) dropped: Count,
    /// Withheld from components of this node by `strict` listeners.
    pub(crate) filtered: Count,
    /// Misses that were confirmed with the registry before an answer (contract R7).
    pub(crate) confirmations: Count,
}

impl RouterMetrics {
    /// Counts stanzas that were answered with an error.
    pub(crate) fn bounced(&self, why: Undeliverable, stanzas: u64) {
        if let Some(count) = self.bounced.get(why as usize) {
            count.add(stanzas);
        }
    }

    /// How many stanzas were answered with an error, by reason.
    pub(crate) fn bounces(&self) -> impl Iterator<Item = (Undeliverable, u64)> {
        Undeliverable::VARIANTS
            .iter()
            .copied()
            .zip(self.bounced.iter().map(Count::get))
    }
}
