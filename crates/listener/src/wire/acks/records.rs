//! Maps acknowledged TLS bytes to the plaintext that the peer can decrypt.

use std::collections::VecDeque;
use std::ops::Range;

/// rustls splits a write into records with this much plaintext.
const RECORD: u64 = 16 * 1024;
/// The most that a record adds: the header, nonce and tag of AES-GCM in TLS 1.2.
const OVERHEAD: u64 = 29;

/// The unacknowledged writes to a TLS session. Each must be flushed before the next.
#[derive(Debug)]
pub(super) struct Records {
    writes: VecDeque<Write>,
    acknowledged: u64,
    /// What a record added in the latest write.
    overhead: u64,
}

#[derive(Debug)]
struct Write {
    plain: Range<u64>,
    /// Its end is an upper bound until the write is flushed.
    wire: Range<u64>,
}

impl Records {
    /// Starts at the plaintext position `acknowledged`.
    pub(super) const fn new(acknowledged: u64) -> Self {
        Self {
            writes: VecDeque::new(),
            acknowledged,
            overhead: OVERHEAD,
        }
    }

    /// The plaintext that fills `wire` bytes. It should be exact: a receiver rounds a nearly closed window up again.
    pub(super) const fn capacity(&self, wire: u64) -> u64 {
        let record = RECORD + self.overhead;
        wire / record * RECORD + (wire % record).saturating_sub(self.overhead)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// The session took `plain` when the socket had taken `start` bytes.
    pub(super) fn wrote(&mut self, plain: Range<u64>, start: u64) {
        let length = plain.end - plain.start;
        let wire = start..start + length + length.div_ceil(RECORD) * OVERHEAD;
        self.writes.push_back(Write { plain, wire });
    }

    /// The session is flushed, and the socket has taken `end` bytes.
    pub(super) fn flushed(&mut self, end: u64) {
        if let Some(last) = self.writes.back_mut() {
            last.wire.end = end;
            let length = last.plain.end - last.plain.start;
            let added = (end - last.wire.start).saturating_sub(length);
            if let Some(overhead) = added.checked_div(length.div_ceil(RECORD)) {
                self.overhead = overhead.min(OVERHEAD);
            }
        }
    }

    /// The plaintext position of the last complete record in the first `wire` bytes.
    pub(super) fn acknowledge(&mut self, wire: u64) -> u64 {
        while let Some(write) = self.writes.pop_front_if(|it| it.wire.end <= wire) {
            self.acknowledged = write.plain.end;
        }
        self.writes.front().map_or(self.acknowledged, |write| {
            let records = wire.saturating_sub(write.wire.start) / (RECORD + OVERHEAD);
            write.plain.end.min(write.plain.start + records * RECORD)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_d1_only_complete_records_count() {
        let mut records = Records::new(0);
        records.wrote(0..100, 1000);
        records.flushed(1122);
        records.wrote(100..40_100, 1122);
        records.flushed(41_188);
        let plain = [1121, 1122, 17_527, 18_000, 41_187, 41_188].map(|it| records.acknowledge(it));
        assert_eq!(plain, [0, 100, 100, 100 + RECORD, 100 + 2 * RECORD, 40_100]);
        let capacity = [22, 1024, RECORD + 22, RECORD + 45].map(|it| records.capacity(it));
        assert_eq!(capacity, [0, 1002, RECORD, RECORD + 1]);
    }
}
