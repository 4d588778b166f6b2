//! The router against slow, absent and moving receivers, with simulated time and no sockets.
//!
//! `ROUTER_SEEDS=N` runs more seeds.

#![allow(clippy::disallowed_types, reason = "these tests are not simulated")]

mod cluster;
mod continuity;
mod full_budgets;
mod replicas;
mod world;

use std::collections::HashMap;
use std::iter::repeat_n;
use std::sync::atomic::Ordering;
use std::time::Duration;

use fastrand::Rng;
use switchyard_listener::{Domain, OutboxShare};
use switchyard_registry::Policy;
use tokio::time::sleep;

use self::world::{NODES, SENDERS, SHARE, SimInstance, StanzaRecord, UPLINK, World};
use super::balance::{BalanceCandidate, Selector};

const POLICIES: [Policy; 4] = [
    Policy::Local,
    Policy::Sender,
    Policy::Recipient,
    Policy::Standby,
];
/// The domain with several instances. The others have one at a time.
const SHARED: &str = "shared.test";
const NAMES: [&str; 4] = ["a.test", "b.test", SHARED, UPLINK];
const DESTINATIONS: [&str; 6] = [
    "a.test",
    "b.test",
    SHARED,
    SHARED,
    "remote1.test",
    "remote2.test",
];

async fn step(world: &mut World, rng: &mut Rng) {
    let peer = rng.u64(1..NODES);
    let receiver = rng.usize(world.receivers.len().saturating_sub(8)..world.receivers.len());
    let mut awaited = world
        .instances
        .iter()
        .enumerate()
        .filter(|it| it.1.is_awaited);
    let awaited = awaited.next().map(|it| it.0);
    match (rng.u8(..if world.has_records { 116 } else { 100 }), awaited) {
        (100..103, _) => world.suspend(receiver),
        (103..112, Some(instance)) => drop(world.resume(instance, rng.u64(..NODES))),
        (112, Some(instance)) => world.end(instance),
        (113, _) => world.move_sender(rng.usize(..SENDERS)),
        (action, _) => step_without_records(world, rng, action, peer, receiver).await,
    }
}

async fn step_without_records(
    world: &mut World,
    rng: &mut Rng,
    action: u8,
    peer: u64,
    receiver: usize,
) {
    match action {
        0..20 => {
            let burst: Vec<_> = (0..rng.usize(1..30))
                .map(|_| (rng.usize(..6), rng.choice(DESTINATIONS).unwrap()))
                .collect();
            world.send(rng.usize(..SENDERS), rng.usize(..300), burst);
        }
        20..35 => world.transmit(peer),
        35..50 => world.read(receiver),
        50..60 => drop(world.cluster.apply()),
        60..66 => {
            let (name, node) = (rng.choice(NAMES).unwrap(), rng.u64(..NODES));
            for index in 0..world.receivers.len() {
                let row = &world.receivers[index].row;
                if row.name.domain.as_str() == name
                    && (name != SHARED || row.node.0 == node && rng.bool())
                {
                    world.disconnect(index);
                    let instance = world.receivers[index].instance;
                    if world.instances[instance].is_awaited {
                        world.end(instance);
                    }
                }
            }
            world.connect(name, node);
        }
        66..68 => world.disconnect(receiver),
        68..70 => world.receivers[receiver].is_stalled ^= true,
        70..72 => {
            world.cut(peer);
            for instance in 0..world.instances.len() {
                let row = &world.receivers[world.instances[instance].receiver].row;
                if row.node.0 == peer && !world.has_records {
                    world.exempt(instance);
                }
            }
        }
        72..76 => world.heal(peer),
        76 => world.restart_node(peer),
        77..80 => world.read_bounces(),
        80..82 => {
            // Time passes for the table too, and ends the hold of instances that are not back.
            while world.has_records && world.cluster.apply() {}
            for instance in 0..world.instances.len() {
                let sim = &world.instances[instance];
                let row = &world.receivers[sim.receiver].row;
                let link = world.cluster.links.lock().get(&row.node).cloned();
                if sim.is_awaited || link.is_some_and(|it| !it.is_open()) {
                    world.exempt(instance);
                }
            }
            sleep(Duration::from_millis(rng.u64(..3000))).await;
        }
        82 => world.drain(receiver),
        83..86
            if world.receivers[receiver].row.name.domain.as_str() == SHARED
                && world.receivers[receiver].is_open =>
        {
            world.respond(rng.usize(..SENDERS), receiver)
        }
        _ => sleep(Duration::from_millis(rng.u64(1..20))).await,
    }
}

