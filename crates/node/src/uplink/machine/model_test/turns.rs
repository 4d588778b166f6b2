//! Which node holds the uplink as nodes and the server stop and return.

use super::*;

#[test]
fn contract_u1_the_uplink_settles_after_any_faults() {
    for_seeds(25, |world| {
        for _ in 0..8 {
            let other = world.random.usize(..NODES);
            let index = world
                .holder()
                .filter(|_| world.random.u8(..3) > 0)
                .unwrap_or(other);
            let is_running = world.nodes[index].process == Process::Running;
            world.loses_reports = world.random.u8(..4) == 0;
            match world.random.u8(..6) {
                0 | 1 if is_running => world.stop(index),
                2 => world.end(index, Process::Exited, LEASE),
                3 if is_running => world.end(index, Process::Frozen, LEASE),
                5 => {
                    world.paths =
                        [(); NODES].map(|()| [Path::Cut, Path::Working][world.random.usize(..2)]);
                    world.run(20 * SECOND + world.now % (15 * SECOND));
                }
                _ => world.restart_server(world.now % (3 * SECOND)),
            }
            let max_pause = [10, SECOND, 10 * SECOND][world.random.usize(..3)];
            let pause = world.random.u64(..max_pause);
            world.run(pause);
        }
        for index in 0..NODES {
            if world.nodes[index].process == Process::Frozen {
                world.end(index, Process::Exited, LEASE);
            }
        }
        world.paths = [Path::Working; NODES];
        world.run(150 * SECOND);
        world.assert_settled();
    });
}

#[test]
fn contract_b4_a_handover_overlaps_only_on_prosody_with_kick_old() {
    for_seeds(20, |world| {
        let epoch = world.continuous;
        world.stop(world.holder().unwrap());
        world.run(2 * SECOND);
        world.assert_settled();
        assert_eq!(world.continuous == epoch, world.server == Server::KickOld);
    });
}

#[test]
fn contract_u5_privileges_that_an_overlap_revokes_before_they_are_known_are_restored() {
    let [plain, privileged] =
        [false, true].map(|grants_privileges| Server::Share { grants_privileges });
    for seed in 0..40 {
        let mut world = World::new(seed, plain);
        world.run(SECOND);
        world.server = privileged;
        let holder = world.holder().unwrap();
        match seed % 2 {
            0 => world.send(holder, UplinkEvent::QueriesExpired),
            _ => world.stop(holder),
        }
        world.run(4 * SECOND);
        world.assert_settled();
    }
}

#[test]
fn contract_u1_the_uplink_is_back_within_two_seconds_of_its_server() {
    for_seeds(20, |world| {
        let down_for = world.random.u64(..20 * SECOND);
        world.restart_server(down_for);
        world.run(2 * SECOND);
        assert!(world.holder().is_some());
    });
}

#[test]
fn contract_u1_a_dead_uplink_stops_writing_to_the_registry() {
    for_seeds(5, |world| {
        let refuses = world.random.bool();
        world.has_wrong_secret = [refuses; NODES];
        world.restart_server(0);
        world.is_up = refuses;
        world.run(20 * SECOND);
        let writes = world.writes;
        world.run(100 * SECOND);
        assert_eq!(world.writes, writes);
        (world.has_wrong_secret, world.is_up) = ([false; NODES], true);
        world.run(11 * SECOND);
        world.assert_settled();
    });
}

#[test]
fn contract_u1_a_node_with_a_new_secret_takes_the_turn_from_a_refused_one() {
    for_seeds(5, |world| {
        world.has_wrong_secret = [true; NODES];
        world.restart_server(0);
        world.run(20 * SECOND);
        let fixed = world.random.usize(..NODES);
        world.has_wrong_secret[fixed] = false;
        world.stop(fixed);
        world.run(16 * SECOND);
        assert_eq!(world.holder(), Some(fixed));
    });
}
