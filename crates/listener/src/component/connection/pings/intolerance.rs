//! The names whose components do not survive a ping (contract B6). It has no I/O and no clock.
//!
//! A program that expects only messages can fail on any iq. Its supervisor restarts it, and the first
//! ping would end each run before it has got a stanza.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::xmpp::Domain;

/// One end can be a coincidence.
const MAX_ENDS: u8 = 2;
/// After this time, a new connection is pinged again. The program may have been fixed.
const MEMORY: Duration = Duration::from_secs(3600);
const MAX_NAMES: usize = 1024;

/// For each name, how many connections a ping has ended, and when it ended the last.
#[derive(Debug, Default)]
pub(in crate::component) struct PingIntolerance(BTreeMap<Domain, (u8, Instant)>);

impl PingIntolerance {
    /// Whether a new connection for `name` must get no pings.
    pub(in crate::component) fn spares(&self, name: &Domain, now: Instant) -> bool {
        let ends = self.0.get(name);
        ends.is_some_and(|(count, last)| *count >= MAX_ENDS && now < *last + MEMORY)
    }

    /// A ping has ended a connection. True if the name is spared because of this one.
    pub(super) fn note_end(&mut self, name: &Domain, now: Instant) -> bool {
        self.0.retain(|_, (_, last)| now < *last + MEMORY);
        if self.0.len() >= MAX_NAMES && !self.0.contains_key(name) {
            return false;
        }
        let (count, last) = self.0.entry(name.clone()).or_insert((0, now));
        (*count, *last) = (count.saturating_add(1), now);
        *count == MAX_ENDS
    }

    /// A connection for `name` has replied to pings.
    pub(super) fn forget(&mut self, name: &Domain) {
        self.0.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_b6_two_ends_in_a_row_spare_a_name_for_an_hour() {
        let (name, now) = (Domain::prepare("bot.test").unwrap(), Instant::now());
        let mut names = PingIntolerance::default();
        assert!(!names.note_end(&name, now) && !names.spares(&name, now));
        names.forget(&name);
        assert!(!names.note_end(&name, now));
        assert!(names.note_end(&name, now) && names.spares(&name, now));
        assert!(!names.spares(&name, now + MEMORY));
        assert!(!names.note_end(&name, now + MEMORY));
    }
}
