use strum::VariantArray;

use super::{ReturnReason, proto};
use crate::telemetry::metrics::Count;

/// What all links of this node have carried.
#[derive(Debug, Default)]
pub(crate) struct LinkCounters {
    /// How often a link to a peer was opened.
    pub(crate) opened: Count,
    /// What was sent to peers, repetitions included.
    pub(crate) sent: Traffic,
    /// What came from peers, repetitions included.
    pub(crate) received: Traffic,
    /// Stanzas that came back, by their [`ReturnReason`].
    pub(crate) returned: [Count; ReturnReason::VARIANTS.len()],
}

/// Stanzas and their bytes.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) stanzas: Count,
    pub(crate) bytes: Count,
}

impl Traffic {
    /// Adds the stanzas of `batch` and their bytes, and gives both.
    pub(super) fn add(&self, batch: &proto::Batch) -> (u64, u64) {
        let parcels = batch.parcels.iter();
        let stanzas = parcels.clone().map(|parcel| u64::from(parcel.count)).sum();
        let bytes = parcels.map(|parcel| parcel.stanzas.len() as u64).sum();
        self.stanzas.add(stanzas);
        self.bytes.add(bytes);
        (stanzas, bytes)
    }
}
