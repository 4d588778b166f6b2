//! Decides when a stream reports to its sender, so that one acknowledgement covers many stanzas.

use std::time::Duration;

use tokio::time::Instant;

/// The sender stops at 512 KiB for one destination, so larger amounts are reported at once.
const BULK_BYTES: u64 = 32 * 1024;
/// How long taken batches wait to share a report with written ones, which usually follows within 10
/// ms.
const TAKEN_DELAY: Duration = Duration::from_millis(25);
/// The minimum time between a report and the next one that written batches cause.
const WRITTEN_GAP: Duration = Duration::from_millis(5);

/// When the next report of a stream is due.
#[derive(Debug, Default)]
pub(super) struct AckSchedule {
    due: Option<Instant>,
    bytes: u64,
    reported_at: Option<Instant>,
}

impl AckSchedule {
    /// When the next report is due, if there is anything to report.
    pub(super) fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Whether the sender may be waiting for room.
    pub(super) fn is_bulk(&self) -> bool {
        self.bytes >= BULK_BYTES
    }

    pub(super) fn taken(&mut self, bytes: u64, now: Instant) {
        self.bytes += bytes;
        self.report_by(if self.is_bulk() {
            now
        } else {
            now + TAKEN_DELAY
        });
    }

    pub(super) fn written(&mut self, now: Instant) {
        self.report_by(self.reported_at.map_or(now, |it| it + WRITTEN_GAP));
    }

    pub(super) fn report_by(&mut self, deadline: Instant) {
        self.due = Some(self.due.map_or(deadline, |it| it.min(deadline)));
    }

    pub(super) fn reported(&mut self, now: Instant) {
        *self = Self {
            reported_at: Some(now),
            ..Self::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_is_reported_in_time_and_light_traffic_shares_reports() {
        for seed in 0..50 {
            let mut random = fastrand::Rng::with_seed(seed);
            let (mut schedule, mut now) = (AckSchedule::default(), Instant::now());
            let (mut taken, mut written, mut bytes, mut last) = (None, None, 0, None);
            let largest = [300, 3_000, 100_000][seed as usize % 3];
            for _ in 0..2_000 {
                now += Duration::from_millis(1);
                if random.u8(..4) > 0 {
                    let size = random.u64(1..largest);
                    schedule.taken(size, now);
                    taken.get_or_insert(now);
                    bytes += size;
                }
                if random.u64(..=seed) == 0 {
                    schedule.written(now);
                    written.get_or_insert(now);
                }
                if schedule.due().is_some_and(|due| due <= now) {
                    let is_spaced = last.is_none_or(|last| now - last >= WRITTEN_GAP);
                    assert!(is_spaced || bytes >= BULK_BYTES, "seed {seed}");
                    schedule.reported(now);
                    (taken, written, bytes, last) = (None, None, 0, Some(now));
                }
                assert!(bytes < BULK_BYTES, "seed {seed}");
                assert!(taken.is_none_or(|at| now - at < TAKEN_DELAY), "seed {seed}");
                assert!(
                    written.is_none_or(|at| now - at < WRITTEN_GAP),
                    "seed {seed}"
                );
                assert_eq!(schedule.due().is_some(), taken.or(written).is_some());
            }
        }
    }
}
