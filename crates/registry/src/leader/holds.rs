//! The leader's clock for awaited instances. The table has none.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::lease::Renewals;
use super::liveness::LeaseManager;
use super::observed_holds::ObservedHolds;
use crate::cluster::Core;
use crate::table::{HoldExpiry, RegistryTable, TableCommand};
use crate::timers::HOLD_TICK;
use crate::{ConnectionKey, Incarnation, NodeId};

const MAX_EXPIRIES_PER_ENTRY: usize = 512;

/// Times the holds, and expires them while this node leads. Never returns.
pub(crate) async fn expire_holds(core: Core, liveness: LeaseManager) {
    let (timings, mut holds) = (core.config.timings, LeaderHolds::default());
    loop {
        core.tasks.next_tick(HOLD_TICK).await;
        let (period, now) = (core.leading_period(), Instant::now());
        let last_heard = |node: NodeId| match node == core.id() {
            true => Some(now),
            false => core.peers.last_response(node.0),
        };
        let contact = core.quorum.leader_contact();
        // Before the table: `expire_leases` locks that while it holds the leases.
        let renewals = liveness.renewals();
        let due = core.replica.read(|state| {
            let table = &state.table;
            let max_gap = longest_election(timings.election_max);
            holds.observed.observe(table, contact, max_gap, now);
            let clock = holds.clock(period, timings.election_max, now);
            clock.map_or_else(Vec::new, |clock| {
                clock.tick(table, last_heard, &renewals, now)
            })
        });
        if !due.is_empty()
            && let Err(error) = core
                .submit(
                    &TableCommand::ExpireHolds(due).into(),
                    now + timings.propose,
                )
                .await
        {
            tracing::debug!(%error, "Failed to end the hold of an instance");
        }
    }
}

/// A longer time without a leader is an outage. An instance gets as long to return after an election.
fn longest_election(election_max: Duration) -> Duration {
    election_max * 5
}

/// Carries the running holds across a change of leader. No I/O.
#[derive(Default)]
struct LeaderHolds {
    observed: ObservedHolds,
    /// With its [period](Core::leading_period).
    current: Option<(u64, HoldClock)>,
}

impl LeaderHolds {
    /// `None` unless this node leads.
    fn clock(
        &mut self,
        period: Option<u64>,
        election_max: Duration,
        now: Instant,
    ) -> Option<&mut HoldClock> {
        self.current.take_if(|(its, _)| Some(*its) != period);
        let period = period?;
        let (_, clock) = self.current.get_or_insert_with(|| {
            let mut clock = HoldClock::new(election_max, now);
            let observed = self.observed.deadlines(longest_election(election_max), now);
            clock.deadlines.extend(observed);
            (period, clock)
        });
        Some(clock)
    }
}

/// Times each hold from the loss of the connection, during one term of this node as leader. No I/O.
#[derive(Debug)]
struct HoldClock {
    /// A node that does not respond for this long may be dead.
    silence: Duration,
    /// The earliest time at which a node can have been lost, as far as this leader knows.
    horizon: Instant,
    /// The last silence of each incarnation: when it began, and when it was last observed.
    silences: BTreeMap<(NodeId, Incarnation), (Instant, Instant)>,
    deadlines: BTreeMap<ConnectionKey, Instant>,
}

impl HoldClock {
    fn new(election_max: Duration, now: Instant) -> Self {
        Self {
            silence: election_max,
            // The election began this long after the previous leader fell silent.
            horizon: now.checked_sub(election_max * 3 / 2).unwrap_or(now),
            silences: BTreeMap::new(),
            deadlines: BTreeMap::new(),
        }
    }