/// Whether the policy gives the traffic of `user` to `a` rather than to `b`.
fn outranks(policy: Policy, stanza: &StanzaRecord, a: &SimInstance, b: &SimInstance) -> bool {
    let candidate = |sim: &SimInstance| BalanceCandidate {
        node: sim.id.0.0,
        id: sim.id.0.1,
        instance: sim.id,
        placement: switchyard_registry::Placement {
            policy,
            ..Default::default()
        },
        rank: Some(sim.rank),
        is_reachable: true,
        is_held: false,
        is_pending_successor: false,
    };
    let domain = Domain::prepare(SHARED).unwrap();
    let StanzaRecord { user, sender, .. } = stanza;
    let (from, to) = (format!("{user}@s{sender}.test"), format!("{user}@{SHARED}"));
    let selector = Selector::new(&domain, &[candidate(a), candidate(b)], None).unwrap();
    a.rank.order != b.rank.order
        && (policy == Policy::Standby || a.rank.slot != b.rank.slot)
        && selector.for_pair(&domain, from.as_bytes(), to.as_bytes()) == 0
}

/// No stanza has gone to another instance while the one that the policy selects was connected or
/// awaited.
fn check_policy(world: &World) -> usize {
    let is_shared =
        |sim: &&SimInstance| world.receivers[sim.receiver].row.name.domain.as_str() == SHARED;
    let mut compared = 0;
    for &(id, receiver) in &world.deliveries {
        let (stanza, chosen) = (
            &world.stanzas[id],
            &world.instances[world.receivers[receiver].instance],
        );
        if stanza.to != SHARED || stanza.requester.is_some() || world.policy == Policy::Local {
            continue;
        }
        for other in world.instances.iter().filter(is_shared) {
            if other.listed_at.is_some_and(|at| at <= stanza.sent_at)
                && other.exempt_at.is_none_or(|at| at > stanza.delivered_at)
                && other.id != chosen.id
            {
                compared += 1;
                assert!(
                    !outranks(world.policy, stanza, other, chosen),
                    "stanza {id} reached {:?}, not {:?}: {stanza:?}",
                    chosen.id,
                    other.id
                );
            }
        }
    }
    compared
}

