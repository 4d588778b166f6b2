//! Recognises the stanzas whose join has ended between two gates (contract J2). They must bounce,
//! because no gate would restore their order. They may wait in a queue, or be on their way to any node.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use switchyard_listener::Domain;
use tokio::time::Instant;

use super::gate_order::{GateOrder, checksum};
use crate::rooms::join::JoinId;

/// How long they take to reach an instance once it gets traffic. After that, an identical stanza
/// is one that its user has sent again.
const REROUTE_TIME: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Stranded(Vec<DomainMarks>);

struct DomainMarks {
    domain: Domain,
    orders: BTreeMap<JoinId, GateOrder>,
    /// Those of all `orders`.
    checksums: BTreeSet<u32>,
    marked_at: Instant,
    until: Instant,
}

impl Stranded {
    /// The stanzas in the `order` of the join `id` can wait for the next instance for up to `hold`.
    pub(super) fn mark(
        &mut self,
        domain: &Domain,
        (id, order): (JoinId, GateOrder),
        hold: Duration,
        now: Instant,
    ) {
        if order.checksums.is_empty() {
            return;
        }
        self.expire(now);
        let until = now + hold + REROUTE_TIME;
        match self.0.iter_mut().find(|marks| marks.domain == *domain) {
            Some(marks) => {
                marks.checksums.extend(&order.checksums);
                marks.orders.insert(id, order);
                (marks.marked_at, marks.until) = (now, until);
            }
            None => self.0.push(DomainMarks {
                domain: domain.clone(),
                checksums: order.checksums.iter().copied().collect(),
                orders: BTreeMap::from([(id, order)]),
                marked_at: now,
                until,
            }),
        }
    }

    /// Another node knows that a room accepted the join `id` after so many `moves`, before it ended.
    /// The stanzas of earlier gates have then arrived.
    pub(crate) fn unmark(&mut self, id: JoinId, moves: u32) {
        for marks in &mut self.0 {
            if let Entry::Occupied(order) = marks.orders.entry(id)
                && order.get().moves < moves
            {
                for checksum in order.remove().checksums {
                    marks.checksums.remove(&checksum);
                }
            }
        }
    }

    /// An instance gets stanzas for `domains`. Must precede [`Self::contains`].
    pub(crate) fn note_traffic(&mut self, domains: &[Domain], now: Instant) {
        self.expire(now);
        for marks in &mut self.0 {
            if domains.contains(&marks.domain) {
                marks.until = marks.until.min(now + REROUTE_TIME);
            }
        }
    }

    /// Whether a join of `domain` has left stanzas behind in the last `period`.
    pub(crate) fn has_marks_within(&self, domain: &Domain, period: Duration, now: Instant) -> bool {
        self.0
            .iter()
            .any(|marks| marks.domain == *domain && now <= marks.marked_at + period)
    }

    pub(crate) fn contains(&self, stanza: &[u8]) -> bool {
        self.0
            .iter()
            .any(|marks| marks.checksums.contains(&checksum(stanza)))
    }

    fn expire(&mut self, now: Instant) {
        self.0.retain(|marks| now < marks.until);
    }
}

#[cfg(test)]
mod tests {
    use switchyard_registry::NodeId;

    use super::*;

    const fn id(time: u64) -> JoinId {
        let node = NodeId(1);
        JoinId { time, node }
    }

    /// The order of one `stanza`, which has left a gate after the first move of its join.
    fn order(stanza: &[u8]) -> GateOrder {
        GateOrder {
            moves: 1,
            checksums: vec![checksum(stanza)],
        }
    }

    /// Whether a stanza with a `hold` of 15 seconds still bounces after this traffic.
    fn bounces_after(traffic: &[(&str, u64)]) -> bool {
        let (mut stranded, start) = (Stranded::default(), Instant::now());
        let domain = |name: &str| Domain::prepare(name).unwrap();
        let hold = Duration::from_secs(15);
        stranded.mark(&domain("a.test"), (id(1), order(b"old")), hold, start);
        for (name, second) in traffic {
            stranded.note_traffic(&[domain(name)], start + Duration::from_secs(*second));
        }
        assert!(!stranded.contains(b"new"));
        stranded.contains(b"old")
    }

    #[test]
    fn contract_j2_a_mark_waits_for_the_next_instance_of_its_domain() {
        assert!(bounces_after(&[
            ("b.test", 1),
            ("a.test", 14),
            ("a.test", 16)
        ]));
    }

    #[test]
    fn contract_j2_only_an_acceptance_after_a_later_move_removes_the_marks_of_its_join() {
        let (mut stranded, domain) = (Stranded::default(), Domain::prepare("a.test").unwrap());
        for marks in [(id(1), order(b"one")), (id(2), order(b"two"))] {
            stranded.mark(&domain, marks, Duration::ZERO, Instant::now());
        }
        stranded.unmark(id(1), 1);
        assert!(stranded.contains(b"one"));
        stranded.unmark(id(1), 2);
        assert!(!stranded.contains(b"one") && stranded.contains(b"two"));
    }

    #[test]
    fn a_mark_ends_soon_after_that_or_with_the_hold() {
        assert!(!bounces_after(&[
            ("a.test", 1),
            ("a.test", 3),
            ("a.test", 4)
        ]));
        assert!(!bounces_after(&[("a.test", 18)]));
    }
}
