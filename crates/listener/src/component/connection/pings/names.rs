//! What a listener remembers about the pings of a name, across its connections (contract B6). It has
//! no I/O and no clock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::xmpp::Domain;

/// The names without a connection are forgotten after so many new ones.
const MAX_NEW_NAMES: usize = 4096;
const MAX_DOUBLINGS: u32 = 16;

#[derive(Debug, Default)]
pub(in crate::component) struct NameRecord {
    /// An instance has replied to a ping, so the program does not ignore them.
    pub(super) has_replied: bool,
    doublings: u32,
    last_hang: Option<Instant>,
}

impl NameRecord {
    pub(super) const fn timeout(&self, configured: Duration) -> Duration {
        configured.saturating_mul(1 << self.doublings)
    }

    /// An instance is ended as hung. It may only need longer to start, so the next gets more time.
    pub(super) fn note_hang(&mut self, now: Instant) {
        self.doublings = MAX_DOUBLINGS.min(self.doublings + 1);
        self.last_hang = Some(now);
    }

    /// A run that connected at `since` has replied, and its timeout is `timeout`.
    ///
    /// A slow starter may reply before it blocks, and a copy that was running already says nothing
    /// about a start. Neither resets the timeout.
    pub(super) fn note_reply(&mut self, since: Instant, timeout: Duration, now: Instant) {
        self.has_replied = true;
        if self.last_hang <= Some(since) && now - since > timeout {
            (self.doublings, self.last_hang) = (0, None);
        }
    }
}

#[derive(Debug, Default)]
pub(in crate::component) struct NameRecords {
    records: BTreeMap<Domain, Arc<Mutex<NameRecord>>>,
    /// How many were left when unused ones were last removed.
    kept: usize,
}

impl NameRecords {
    pub(in crate::component) fn of(&mut self, name: &Domain) -> Arc<Mutex<NameRecord>> {
        let record = Arc::clone(self.records.entry(name.clone()).or_default());
        if self.records.len() > self.kept + MAX_NEW_NAMES {
            self.records.retain(|_, it| Arc::strong_count(it) > 1);
            self.kept = self.records.len();
        }
        record
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn contract_b6_only_a_later_run_that_outlasts_the_doubled_timeout_resets_it() {
        let (mut record, start) = (NameRecord::default(), Instant::now());
        let at = |seconds| start + SECOND * seconds;
        record.note_hang(at(30));
        record.note_hang(at(100));
        for (since, now, expected) in [
            (101, 102, 120),
            (101, 221, 120),
            (0, 222, 120),
            (101, 222, 30),
        ] {
            record.note_reply(at(since), record.timeout(30 * SECOND), at(now));
            assert_eq!(
                record.timeout(30 * SECOND),
                expected * SECOND,
                "{since} {now}"
            );
        }
    }

    #[test]
    fn contract_g3_only_names_with_a_connection_outlast_many_others() {
        let mut records = NameRecords::default();
        let name = |number: usize| Domain::prepare(&format!("{number}.test")).unwrap();
        let connected = records.of(&name(0));
        (1..3 * MAX_NEW_NAMES).for_each(|number| drop(records.of(&name(number))));
        assert!(records.records.len() <= MAX_NEW_NAMES + 2);
        assert!(Arc::ptr_eq(&connected, &records.of(&name(0))));
    }
}