fn check(world: &World) {
    let is_dropped = |it: &StanzaRecord| it.requester.is_some() && it.outcomes.is_empty();
    let dropped = world.stanzas.iter().filter(|it| is_dropped(it)).count();
    assert!(
        dropped as u64 <= world.dispatcher.egress.metrics.dropped.get(),
        "a dropped response was not counted"
    );
    // Otherwise a response is dropped only where a message would bounce.
    let is_reliable = |it: &&StanzaRecord| {
        let is_safe = |sim: &SimInstance| sim.exempt_at.is_none() && sim.killed_at < it.sent_at;
        it.requester.is_some_and(|it| is_safe(&world.instances[it]))
    };
    let lost = world
        .stanzas
        .iter()
        .filter(is_reliable)
        .find(|it| is_dropped(it));
    assert!(
        lost.is_none(),
        "a response was dropped without a reason: {lost:?}"
    );
    for (id, stanza) in world
        .stanzas
        .iter()
        .enumerate()
        .filter(|(_, it)| !is_dropped(it))
    {
        assert_eq!(stanza.outcomes.len(), 1, "stanza {id}: {stanza:?}");
        let is_remote = stanza.to.starts_with("remote");
        let is_unknown = stanza.outcomes[0] == "remote-server-not-found";
        assert_eq!(
            is_unknown,
            is_remote && stanza.sender != 0,
            "stanza {id}: {stanza:?}"
        );
    }
    let mut latest = HashMap::new();
    for &(id, receiver) in &world.deliveries {
        let (stanza, name) = (
            &world.stanzas[id],
            world.receivers[receiver].row.name.domain.as_str(),
        );
        assert_eq!(
            name,
            if stanza.to.starts_with("remote") {
                UPLINK
            } else {
                &stanza.to
            }
        );
        assert!(
            stanza
                .requester
                .is_none_or(|it| it == world.receivers[receiver].instance),
            "stanza {id} reached {receiver}: {stanza:?}"
        );
        // With several instances, order holds for each conversation on each connection.
        let instance = world.receivers[receiver].instance;
        let conversation = (name == SHARED).then_some((stanza.user, instance));
        let before = latest.insert((stanza.sender, &stanza.to, conversation), id);
        assert!(
            before < Some(id) || stanza.requester.is_some(),
            "stanza {id} after {before:?}: {stanza:?}"
        );
    }
}

#[test]
fn contract_d1_d2_r7_each_stanza_has_one_outcome_and_order_holds() {
    let seeds = std::env::var("ROUTER_SEEDS").map_or(60, |it| it.parse().unwrap());
    let (mut sent, mut delivered, mut compared) = (0, 0, 0);
    // In seed 171 a link returns stanzas while newer ones are in the queue of the same slow
    // instance.
    for seed in [171].into_iter().chain(0..seeds) {
        println!("seed {seed}");
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build();
        runtime.unwrap().block_on(async {
            let (mut world, mut rng) = (World::new(), Rng::with_seed(seed));
            world.policy = POLICIES[seed as usize % POLICIES.len()];
            world.has_records = seed % 8 >= 4;
            for name in NAMES.into_iter().chain([SHARED]) {
                world.connect(name, rng.u64(..NODES));
            }
            for _ in 0..400 {
                step(&mut world, &mut rng).await;
            }
            (1..NODES).for_each(|node| world.heal(node));
            while let Some(instance) = world.instances.iter().position(|it| it.is_awaited) {
                world.resume(instance, rng.u64(..NODES));
            }
            world
                .receivers
                .iter_mut()
                .for_each(|it| it.is_stalled = false);
            // A response that is dropped has no outcome of its own.
            let dispatcher = world.dispatcher.clone();
            world.settle(|it| it.requester.is_none()).await;
            let is_busy = || {
                dispatcher.pending.total().domains > 0
                    || !dispatcher.cluster.topology.busy_links().is_empty()
            };
            for _ in 0..2 {
                world.settle(|_| is_busy()).await;
            }
            check(&world);
            compared += check_policy(&world);
            assert_eq!(world.dispatcher.pending.total().bytes, 0);
            sent += world.stanzas.len();
            delivered += world.deliveries.len();
        });
    }
    assert!(delivered > sent / 2, "{delivered} of {sent} were delivered");
    assert!(compared > 1000, "the policy was checked {compared} times");
}

#[tokio::test(start_paused = true)]
async fn contract_d4_a_sender_with_a_full_share_reaches_a_healthy_receiver_that_moves() {
    let mut world = World::new();
    for (name, node) in [("a.test", 0), ("b.test", 1)] {
        let stalled = world.connect(name, node);
        world.receivers[stalled].is_stalled = true;
    }
    for node in [0, 1, 2, 0] {
        let healthy = world.connect("healthy.test", node);
        for _ in 0..SHARE / 4000 {
            world.send(
                1,
                1000,
                repeat_n([(0, "a.test"), (0, "b.test"), (0, "healthy.test")], 8).flatten(),
            );
        }
        world.settle(|it| it.to == "healthy.test").await;
        world.disconnect(healthy);
    }
    let (healthy, stalled): (Vec<_>, Vec<_>) =
        world.stanzas.iter().partition(|it| it.to == "healthy.test");
    assert!(
        stalled
            .iter()
            .any(|it| it.outcomes == ["resource-constraint"])
    );
    assert_eq!(
        healthy
            .iter()
            .filter(|it| it.outcomes != ["delivered"])
            .count(),
        0
    );
}

