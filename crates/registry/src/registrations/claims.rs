//! Decides whose a domain without a component is: a component's that is away, a server's, or
//! nobody's (contract P1, P3, U11). No I/O: the table and time are inputs, and entries for the table
//! are the output.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::DomainKey;
use crate::table::{AwayDomains, AwayEntry, RegistryTable};

/// A stanza makes a domain count as a server's for this long, unless it does so for
/// [`MIN_SERVER_HOURS`] already. An active domain therefore costs one entry a day.
const SERVER_HOURS: u32 = 8 * 24;
const MIN_SERVER_HOURS: u32 = 7 * 24;
/// At this many marks, only domains that are away get a new one (contract G3). The older half is
/// not renewed, so there is room again within two hours.
const MAX_SERVER_MARKS: usize = 8192;
const MAX_UNPUBLISHED_SENDERS: usize = 1024;
/// How long a release waits for the domain's last connection to end. One that lasts longer has been
/// admitted without its entry.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);

/// What this node knows about domains beyond the table.
#[derive(Debug, Default)]
pub(super) struct Claims {
    /// The domains that the configuration names, each with its [`crate::Registration::hold_ms`].
    expected: BTreeMap<DomainKey, u32>,
    /// The parent domains of the uplinks.
    parents: BTreeSet<DomainKey>,
    /// Domains that an uplink's server has sent from, until the table has them.
    senders: BTreeSet<DomainKey>,
    /// Domains that are no longer away, until the table has that or the deadline passes.
    released: BTreeMap<DomainKey, Instant>,
}

/// Why an operator cannot release a domain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unreleasable {
    Connected,
    Configured,
    Parent,
}

impl Claims {
    /// Replaces the expected domains, and releases those that are no longer among them.
    pub(super) fn expect(&mut self, domains: BTreeMap<DomainKey, u32>, now: Instant) {
        for domain in std::mem::replace(&mut self.expected, domains).into_keys() {
            self.release(domain, now);
        }
        self.released
            .retain(|domain, _| !self.expected.contains_key(domain));
    }

    pub(super) fn set_parents(&mut self, parents: BTreeSet<DomainKey>) {
        self.parents = parents;
    }

    pub(super) fn release(&mut self, domain: DomainKey, now: Instant) {
        self.released.insert(domain, now + RELEASE_TIMEOUT);
    }

    pub(super) fn is_releasing(&self) -> bool {
        !self.released.is_empty()
    }

    /// Whether [`Self::add_sender`] would record anything.
    pub(super) fn is_new_sender(&self, table: &RegistryTable, domain: &DomainKey) -> bool {
        !self.parents.contains(domain)
            && table.away.server_hours(domain.as_str()) <= MIN_SERVER_HOURS
            && !self.senders.contains(domain)
            && !self.is_claimed(table, domain)
            && (self.senders.len() < MAX_UNPUBLISHED_SENDERS
                || table.away.absence(domain.as_str()).is_some())
    }

    pub(super) fn add_sender(&mut self, domain: DomainKey) {
        self.senders.insert(domain);
    }

    /// Whether the configuration names `domain`, or it has a connected or awaited instance.
    pub(super) fn is_claimed(&self, table: &RegistryTable, domain: &DomainKey) -> bool {
        self.expected.contains_key(domain)
            || !table.instances(domain).is_empty()
            || !table.awaited_at(domain).is_empty() && !self.parents.contains(domain)
    }

    /// Whether `domain` belongs to an uplink's server, so that no component may register it.
    pub(super) fn is_server_domain(&self, table: &RegistryTable, domain: &str) -> bool {
        !self.expected.contains_key(domain)
            && (self.parents.contains(domain)
                || self.senders.contains(domain)
                || table.away.server_hours(domain) > 0)
    }

    /// The hold of `domain`, if it counts as away while it has no holder.
    pub(super) fn away_hold_ms(&self, table: &RegistryTable, domain: &str) -> Option<u32> {
        let last = table.away.absence(domain).map(|it| it.hold_ms);
        match self.expected.get(domain) {
            Some(hold_ms) => last.or(Some(*hold_ms)),
            None => last.filter(|_| {
                !self.released.contains_key(domain) && !self.is_server_domain(table, domain)
            }),
        }
    }

