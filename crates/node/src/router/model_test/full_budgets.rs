//! What a sender gets while others fill the budgets (contract D4).

use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::{Domain, OutboxShare};
use tokio::time::{Instant, sleep};

use super::world::{SHARE, World};
use crate::rooms::RoomRouter;

/// The sender under test. The other two fill the pending queues.
const GATEWAY: usize = 1;
const HEALTHY: &str = "healthy.test";
/// One such stanza congests an outbox.
const PADDING: usize = 3000;

fn connect_stalled(world: &mut World, name: &str) -> usize {
    let receiver = world.connect(name, 0);
    world.receivers[receiver].is_stalled = true;
    receiver
}

/// A world in which two senders have queued all that they may for `domains`, which do not read.
async fn flooded(domains: &[&str]) -> World {
    let mut world = World::with_pending_budget(SHARE);
    world.connect(HEALTHY, 0);
    for domain in domains {
        connect_stalled(&mut world, domain);
    }
    while world.cluster.apply() {}
    for domain in domains.iter().cycle().take(60) {
        for sender in [0, 2] {
            world.send(sender, PADDING, [(0, *domain)]);
        }
    }
    sleep(Duration::from_secs(8)).await;
    assert!(world.dispatcher.pending.total().bytes > SHARE / 4);
    world
}

async fn expect_no_bounce(world: &mut World) {
    world.settle(|stanza| stanza.sender == GATEWAY).await;
    for stanza in world.stanzas.iter().filter(|sent| sent.sender == GATEWAY) {
        assert_eq!(stanza.outcomes, ["delivered"], "{stanza:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn contract_d4_stalled_pairs_leave_a_gateway_room_to_queue() {
    let mut world = flooded(&["a.test"]).await;
    let slow = connect_stalled(&mut world, "slow.test");
    let start = Instant::now();
    for _ in 0..4 {
        world.send(GATEWAY, PADDING, [(0, HEALTHY), (0, "slow.test")]);
    }
    world.settle(|stanza| stanza.to == HEALTHY).await;
    assert!(start.elapsed() < Duration::from_secs(1));
    world.receivers[slow].is_stalled = false;
    expect_no_bounce(&mut world).await;
}

#[tokio::test(start_paused = true)]
async fn contract_d4_a_gateway_without_room_to_queue_reaches_healthy_receivers() {
    let mut world = flooded(&["a.test", "b.test"]).await;
    world.connect("other.test", 0);
    for _ in 0..20 {
        world.send(GATEWAY, 3 * PADDING, [(0, HEALTHY), (0, "other.test")]);
    }
    expect_no_bounce(&mut world).await;
}

/// A world in which the outboxes' excess puts every sender above its ceiling.
fn overdrawn() -> (World, OutboxShare) {
    let mut world = World::new();
    let mut others = OutboxShare::new(Arc::clone(&world.dispatcher.pending.outboxes));
    others.set(usize::MAX / 4);
    world.connect(HEALTHY, 0);
    (world, others)
}

#[tokio::test(start_paused = true)]
async fn contract_d4_a_gateway_does_not_pause_for_each_of_many_hung_receivers() {
    let ((mut world, _others), start) = (overdrawn(), Instant::now());
    for number in 0..30 {
        let hung = format!("hung{number}.test");
        connect_stalled(&mut world, &hung);
        for _ in 0..2 {
            world.send(GATEWAY, 0, [(0, HEALTHY)]);
            world.send(GATEWAY, PADDING, [(0, &*hung)]);
        }
    }
    world.settle(|stanza| stanza.to == HEALTHY).await;
    assert_eq!(world.deliveries.len(), 60);
    assert!(start.elapsed() < Duration::from_secs(10));
}

#[tokio::test(start_paused = true)]
async fn contract_d4_p2_a_gateway_above_its_ceiling_queues_for_a_component_that_restarts() {
    let (mut world, _others) = overdrawn();
    let restarting = world.connect("a.test", 0);
    world.disconnect(restarting);
    while world.cluster.apply() {}
    world.read(restarting);
    world.send(GATEWAY, 0, [(0, HEALTHY), (0, "a.test")].repeat(2));
    sleep(Duration::from_millis(500)).await;
    world.connect("a.test", 0);
    expect_no_bounce(&mut world).await;
}

#[tokio::test(start_paused = true)]
async fn contract_d4_a_short_burst_without_room_to_queue_gets_backpressure() {
    let (mut world, _others) = overdrawn();
    let late = connect_stalled(&mut world, "late.test");
    while world.cluster.apply() {}
    for _ in 0..5 {
        world.send(GATEWAY, PADDING, [(0, "late.test")]);
    }
    sleep(Duration::from_secs(2)).await;
    world.receivers[late].is_stalled = false;
    expect_no_bounce(&mut world).await;
}

#[tokio::test(start_paused = true)]
async fn contract_d4_a_large_burst_gets_backpressure_although_its_sender_has_other_receivers() {
    let mut world = World::new();
    world.connect(HEALTHY, 0);
    let receiver = world.connect("a.test", 0);
    world.send(GATEWAY, 0, [(0, HEALTHY)]);
    for round in 0..20 {
        world.receivers[receiver].is_stalled = round >= 10;
        world.send(GATEWAY, SHARE / 4, [(0, "a.test")]);
        world.settle(|_| round < 10).await;
    }
    world.receivers[receiver].is_stalled = false;
    expect_no_bounce(&mut world).await;
}

#[tokio::test(start_paused = true)]
async fn notices_of_rooms_wait_until_a_slow_receiver_has_caught_up() {
    let mut world = World::new();
    let slow = connect_stalled(&mut world, "slow.test");
    while world.cluster.apply() {}
    let [room, users] = ["rooms.test", "slow.test"].map(|name| Domain::prepare(name).unwrap());
    world.send(GATEWAY, PADDING, [(0, "slow.test")]);
    sleep(Duration::from_secs(1)).await;
    assert!(!world.dispatcher.is_clear(&room, &users));
    world.receivers[slow].is_stalled = false;
    expect_no_bounce(&mut world).await;
    assert!(world.dispatcher.is_clear(&room, &users));
}
