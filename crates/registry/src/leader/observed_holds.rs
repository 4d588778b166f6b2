//! Times the holds on every node, so that an election does not start them again (contract C1). No I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::table::RegistryTable;
use crate::{ConnectionKey, Incarnation};

/// The holds that this node has seen begin. It sees each no earlier than the leader, so none ends early.
///
/// A promise to restart the leases does not concern them: its caller still has its lease, so no hold has
/// begun for a row that it relies on.
#[derive(Default)]
pub(super) struct ObservedHolds {
    /// Each with its start and its length.
    running: BTreeMap<(ConnectionKey, Incarnation), (Instant, Duration)>,
    leader_contact: Option<Instant>,
}

impl ObservedHolds {
    /// Follows `table`. The holds start again if the last `leader_contact` is more than `max_gap` ago,
    /// because their instances could not return, and may have backed off.
    pub(super) fn observe(
        &mut self,
        table: &RegistryTable,
        leader_contact: Option<Instant>,
        max_gap: Duration,
        now: Instant,
    ) {
        let mut known = std::mem::take(&mut self.running);
        // A node that was frozen can already have a new contact.
        let earlier = std::mem::replace(&mut self.leader_contact, leader_contact);
        if earlier.is_none_or(|at| at + max_gap < now) {
            known.clear();
        }
        for (_, awaited) in table.absent.all_awaited() {
            let key = (awaited.row.key(), awaited.incarnation);
            let began = known.get(&key).map_or(now, |(began, _)| *began);
            let hold = Duration::from_millis(awaited.row.hold_ms.into());
            self.running.insert(key, (began, hold));
        }
    }

    /// The deadlines for a leader that is elected `now`. Each instance gets at least `return_time`, or
    /// all of a shorter hold.
    pub(super) fn deadlines(
        &self,
        return_time: Duration,
        now: Instant,
    ) -> impl Iterator<Item = (ConnectionKey, Instant)> {
        self.running.iter().map(move |((key, _), (began, hold))| {
            (*key, (*began + *hold).max(now + return_time.min(*hold)))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::table::succession_test::{World, plain};
    use crate::{Hold, Policy, Succession};

    const SECOND: Duration = Duration::from_secs(1);

    /// The second in which a hold from second 0 ends, if this node is elected when the `gap` ends.
    fn deadline(hold_ms: u32, gap: Range<u32>, is_frozen: bool) -> u64 {
        let (mut world, start) = (World::new(Policy::Standby), Instant::now());
        let key = world.connect(0, plain(1, Succession::Any)).unwrap();
        world.leave(key, Some(Hold::new(hold_ms, true)));
        let mut holds = ObservedHolds::default();
        for second in (0..=gap.end).filter(|second| !is_frozen || !gap.contains(second)) {
            let heard = if gap.contains(&second) {
                gap.start - 1
            } else {
                second
            };
            let contact = Some(start + SECOND * heard);
            let now = start + SECOND * second;
            holds.observe(&world.table, contact, 5 * SECOND, now);
        }
        let mut deadlines = holds.deadlines(5 * SECOND, start + SECOND * gap.end);
        (deadlines.next().unwrap().1 - start).as_secs()
    }

    #[test]
    fn contract_c1_an_election_adds_only_the_time_that_an_instance_needs_to_return() {
        assert_eq!(deadline(15_000, 3..6, false), 15);
        assert_eq!(deadline(15_000, 11..14, false), 19);
        assert_eq!(deadline(1_000, 1..3, false), 4);
    }

    #[test]
    fn contract_c1_a_hold_starts_again_after_an_outage_or_a_freeze() {
        assert_eq!(deadline(15_000, 3..9, false), 24);
        assert_eq!(deadline(15_000, 3..9, true), 24);
    }
}