    /// The entries with which an operator makes `domain` neither away nor a server's.
    pub(super) fn operator_release(
        &self,
        table: &RegistryTable,
        domain: &DomainKey,
    ) -> Result<Vec<AwayEntry>, Unreleasable> {
        if self.expected.contains_key(domain) {
            return Err(Unreleasable::Configured);
        } else if !table.instances(domain).is_empty() {
            return Err(Unreleasable::Connected);
        } else if self.parents.contains(domain) {
            return Err(Unreleasable::Parent);
        }
        let mut entries = table.away.release_entries(domain);
        if table.away.server_hours(domain.as_str()) > 0 {
            entries.extend(AwayDomains::server_entry(domain, 0));
        }
        Ok(entries)
    }

    /// The entries that the table lacks. Empty once they have been applied.
    pub(super) fn unpublished(&self, table: &RegistryTable) -> Vec<AwayEntry> {
        let mut entries = renewals(&table.away);
        let is_current = |domain: &DomainKey| {
            let absence = table.away.absence(domain.as_str());
            absence.is_some_and(|it| it.hour == table.away.hour())
        };
        let expected = (self.expected.iter())
            .filter(|(domain, _)| table.instances(domain).is_empty() && !is_current(domain));
        entries.extend(expected.map(|(domain, hold_ms)| AwayDomains::entry(domain, *hold_ms)));
        let released = self.released.keys();
        entries.extend(released.flat_map(|it| table.away.release_entries(it)));
        let is_full = is_full(&table.away);
        let senders = self.senders.iter();
        entries.extend(senders.filter_map(|it| self.sender_entry(table, it, is_full)));
        entries
    }

    /// The log orders a mark and a registration. If the registration came first, the mark is
    /// withdrawn, so that a stale table cannot let a forged sender displace a component.
    fn sender_entry(
        &self,
        table: &RegistryTable,
        domain: &DomainKey,
        is_full: bool,
    ) -> Option<AwayEntry> {
        let hours = table.away.server_hours(domain.as_str());
        let wanted = match self.is_claimed(table, domain) {
            true => 0,
            false => SERVER_HOURS,
        };
        let has_room = !is_full || hours > 0 || table.away.absence(domain.as_str()).is_some();
        AwayDomains::server_entry(domain, wanted).filter(|_| hours != wanted && has_room)
    }

    /// Forgets the senders and releases that need no further entry.
    pub(super) fn settle(&mut self, table: &RegistryTable, now: Instant) {
        let (mut senders, is_full) = (std::mem::take(&mut self.senders), is_full(&table.away));
        senders.retain(|it| self.sender_entry(table, it, is_full).is_some());
        self.senders = senders;
        self.released.retain(
            |domain, deadline| match table.instances(domain).is_empty() {
                true => !table.away.release_entries(domain).is_empty(),
                false => now < *deadline,
            },
        );
    }
}

fn is_full(away: &AwayDomains) -> bool {
    away.server_marks().nth(MAX_SERVER_MARKS - 1).is_some()
}

