//! Remembers which instances take traffic, because each of them asks every second. No I/O.

use std::collections::BTreeSet;

use switchyard_listener::system::HashMap;
use switchyard_listener::{ConnectionId, Domain};
use tokio::time::Instant;

use crate::instances::survey_pause;

/// The connections of this node that get new traffic, for each domain with many instances. Each
/// set comes with the time until which it counts.
#[derive(Default)]
pub(super) struct Takers(HashMap<Domain, (BTreeSet<ConnectionId>, Instant)>);

impl Takers {
    /// `find` returns the connections, and the number of instances that it has looked at.
    pub(super) fn contains(
        &mut self,
        domain: &Domain,
        connection: ConnectionId,
        now: Instant,
        find: impl FnOnce() -> (BTreeSet<ConnectionId>, usize),
    ) -> bool {
        if let Some((takers, _)) = self.0.get(domain).filter(|(_, until)| now < *until) {
            return takers.contains(&connection);
        }
        let (takers, instances) = find();
        let (is_taker, pause) = (takers.contains(&connection), survey_pause(instances));
        if !pause.is_zero() {
            self.0.retain(|_, (_, until)| now < *until);
            self.0.insert(domain.clone(), (takers, now + pause));
        }
        is_taker
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// How many instances are looked at while each of `count` asks once a second, for ten seconds.
    fn work(count: u32) -> usize {
        let (domain, start) = (Domain::prepare("a.test").unwrap(), Instant::now());
        let (mut takers, mut work) = (Takers::default(), 0);
        for call in 0..10 * count {
            let now = start + Duration::from_secs(call.into()) / count;
            let asking = ConnectionId((call % count).into());
            let is_taker = takers.contains(&domain, asking, now, || {
                work += count as usize;
                ([ConnectionId(0)].into(), count as usize)
            });
            assert_eq!(is_taker, asking.0 == 0);
        }
        work
    }

    #[test]
    fn many_instances_share_one_search_and_few_get_a_current_one() {
        assert_eq!(work(2), 10 * 2 * 2);
        assert!(work(1000) <= 4 * work(250));
    }
}
