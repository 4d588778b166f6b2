//! The server, or a node, is silent on a connection that stays open.

use super::*;

#[test]
fn contract_u9_a_stale_connection_is_reported_and_its_end_restores_the_grants() {
    for_seeds(10, |world| {
        let (frozen, shares) = (
            world.holder().unwrap(),
            matches!(world.server, Server::Share { .. }),
        );
        world.end(frozen, Process::Frozen, LEASE);
        // The stale connection may end before any probe is lost.
        let persists = world.random.bool();
        world.run(LEASE + if persists { 30 * SECOND } else { SECOND });
        assert!(!persists || world.saw_loss == shares);
        world.end(frozen, Process::Exited, 0);
        world.run(30 * SECOND);
        world.assert_settled();
    });
}

#[test]
fn contract_u7_a_connection_outlasts_a_cut_and_counts_as_down_meanwhile() {
    for_seeds(6, |world| {
        let (connections, epoch) = (world.connections.clone(), world.continuous);
        let path = [Path::Cut, Path::CutBehindProxy][world.random.usize(..2)];
        let longest = [30, 100, 400][world.random.usize(..3)];
        let seconds = world.random.u64(10..longest);
        world.paths = [path; NODES];
        world.run(seconds * SECOND);
        assert!(seconds < 27 || world.holder().is_none());
        for index in 0..NODES {
            world.paths[index] = Path::Working;
            world.run(SECOND / 2);
        }
        world.run(SECOND);
        assert!(path != Path::Cut || world.holder().is_some());
        world.run(140 * SECOND);
        world.assert_settled();
        assert_eq!(
            (&world.connections, world.continuous),
            (&connections, epoch)
        );
    });
}

#[test]
fn contract_u7_a_silent_connection_is_replaced_if_only_it_or_its_node_is_cut_off() {
    for_seeds(8, |world| {
        let (holder, old) = (world.holder().unwrap(), world.connections[0]);
        let paths = [
            (Path::Cut, 32),
            (Path::Forgot(old, true), 28),
            (Path::Forgot(old, false), 28),
        ];
        let (path, seconds) = paths[world.random.usize(..3)];
        world.paths[holder] = path;
        world.run(seconds * SECOND);
        assert!(
            world.holder().is_some() && !world.connections.contains(&old),
            "{path:?}"
        );
    });
}

#[test]
fn contract_u7_a_server_that_restarts_behind_a_proxy_gets_its_uplink_within_two_seconds() {
    for_seeds(4, |world| {
        let (holder, old) = (world.holder().unwrap(), world.connections[0]);
        (world.paths[holder], world.is_up) = (Path::Forgot(old, true), false);
        let down_for = world.random.u64(30 * SECOND..200 * SECOND);
        world.run(down_for);
        world.is_up = true;
        world.run(2 * SECOND);
        assert!(world.holder().is_some() && !world.connections.contains(&old));
    });
}
