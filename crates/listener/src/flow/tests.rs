//! What the rules achieve together, for seeded budgets and crowds.

use fastrand::Rng;

use super::*;

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

fn seeds() -> impl Iterator<Item = (u64, Rng)> {
    (0..40).map(|seed| (seed, Rng::with_seed(seed)))
}

fn empty_budget(rng: &mut Rng) -> Budget {
    Budget {
        limit: (4 * MIB) << rng.u8(..4),
        connections: rng.usize(1..3000),
        ..Budget::default()
    }
}

/// Offers deliveries of up to `largest` bytes to one stalled outbox per connection, in random
/// order, until each has refused one.
fn stall(
    mut budget: Budget,
    rng: &mut Rng,
    largest: usize,
    admit: fn(Budget, OutboxLoad, usize) -> PushVerdict,
) -> Budget {
    let mut outboxes = vec![OutboxLoad::default(); budget.connections];
    while !outboxes.is_empty() {
        let (index, bytes) = (rng.usize(..outboxes.len()), rng.usize(1..=largest));
        match admit(budget, outboxes[index], bytes) {
            PushVerdict::Refuse => {
                outboxes.swap_remove(index);
                continue;
            }
            PushVerdict::TakeOnLoan => budget.lent_for_output += bytes,
            PushVerdict::Take => {}
        }
        let outbox = &mut outboxes[index];
        outbox.bytes += bytes;
        outbox.cost += bytes;
        budget.held += bytes;
        outbox.is_congested |= budget.congests(*outbox);
    }
    budget
}

#[test]
fn contract_d4_g3_stalled_outboxes_exceed_the_budget_by_a_loan_and_one_delivery_each() {
    for (seed, mut rng) in seeds() {
        let largest = (2 * KIB) << rng.u8(..10);
        let empty = empty_budget(&mut rng);
        let budget = stall(empty, &mut rng, largest, Budget::admit_local);
        let each = KIB + largest.min(LARGE_BYTES);
        let bound = budget.limit / 8 + largest + budget.connections * each;
        assert!(budget.excess() <= bound, "seed {seed}: {budget:?}");

        let drained = OutboxLoad::default();
        assert!(budget.relieves(drained) && budget.read_limit() > 0 && budget.may_retain(0));
        assert_eq!(budget.admit_local(drained, LARGE_BYTES), PushVerdict::Take);
    }
}

#[test]
fn contract_d4_g3_peers_that_ignore_congestion_fill_the_budget_twice_at_most() {
    for (seed, mut rng) in seeds() {
        let largest = (8 * KIB) << rng.u8(..4);
        let empty = empty_budget(&mut rng);
        let budget = stall(empty, &mut rng, largest, Budget::admit_from_peer);
        let bound = budget.limit / 8 * 9 + budget.connections * (16 * KIB + largest);
        assert!(budget.excess() <= bound, "seed {seed}: {budget:?}");
        let verdict = budget.admit_from_peer(OutboxLoad::default(), largest);
        assert_eq!(verdict, PushVerdict::Take, "seed {seed}");
    }
}

#[test]
fn contract_d4_p2_stalled_pairs_leave_room_for_other_senders_and_for_a_restart() {
    for (seed, mut rng) in seeds() {
        let (outboxes, stanza) = (empty_budget(&mut rng), rng.usize(KIB..LARGE_BYTES));
        let mut budget = PendingBudget {
            limit: outboxes.limit,
            domain_limit: outboxes.limit / 2,
            sender_limit: outboxes.limit / 4,
            queued: 0,
            blocked_queues: 0,
            outboxes,
        };
        let load = |bytes, may_be_full| PendingLoad {
            queue: bytes,
            sender: bytes,
            lane: bytes,
            may_be_full,
        };
        let (traffic, mut pairs) = (TrafficPattern::Exclusive, vec![0; outboxes.connections]);
        let ceiling = traffic.ceiling(stanza);
        while !pairs.is_empty() {
            let index = rng.usize(..pairs.len());
            if traffic.on_full(budget.is_above(ceiling), true) == OnFull::Queue
                && budget.admits(load(pairs[index], true), stanza, ceiling)
            {
                budget.blocked_queues += usize::from(pairs[index] == 0);
                budget.queued += stanza;
                pairs[index] += stanza;
            } else {
                pairs.swap_remove(index);
            }
        }
        let is_above = budget.is_above(TrafficPattern::Mixed.ceiling(stanza));
        let action = TrafficPattern::Mixed.on_full(is_above, false);
        assert_eq!(action, OnFull::Queue, "seed {seed}: {budget:?}");
        let restarting = load(32 * KIB, false);
        assert!(budget.admits(restarting, 32 * KIB, ceiling), "seed {seed}");
    }
}
