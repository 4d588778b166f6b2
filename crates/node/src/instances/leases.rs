//! The time for which each connector of this node may run its command under `standby`. No I/O.

use std::collections::BTreeMap;

use switchyard_registry::{Name, RegistrationId, TokenDigest};
use tokio::time::Instant;

/// The command leases of this node, by connection id.
#[derive(Debug, Default)]
pub(crate) struct Leases(BTreeMap<u64, LeaseEntry>);

#[derive(Debug)]
struct LeaseEntry {
    name: Name,
    registration: RegistrationId,
    token: TokenDigest,
    not_before: Instant,
    /// The end of the longest lease granted so far, on which the connector may rely.
    until: Option<Instant>,
    /// The connection has ended, but its row stays in the table so that the next instance waits.
    is_lingering: bool,
}

impl Leases {
    /// Adds a connection. `inherited` covers the leases of the instance's earlier connections.
    pub(crate) fn open(
        &mut self,
        connection: u64,
        (name, registration, token): (Name, RegistrationId, TokenDigest),
        not_before: Instant,
        inherited: Option<Instant>,
    ) {
        let lease = LeaseEntry {
            name,
            registration,
            token,
            not_before,
            until: inherited,
            is_lingering: false,
        };
        self.0.insert(connection, lease);
    }

    /// Whether `connection` is open, and no ended connection of its name may still run a command.
    /// The table does not show the latter if the listener replaces rows.
    fn may_grant(&self, connection: u64, now: Instant) -> bool {
        self.0.get(&connection).is_some_and(|own| {
            let mut all = self.0.values();
            own.not_before <= now && !all.any(|it| it.is_lingering && it.name == own.name)
        })
    }

    pub(crate) fn was_granted(&self, connection: u64) -> bool {
        self.0.get(&connection).is_some_and(|it| it.until.is_some())
    }

    /// Records a lease. False if it must not be sent.
    pub(crate) fn grant(&mut self, connection: u64, now: Instant, until: Instant) -> bool {
        let may_grant = self.may_grant(connection, now);
        if let Some(lease) = self.0.get_mut(&connection).filter(|_| may_grant) {
            lease.until = lease.until.max(Some(until));
        }
        may_grant
    }

    /// Ends the grants to `connection`. If its lease still runs, it lingers until the returned
    /// time.
    pub(crate) fn linger(&mut self, connection: u64, now: Instant) -> Option<Instant> {
        let lease = self.0.get_mut(&connection)?;
        lease.is_lingering = true;
        let until = lease.until.filter(|until| now < *until);
        if until.is_none() {
            self.0.remove(&connection);
        }
        until
    }

    /// Forgets `connection`, and returns the end of its lease.
    pub(crate) fn remove(&mut self, connection: u64) -> Option<Instant> {
        self.0.remove(&connection)?.until
    }

    pub(crate) fn is_lingering(&self, token: &TokenDigest) -> bool {
        let mut all = self.0.values();
        all.any(|it| it.is_lingering && it.token == *token)
    }

    /// Forgets the connections of the instance that has `token`, and returns their rows.
    pub(crate) fn release(&mut self, name: &Name, token: &TokenDigest) -> Vec<RegistrationId> {
        let released = self
            .0
            .extract_if(.., |_, it| it.name == *name && it.token == *token);
        released.map(|(_, it)| it.registration).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use switchyard_listener::Domain;
    use switchyard_registry::DomainKey;

    use super::*;

    /// Each connection replaces the previous one, as on a listener without `share`.
    #[test]
    fn no_lease_is_granted_while_that_of_an_ended_connection_runs() {
        let name = Name {
            domain: DomainKey::prepared(Domain::prepare("a.test").unwrap()),
            is_subdomain: false,
        };
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let (mut leases, mut now) = (Leases::default(), Instant::now());
            let row = |id: u64| (name.clone(), RegistrationId(id), [id as u8; 32]);
            let (mut current, mut relied_on) = (0, BTreeMap::new());
            let mut timers: BTreeMap<u64, Instant> = BTreeMap::new();
            leases.open(current, row(current), now, None);
            for _ in 0..200 {
                now += Duration::from_millis(random.u64(..2000));
                for (connection, _) in timers.extract_if(.., |_, at| *at <= now) {
                    leases.remove(connection);
                }
                match random.u8(..4) {
                    0 => {
                        timers.extend(leases.linger(current, now).map(|at| (current, at)));
                        assert!(!leases.grant(current, now, now), "seed {seed}");
                        current += 1;
                        leases.open(current, row(current), now, None);
                    }
                    1 if current > 0 => {
                        let ended = random.u64(current.saturating_sub(2)..current);
                        relied_on.remove(&ended);
                        leases.release(&name, &row(ended).2);
                    }
                    _ => {
                        let until = now + Duration::from_millis(random.u64(..10_000));
                        let mut others = relied_on.iter().filter(|(it, _)| **it != current);
                        let is_free = others.all(|(_, until)| *until <= now);
                        assert_eq!(leases.grant(current, now, until), is_free, "seed {seed}");
                        if is_free {
                            let known = relied_on.entry(current).or_insert(until);
                            *known = until.max(*known);
                        }
                    }
                }
            }
        }
    }
}
