//! Balance policies and responses against a lagging table.

use std::sync::atomic::Ordering;
use std::time::Duration;

use switchyard_registry::Policy;
use tokio::time::{Instant, sleep};

use super::world::World;
use super::{POLICIES, SHARED};

pub(super) fn start(policy: Policy, nodes: &[u64]) -> World {
    let mut world = World::new();
    world.has_records = true;
    world.policy = policy;
    for node in nodes {
        world.connect(SHARED, *node);
        world.cluster.apply();
    }
    world
}

#[tokio::test(start_paused = true)]
async fn contract_b1_without_instance_records_a_standby_takes_over_before_the_table_changes() {
    let mut world = World::new();
    world.policy = Policy::Standby;
    for node in [1, 0, 2] {
        world.connect(SHARED, node);
        world.cluster.apply();
    }
    for closed in 0..2 {
        let start = Instant::now();
        world.disconnect(closed);
        world.send(1, 0, [(0, SHARED)]);
        while world.deliveries.len() == closed {
            assert!(start.elapsed() < Duration::from_millis(100));
            sleep(Duration::from_millis(1)).await;
            (1..3).for_each(|node| world.transmit(node));
            (0..3).for_each(|index| world.read(index));
        }
    }
    assert_eq!(world.deliveries, [(0, 1), (1, 2)]);
}

#[tokio::test(start_paused = true)]
async fn contract_b1_only_standby_needs_the_lease() {
    for policy in POLICIES {
        let mut world = start(policy, &[0, 0]);
        for has_no_quorum in [false, true] {
            world
                .cluster
                .has_no_quorum
                .store(has_no_quorum, Ordering::Relaxed);
            world.send(1, 0, [(0, SHARED)]);
            world.settle(|_| true).await;
        }
        assert_eq!(
            world.deliveries.len(),
            if policy == Policy::Standby { 1 } else { 2 }
        );
    }
}

#[tokio::test(start_paused = true)]
async fn contract_b2_a_response_waits_for_a_table_that_lists_the_requester() {
    for policy in POLICIES {
        let mut world = start(policy, &[0]);
        let new = world.connect(SHARED, 1);
        world.respond(1, new);
        world.settle(|_| true).await;
        assert_eq!(world.deliveries, [(0, new)]);
    }
}

#[tokio::test(start_paused = true)]
async fn contract_b2_a_stray_response_delays_nothing() {
    let mut world = start(Policy::Local, &[0]);
    let stray = world.connect(SHARED, 1);
    world.cluster.log.lock().clear();
    world.cluster.is_electing.store(true, Ordering::Relaxed);
    let start = Instant::now();
    world.respond(1, stray);
    world.send(2, 0, [(0, SHARED)]);
    world.settle(|it| it.requester.is_none()).await;
    assert!(start.elapsed() < Duration::from_millis(100));
    sleep(Duration::from_secs(3)).await;
    assert_eq!(world.dispatcher.egress.metrics.dropped.get(), 1);
}