#[tokio::test(start_paused = true)]
async fn contract_r6_r7_known_remote_domains_need_no_quorum() {
    let mut world = World::new();
    world.connect(UPLINK, 1);
    let domains: Vec<_> = (0..200).map(|it| format!("remote{it}.test")).collect();
    let reads = |world: &World| world.dispatcher.egress.metrics.confirmations.get();
    for round in 0..3 {
        world.send(0, 0, domains.iter().map(|it| (0, &**it)));
        world.settle(|_| true).await;
        assert_eq!(
            (reads(&world), world.deliveries.len()),
            (1, 200 * (round + 1))
        );
        world.cluster.has_no_quorum.store(true, Ordering::Relaxed);
        world.dispatcher.cluster.invalidate();
    }
    // The table overrides what the node knew, and a new name still needs quorum.
    let component = world.connect("remote0.test", 2);
    world.cluster.apply();
    world.send(0, 0, [(0, "remote0.test"), (0, "new.test")]);
    world.settle(|_| true).await;
    assert_eq!(world.deliveries.last(), Some(&(600, component)));
    assert_eq!(world.stanzas[601].outcomes, ["remote-server-timeout"]);
}

#[tokio::test(start_paused = true)]
async fn contract_d4_a_sender_waits_for_a_hung_receiver_only_once() {
    let mut world = World::new();
    let hung = world.connect("a.test", 0);
    world.receivers[hung].is_stalled = true;
    world.connect("b.test", 0);
    for is_first in [true, false] {
        let start = tokio::time::Instant::now();
        (0..3).for_each(|_| world.send(1, 4000, repeat_n((0, "a.test"), 70)));
        world.send(1, 0, [(0, "b.test")]);
        world.settle(|it| it.to == "b.test").await;
        assert_eq!(start.elapsed() >= Duration::from_secs(10), is_first);
    }
}

#[tokio::test(start_paused = true)]
async fn contract_d4_with_full_budgets_senders_wait_for_receivers_that_read() {
    let mut world = World::new();
    let mut others = OutboxShare::new(world.dispatcher.pending.outboxes.clone());
    others.set(usize::MAX / 4);
    let hung = world.connect("a.test", 0);
    world.receivers[hung].is_stalled = true;
    world.connect("b.test", 0);
    world.connect("c.test", 0);
    for _ in 0..20 {
        world.send(1, 3000, [(0, "a.test"), (0, "b.test")]);
        world.send(2, 3000, repeat_n((0, "c.test"), 2));
    }
    world.settle(|it| it.to != "a.test").await;
    for stanza in &world.stanzas[1..] {
        let outcome = match &*stanza.to {
            "a.test" => "resource-constraint",
            _ => "delivered",
        };
        assert_eq!(stanza.outcomes, [outcome], "{stanza:?}");
    }
    assert_eq!(world.dispatcher.pending.total().bytes, 0);
}

#[tokio::test(start_paused = true)]
async fn contract_g3_expired_stanzas_stay_queued_until_the_sender_reads_its_bounces() {
    let mut world = World::new();
    let absent = world.connect("a.test", 1);
    world.disconnect(absent);
    (0..15).for_each(|_| world.send(1, 0, repeat_n((0, "a.test"), 100)));
    sleep(10 * cluster::HOLD).await;
    assert!((500..1500).contains(&world.dispatcher.pending.total().stanzas));
    world.settle(|_| true).await;
    assert!(
        world
            .stanzas
            .iter()
            .all(|it| it.outcomes == ["remote-server-timeout"])
    );
}