    /// The holds that have ended by `now`.
    fn tick(
        &mut self,
        table: &RegistryTable,
        last_heard: impl Fn(NodeId) -> Option<Instant>,
        renewals: &Renewals,
        now: Instant,
    ) -> Vec<HoldExpiry> {
        let (known, mut due) = (std::mem::take(&mut self.deadlines), Vec::new());
        for (name, awaited) in table.absent.all_awaited() {
            let (key, incarnation) = (awaited.row.key(), awaited.incarnation);
            let silence = self.silences.get(&(key.0, incarnation));
            let silence = silence.filter(|_| !table.is_current(key.0, incarnation));
            let hold = Duration::from_millis(awaited.row.hold_ms.into());
            let first = silence.map_or(now, |(began, _)| *began) + hold;
            let deadline = known.get(&key).copied().unwrap_or(first);
            self.deadlines.insert(key, deadline);
            if deadline <= now && due.len() < MAX_EXPIRIES_PER_ENTRY {
                due.push(HoldExpiry {
                    name: name.clone(),
                    key,
                    is_final: false,
                });
            }
        }
        // A restarted node responds shortly before its old incarnation ends.
        self.silences
            .retain(|_, (_, seen)| now < *seen + self.silence * 3);
        for (node, row) in table.nodes() {
            let heard = last_heard(node).map_or(self.horizon, |at| at.max(self.horizon));
            if let Some(incarnation) = row.incarnation
                && now >= heard + self.silence
            {
                self.silences.insert((node, incarnation), (heard, now));
            }
        }
        // C7: a node that renews its lease, for example after a freeze, also renews those of commands.
        for (key, (began, _)) in &mut self.silences {
            *began = renewals.get(key).map_or(*began, |at| (*at).max(*began));
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leader::lease::LeaseTable;
    use crate::table::succession_test::{World, plain};
    use crate::{Hold, Policy, Succession};

    const SECOND: Duration = Duration::from_secs(1);

    /// The second in which the hold of 15 s ends, if node 0 falls silent at 5 s and `event` happens
    /// at 12 s.
    fn expires_at(event: fn(&mut World, ConnectionKey)) -> Option<u32> {
        let (mut world, start) = (World::new(Policy::Standby), Instant::now());
        let key = world.connect(0, plain(1, Succession::Any)).unwrap();
        let mut clock = HoldClock::new(SECOND, start);
        (0..60).find(|&second| {
            let now = start + SECOND * second;
            if second == 12 {
                event(&mut world, key);
            }
            let heard = |node: NodeId| {
                Some(if node.0 == 0 {
                    now.min(start + 5 * SECOND)
                } else {
                    now
                })
            };
            !clock
                .tick(&world.table, heard, &Renewals::new(), now)
                .is_empty()
        })
    }

    #[test]
    fn contract_c7_a_hold_never_counts_from_before_the_last_renewal_of_the_node() {
        // Node 0 is silent from 5 s on, renews its lease at 12 s, and has restarted at 14 s.
        for responds_again in [true, false] {
            let (mut world, start) = (World::new(Policy::Standby), Instant::now());
            let (node, _) = world.connect(0, plain(1, Succession::Any)).unwrap();
            let (_, row) = world.table.nodes().find(|(id, _)| *id == node).unwrap();
            let incarnation = row.incarnation.unwrap();
            let (mut clock, mut leases) =
                (HoldClock::new(SECOND, start), LeaseTable::new(10 * SECOND));
            let end = (0..60).find(|&second| {
                let now = start + SECOND * second;
                match second {
                    5 | 12 => assert!(leases.renew(node, incarnation, now)),
                    14 => world.restart(0),
                    _ => {}
                }
                let is_silent = second > 5 && !(responds_again && second >= 12);
                let heard = |id| match id == node && is_silent {
                    true => Some(start + 5 * SECOND),
                    false => Some(now),
                };
                let due = clock.tick(&world.table, heard, &leases.renewals(), now);
                !due.is_empty()
            });
            assert_eq!(end, Some(27), "{responds_again}");
        }
    }

    #[test]
    fn contract_c1_a_hold_counts_from_the_loss_of_the_connection() {
        assert_eq!(expires_at(|world, _| world.restart(0)), Some(20));
        let leave_with_hold =
            |world: &mut World, key| world.leave(key, Some(Hold::new(15_000, true)));
        assert_eq!(expires_at(leave_with_hold), Some(27));
        assert_eq!(expires_at(|world, key| world.leave(key, None)), None);
    }
}