/// Carries the newest marks into the current hour, because the table drops older entries. All nodes
/// derive the same entries.
fn renewals(away: &AwayDomains) -> Vec<AwayEntry> {
    let mut marks: Vec<_> = away.server_marks().collect();
    marks.sort_by_key(|(_, it)| Reverse(it.hour + u64::from(it.hold_ms)));
    let newest = marks.into_iter().take(MAX_SERVER_MARKS / 2);
    newest
        .filter(|(_, it)| it.hour < away.hour() && it.hold_ms > 0)
        .map(|(key, it)| (key.clone(), it.hold_ms - 1))
        .collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::table::succession_test::{World, plain};
    use crate::table::{Delta, TableCommand};
    use crate::{Policy, Succession};

    fn apply(table: &mut RegistryTable, command: &TableCommand) {
        table.apply(0, command, &mut Delta::new(0));
    }

    fn publish(claims: &mut Claims, table: &mut RegistryTable, now: Instant) {
        apply(table, &TableCommand::Expected(claims.unpublished(table)));
        claims.settle(table, now);
        assert_eq!(claims.unpublished(table), []);
    }

    fn send_from(claims: &mut Claims, table: &RegistryTable, domain: &DomainKey) {
        if claims.is_new_sender(table, domain) {
            claims.add_sender(domain.clone());
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(48), ..Default::default() })]

        /// One node sees the events, and another reads only the table.
        #[test]
        fn contract_p3_u11_all_nodes_agree_on_whose_a_domain_is(
            steps in prop::collection::vec(0..7u8, 0..80),
        ) {
            let (domain, mut now) = (DomainKey::prepared("a.test"), Instant::now());
            let (mut world, mut claims) = (World::new(Policy::Local), Claims::default());
            let (mut connection, mut is_named) = (None, false);
            let (mut away_hours, mut is_servers) = (0u8, false);
            for step in steps {
                let is_claimed = is_named || connection.is_some();
                match step {
                    0 if connection.is_none() && (is_named || !is_servers) => {
                        connection = world.connect(0, plain(1, Succession::Any));
                    }
                    1 if let Some(key) = connection.take() => {
                        world.leave(key, None);
                        away_hours = 2;
                    }
                    2 => {
                        send_from(&mut claims, &world.table, &domain);
                        is_servers |= !is_claimed;
                    }
                    3 => {
                        is_named = !is_named;
                        let named = is_named.then(|| (domain.clone(), 5));
                        claims.expect(named.into_iter().collect(), now);
                        away_hours = if is_named { away_hours } else { 0 };
                    }
                    4 => {
                        let entries = claims.operator_release(&world.table, &domain);
                        prop_assert_eq!(entries.is_err(), is_claimed);
                        if let Ok(entries) = entries {
                            apply(&mut world.table, &TableCommand::Expected(entries));
                            (away_hours, is_servers) = (0, false);
                        }
                    }
                    5 => {
                        apply(&mut world.table, &TableCommand::HourPassed);
                        away_hours = away_hours.saturating_sub(1);
                    }
                    _ => {}
                }
                now += RELEASE_TIMEOUT;
                publish(&mut claims, &mut world.table, now);
                let (table, other) = (&world.table, Claims::default());
                prop_assert_eq!(other.is_server_domain(table, "a.test"), is_servers);
                prop_assert_eq!(claims.is_server_domain(table, "a.test"), is_servers && !is_named);
                if connection.is_none() {
                    let is_away = is_named || away_hours > 0;
                    let [here, there] = [&claims, &other].map(|it| it.away_hold_ms(table, "a.test"));
                    prop_assert_eq!(here.is_some(), is_named || is_away && !is_servers);
                    prop_assert_eq!(there.is_some(), is_away && !is_servers);
                }
            }
        }
    }

    #[test]
    fn contract_u11_a_registration_that_precedes_the_mark_keeps_its_name() {
        let (domain, now) = (DomainKey::prepared("a.test"), Instant::now());
        let (mut world, mut claims) = (World::new(Policy::Local), Claims::default());
        send_from(&mut claims, &world.table, &domain);
        let mark = TableCommand::Expected(claims.unpublished(&world.table));
        world.connect(0, plain(1, Succession::Any)).unwrap();
        apply(&mut world.table, &mark);
        claims.settle(&world.table, now);
        publish(&mut claims, &mut world.table, now);
        assert!(!claims.is_server_domain(&world.table, "a.test"));
    }

    #[test]
    fn a_released_domain_can_be_expected_again_with_any_hold() {
        let (mut table, mut claims) = (RegistryTable::default(), Claims::default());
        let (named, now) = ([(DomainKey::prepared("a.test"), 1)], Instant::now());
        for domains in [&named[..], &[], &named] {
            claims.expect(domains.iter().cloned().collect(), now);
            publish(&mut claims, &mut table, now);
        }
        assert!(table.away.absence("a.test").is_some());
    }

    #[test]
    fn contract_g3_u11_marks_are_bounded_and_end_after_a_week() {
        let (mut table, mut claims) = (RegistryTable::default(), Claims::default());
        let now = Instant::now();
        for number in 0..2 * MAX_SERVER_MARKS {
            let domain = DomainKey::prepared(format!("{number}.test"));
            send_from(&mut claims, &table, &domain);
            if (number + 1) % MAX_UNPUBLISHED_SENDERS == 0 {
                publish(&mut claims, &mut table, now);
            }
        }
        assert_eq!(table.away.server_marks().count(), MAX_SERVER_MARKS);
        for hour in 1..=SERVER_HOURS {
            assert!(claims.is_server_domain(&table, "0.test"));
            assert_eq!(is_full(&table.away), hour <= 2);
            apply(&mut table, &TableCommand::HourPassed);
            publish(&mut claims, &mut table, now);
        }
        assert!(!claims.is_server_domain(&table, "0.test"));
    }
}
