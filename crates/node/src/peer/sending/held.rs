use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::{Buf, Bytes};
use switchyard_listener::{Compactor, Delivery, Progress};

use super::flows::Flows;
use crate::peer::{Parcel, proto};

/// Once so many bytes are held, small parcels are copied, so that memory is in proportion to what
/// is counted.
const COMPACT_FROM: usize = 64 * 1024;
/// With this much held, a receiver is probably stalled, so parcels of less than half a read buffer share no memory.
const UNSHARE_FROM: usize = 4 * 1024 * 1024;
const UNSHARE_BELOW: usize = 32 * 1024;

/// Parcels that the peer has taken and has not written to their components yet, by sequence number:
/// should it die, this node answers them (contract D1).
///
/// They are outside of the window's limits, so that a slow component holds up nobody else. What
/// bounds them is the peer: it asks to hold back what is for an outbox above its soft limit.
#[derive(Debug, Default)]
pub(crate) struct Held {
    parcels: BTreeMap<u64, Entry>,
    bytes: usize,
    compactor: Compactor,
}

#[derive(Debug)]
struct Entry {
    parcel: Parcel,
    /// So much of it has been written.
    progress: Progress,
}

impl Held {
    pub(crate) fn insert(&mut self, seq: u64, mut parcel: Parcel) {
        if self.bytes >= UNSHARE_FROM && parcel.delivery.bytes.len() < UNSHARE_BELOW {
            parcel.delivery.bytes = Bytes::copy_from_slice(&parcel.delivery.bytes);
        } else if self.bytes >= COMPACT_FROM {
            parcel.delivery.bytes = self.compactor.compact(parcel.delivery.bytes);
        }
        self.bytes += parcel.delivery.bytes.len();
        let progress = Progress::default();
        self.parcels.insert(seq, Entry { parcel, progress });
    }

    /// Forgets what has been written, in those `flows`.
    pub(crate) fn forget(&mut self, written: RangeInclusive<u64>, flows: &mut Flows) {
        if written.is_empty() {
            return;
        }
        let delivered = self
            .parcels
            .range(written.clone())
            .map(|(_, it)| &it.parcel.delivery);
        Delivery::note_delivered(delivered);
        for (_, entry) in self.parcels.extract_if(written, |_, _| true) {
            self.bytes -= entry.parcel.delivery.bytes.len();
            flows.settle(entry.parcel.flow);
        }
        self.shrink();
    }

    /// Forgets everything but what is `unwritten`, ascending.
    pub(crate) fn forget_all_but(&mut self, unwritten: &[proto::Range], flows: &mut Flows) {
        let mut next = 0;
        for range in unwritten {
            if let Some(last) = range.first.checked_sub(1) {
                self.forget(next..=last, flows);
            }
            next = range.last.saturating_add(1);
        }
        self.forget(next..=u64::MAX, flows);
    }

    /// Notes how much of a parcel has been written; less than before is no news.
    pub(crate) fn note_progress(&mut self, partial: &proto::Partial, flows: &mut Flows) {
        if let Some(entry) = self.parcels.get_mut(&partial.seq)
            && entry.progress.stanzas < partial.stanzas
        {
            entry.progress = progress(partial.stanzas, partial.bytes);
            flows.advance(entry.parcel.flow);
        }
    }

    /// Takes out a parcel; `None` if it is not held.
    pub(crate) fn take(&mut self, seq: u64, flows: &mut Flows) -> Option<Parcel> {
        let entry = self.parcels.remove(&seq)?;
        self.bytes -= entry.parcel.delivery.bytes.len();
        self.shrink();
        Some(taken_back(entry.parcel, flows))
    }

    /// Takes out what is left of all parcels up to a sequence number.
    pub(crate) fn drain(&mut self, through: u64, flows: &mut Flows) -> Vec<Parcel> {
        let drained: Vec<_> = self
            .parcels
            .extract_if(..=through, |_, _| true)
            .map(|(_, entry)| entry)
            .collect();
        let bytes = drained
            .iter()
            .map(|entry| entry.parcel.delivery.bytes.len());
        self.bytes -= bytes.sum::<usize>();
        self.shrink();
        let drained = drained.into_iter().map(|entry| Entry {
            parcel: taken_back(entry.parcel, flows),
            ..entry
        });
        drained.filter_map(Entry::rest).collect()
    }

    /// Parcels and bytes held.
    pub(crate) fn size(&self) -> (usize, usize) {
        (self.parcels.len(), self.bytes)
    }

    fn shrink(&mut self) {
        if self.parcels.is_empty() {
            self.compactor.shrink();
        }
    }
}

impl Entry {
    fn rest(self) -> Option<Parcel> {
        rest(self.parcel, self.progress)
    }
}

/// A parcel that the peer will not write.
fn taken_back(mut parcel: Parcel, flows: &mut Flows) -> Parcel {
    parcel.is_overtaken |= flows.is_overtaken(parcel.flow);
    flows.settle(parcel.flow);
    parcel
}

/// What has not been written of a parcel; `None` if that is nothing.
pub(crate) fn rest(mut parcel: Parcel, written: Progress) -> Option<Parcel> {
    let delivery = &mut parcel.delivery;
    if written.bytes >= delivery.bytes.len() || written.stanzas >= delivery.count {
        return None;
    }
    delivery.bytes.advance(written.bytes);
    delivery.count -= written.stanzas;
    Some(parcel)
}

/// As it comes off the wire.
pub(crate) fn progress(stanzas: u32, bytes: u64) -> Progress {
    Progress {
        stanzas,
        bytes: usize::try_from(bytes).unwrap_or(usize::MAX),
    }
}
