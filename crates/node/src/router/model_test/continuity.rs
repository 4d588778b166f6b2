//! Instances that outlive their connections.

use std::time::Duration;

use switchyard_registry::Policy;
use tokio::time::sleep;

use super::cluster::HOLD;
use super::replicas::start;
use super::world::World;
use super::{POLICIES, SHARED};

const USERS: usize = 16;

/// Sends a message for each user, runs the world for `time`, and returns the instance that each
/// message reached.
async fn round(world: &mut World, time: Duration) -> Vec<Option<usize>> {
    let first = world.stanzas.len();
    world.send(1, 0, (0..USERS).map(|user| (user, SHARED)));
    for _ in 0..time.as_millis() / 10 {
        sleep(Duration::from_millis(10)).await;
        (1..3).for_each(|node| world.transmit(node));
        (0..world.receivers.len()).for_each(|index| world.read(index));
    }
    reached(world, first)
}

fn reached(world: &World, first: usize) -> Vec<Option<usize>> {
    let instance = |id| {
        let (_, receiver) = world.deliveries.iter().find(|it| it.0 == id)?;
        Some(world.receivers[*receiver].instance)
    };
    (first..first + USERS).map(instance).collect()
}

#[tokio::test(start_paused = true)]
async fn contract_c1_only_the_share_of_an_awaited_instance_waits() {
    for (policy, node) in POLICIES[1..].iter().flat_map(|it| [(*it, 0), (*it, 1)]) {
        for does_return in [true, false] {
            let mut world = start(policy, &[node, 2]);
            let before = round(&mut world, HOLD / 8).await;
            world.suspend(0);
            // The peer refuses the stanzas before this node's table says why.
            if node == 1 {
                assert!(
                    !round(&mut world, HOLD / 8)
                        .await
                        .iter()
                        .zip(&before)
                        .any(|it| it == (&Some(1), &Some(0)))
                );
                world.cluster.apply();
            }
            let first = world.stanzas.len();
            let others: Vec<_> = before.iter().map(|it| it.filter(|it| *it == 1)).collect();
            assert_eq!(round(&mut world, HOLD / 2).await, others, "{policy}");
            match does_return {
                true => drop(world.resume(0, 2)),
                false => world.end(0),
            }
            world.settle(|_| true).await;
            let after = if does_return {
                before
            } else {
                vec![Some(1); USERS]
            };
            assert_eq!(reached(&world, first), after, "{policy}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn contract_c1_an_unreachable_instance_keeps_its_share_for_its_hold() {
    let mut world = start(Policy::Sender, &[1, 2]);
    let before = round(&mut world, HOLD / 8).await;
    (0..2).for_each(|_| world.cut(1));
    let others: Vec<_> = before.iter().map(|it| it.filter(|it| *it == 1)).collect();
    assert_eq!(round(&mut world, HOLD * 3 / 4).await, others);
    round(&mut world, HOLD / 2).await;
    assert_eq!(reached(&world, USERS), [Some(1); USERS]);
}

#[tokio::test(start_paused = true)]
async fn contract_c1_a_response_follows_its_instance_to_the_next_connection() {
    for (policy, node) in POLICIES.iter().flat_map(|it| [(*it, 0), (*it, 1)]) {
        let mut world = start(policy, &[2, node]);
        // One response is already in the outbox, and one comes later.
        world.respond(1, 1);
        sleep(Duration::from_millis(10)).await;
        world.transmit(1);
        world.suspend(1);
        world.respond(1, 1);
        world.cluster.apply();
        round(&mut world, HOLD / 2).await;
        let next = world.resume(1, 1 - node);
        world.settle(|_| true).await;
        world.deliveries.retain(|(id, _)| *id < 2);
        assert_eq!(world.deliveries, [(0, next), (1, next)], "{policy} {node}");
    }
}
