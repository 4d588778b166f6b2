//! Recognises the stanzas whose join has ended between two gates (contract J2). They can arrive at
//! any node, and must bounce there, because no gate would restore their order.

use std::collections::BTreeSet;
use std::time::Duration;

use switchyard_listener::Domain;
use tokio::time::Instant;

use super::gate_order::checksum;

/// How long they take to reach an instance once it gets traffic. After that, an identical stanza
/// is one that its user has sent again.
const REROUTE_TIME: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Stranded(Vec<DomainMarks>);

struct DomainMarks {
    domain: Domain,
    checksums: BTreeSet<u32>,
    until: Instant,
}

impl Stranded {
    /// The stanzas with these `checksums` can wait for the next instance for up to `hold`.
    pub(super) fn mark(
        &mut self,
        domain: &Domain,
        checksums: Vec<u32>,
        hold: Duration,
        now: Instant,
    ) {
        if checksums.is_empty() {
            return;
        }
        self.expire(now);
        let until = now + hold + REROUTE_TIME;
        match self.0.iter_mut().find(|marks| marks.domain == *domain) {
            Some(marks) => {
                marks.checksums.extend(checksums);
                marks.until = until;
            }
            None => self.0.push(DomainMarks {
                domain: domain.clone(),
                checksums: BTreeSet::from_iter(checksums),
                until,
            }),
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
    use super::*;

    /// Whether a stanza with a `hold` of 15 seconds still bounces after this traffic.
    fn bounces_after(traffic: &[(&str, u64)]) -> bool {
        let (mut stranded, start) = (Stranded::default(), Instant::now());
        let domain = |name: &str| Domain::prepare(name).unwrap();
        let hold = Duration::from_secs(15);
        stranded.mark(&domain("a.test"), vec![checksum(b"old")], hold, start);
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
    fn a_mark_ends_soon_after_that_or_with_the_hold() {
        assert!(!bounces_after(&[
            ("a.test", 1),
            ("a.test", 3),
            ("a.test", 4)
        ]));
        assert!(!bounces_after(&[("a.test", 18)]));
    }
}
