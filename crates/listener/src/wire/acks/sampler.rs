//! Turns samples of the kernel's TCP counters into an acknowledged plaintext position, and tells a
//! dead host from a slow reader, whose TCP still responds.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use crate::system::TcpInfo;
use crate::timers::{ONE_WAY_GRACE, TCP_ACK_TIMEOUT};

pub(super) struct TcpSampler {
    /// `None` without TLS.
    pub(super) records: Option<TlsRecords>,
    silence: SilenceDetector,
    /// While packets are in flight: the acknowledged bytes, and since when.
    position: Option<(u64, Instant)>,
    /// Since when the peer has also offered room for those packets.
    lost_since: Option<Instant>,
}

/// What a sample says about the peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PeerStatus {
    /// It has acknowledged every byte.
    CaughtUp,
    Behind,
    Silent,
    Closed,
}

impl TcpSampler {
    /// Starts at the plaintext position `written`.
    pub(super) fn new(written: u64, has_tls: bool) -> Self {
        Self {
            records: has_tls.then(|| TlsRecords::new(written)),
            silence: SilenceDetector::default(),
            position: None,
            lost_since: None,
        }
    }

    /// Returns the acknowledged plaintext position. The kernel's byte count is `offset` ahead of
    /// the writer's.
    pub(super) fn apply(&mut self, info: &TcpInfo, offset: u64, now: Instant) -> (u64, PeerStatus) {
        let wire = info.acknowledged.saturating_sub(offset);
        let unchanged = self.position.filter(|(bytes, _)| *bytes == wire);
        self.position = info.has_in_flight.then(|| unchanged.unwrap_or((wire, now)));
        let is_lost = unchanged.is_some() && info.has_in_flight && info.window > Some(0);
        self.lost_since = is_lost.then(|| self.lost_since.unwrap_or(now));
        let plain = self
            .records
            .as_mut()
            .map_or(wire, |it| it.acknowledge(wire));
        let peer = if info.is_closed {
            PeerStatus::Closed
        } else if self.silence.observe(info, now) || self.silent_for(now) >= TCP_ACK_TIMEOUT {
            PeerStatus::Silent
        } else if info.is_drained && self.records.as_ref().is_none_or(TlsRecords::is_empty) {
            PeerStatus::CaughtUp
        } else {
            PeerStatus::Behind
        };
        (plain, peer)
    }

    /// How long no packet has got through. A host that receives nothing need not be silent, because it
    /// retransmits its own.
    pub(super) fn stalled_for(&self, now: Instant) -> Duration {
        self.position
            .map_or(Duration::ZERO, |(_, since)| now - since)
    }

    /// How long the peer's host has owed an acknowledgement.
    pub(super) fn silent_for(&self, now: Instant) -> Duration {
        let lost = self.lost_since.map_or(Duration::ZERO, |since| now - since);
        self.silence
            .duration(now)
            .max(lost.saturating_sub(ONE_WAY_GRACE))
    }
}

/// rustls splits a write into records with this much plaintext.
const RECORD: u64 = 16 * 1024;
/// The most that a record adds: the header, nonce and tag of AES-GCM in TLS 1.2.
const OVERHEAD: u64 = 29;

/// The unacknowledged writes to a TLS session, which map acknowledged socket bytes to the plaintext
/// that the peer can decrypt. Each write must be flushed before the next.
#[derive(Debug)]
pub(super) struct TlsRecords {
    writes: VecDeque<TlsWrite>,
    acknowledged: u64,
    /// The overhead per record in the latest write.
    overhead: u64,
}

#[derive(Debug)]
struct TlsWrite {
    plain: Range<u64>,
    /// Its end is an upper bound until the write is flushed.
    wire: Range<u64>,
}

impl TlsRecords {
    /// Starts at the plaintext position `acknowledged`.
    pub(super) const fn new(acknowledged: u64) -> Self {
        Self {
            writes: VecDeque::new(),
            acknowledged,
            overhead: OVERHEAD,
        }
    }

    /// The plaintext that fills `wire` bytes. It should be exact: a receiver rounds a nearly closed
    /// window up again.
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
        self.writes.push_back(TlsWrite { plain, wire });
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

#[derive(Debug, Default)]
struct SilenceDetector {
    since: Option<Instant>,
}

impl SilenceDetector {
    /// Takes a sample. True if the peer has owed an acknowledgement for too long.
    fn observe(&mut self, info: &TcpInfo, now: Instant) -> bool {
        let unacked_since = self.since.filter(|since| info.since_ack >= now - *since);
        self.since = info.awaits_ack.then(|| unacked_since.unwrap_or(now));
        self.since
            .is_some_and(|since| now - since >= TCP_ACK_TIMEOUT)
    }

    /// How long the peer has owed an acknowledgement.
    fn duration(&self, now: Instant) -> Duration {
        self.since.map_or(Duration::ZERO, |since| now - since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_d1_only_complete_records_count() {
        let mut records = TlsRecords::new(0);
        records.wrote(0..100, 1000);
        records.flushed(1122);
        records.wrote(100..40_100, 1122);
        records.flushed(41_188);
        let plain = [1121, 1122, 17_527, 18_000, 41_187, 41_188].map(|it| records.acknowledge(it));
        assert_eq!(plain, [0, 100, 100, 100 + RECORD, 100 + 2 * RECORD, 40_100]);
        let capacity = [22, 1024, RECORD + 22, RECORD + 45].map(|it| records.capacity(it));
        assert_eq!(capacity, [0, 1002, RECORD, RECORD + 1]);
    }

    /// The first of ten seconds in which the peer counts as silent.
    fn detected(awaits_ack: bool, since_ack: impl Fn(u64) -> u64) -> Option<u64> {
        let (mut silence, start) = (SilenceDetector::default(), Instant::now());
        (0..10).find(|second| {
            let info = TcpInfo {
                awaits_ack,
                since_ack: Duration::from_secs(since_ack(*second)),
                ..TcpInfo::default()
            };
            silence.observe(&info, start + Duration::from_secs(*second))
        })
    }

    #[test]
    fn contract_b3_a_host_that_only_sends_is_silent_unless_its_window_is_closed() {
        for (window, rate, expected) in [
            (Some(1000), 0, Some(9)),
            (Some(1000), 1, None),
            (Some(0), 0, None),
            (None, 0, None),
        ] {
            let (mut sampler, start) = (TcpSampler::new(0, false), Instant::now());
            let detected = (0..30).find(|second| {
                let info = TcpInfo {
                    acknowledged: rate * second,
                    window,
                    awaits_ack: true,
                    has_in_flight: true,
                    ..TcpInfo::default()
                };
                sampler
                    .apply(&info, 0, start + Duration::from_secs(*second))
                    .1
                    == PeerStatus::Silent
            });
            assert_eq!(detected, expected, "{window:?}, {rate}");
        }
    }

    #[test]
    fn contract_s11_only_an_overdue_acknowledgement_is_silence() {
        assert_eq!(
            detected(true, |second| 60 + second),
            Some(3),
            "idle, then dead"
        );
        assert_eq!(detected(true, |_| 0), None, "always has data in flight");
        assert_eq!(detected(false, |second| second), None, "zero window");
    }
}
