//! One node cannot do the work, or the server is silent for all.

use super::*;

impl World {
    /// The holder, and one other node.
    fn pick(&mut self) -> (usize, usize) {
        let holder = self.holder().unwrap();
        (holder, (holder + self.random.usize(1..NODES)) % NODES)
    }

    fn lists(&self, is_wanted: impl Fn(&UplinkRecord) -> bool) -> bool {
        self.table
            .values()
            .filter_map(|(_, records)| records.last())
            .any(is_wanted)
    }
}

#[test]
fn contract_u8_the_table_shows_a_silent_connection_for_as_long_as_it_is_kept() {
    for_seeds(4, |world| {
        let is_connected =
            |record: &UplinkRecord| matches!(record, UplinkRecord::Open(_) | UplinkRecord::Silent);
        let cut = [Path::Cut, Path::CutBehindProxy][world.random.usize(..2)];
        for path in [cut, Path::Working, cut] {
            world.paths = [path; NODES];
            for _ in 0..world.random.u64(30 * SECOND..90 * SECOND) {
                world.run(1);
                assert!(world.lists(is_connected));
            }
        }
        world.restart_server(SECOND);
        assert!(!world.lists(is_connected));
    });
}

#[test]
fn contract_u14_a_node_that_cannot_connect_delays_a_failover_briefly_and_causes_no_gap() {
    for_seeds(30, |world| {
        let ((holder, sick), epoch) = (world.pick(), world.continuous);
        match world.random.bool() {
            true => world.paths[sick] = Path::Cut,
            false => world.has_wrong_secret[sick] = true,
        }
        let is_planned = world.random.bool();
        match is_planned {
            true => world.stop(holder),
            false => world.end(holder, Process::Exited, LEASE),
        }
        world.run(4 * SECOND);
        world.assert_settled();
        if is_planned && world.server == Server::KickOld {
            assert_eq!((world.continuous, world.expects_gap), (epoch, false));
        }
    });
}

#[test]
fn contract_u14_a_holder_that_loses_its_route_is_replaced_unless_that_is_brief() {
    for_seeds(8, |world| {
        let ((holder, _), old) = (world.pick(), world.connections.clone());
        world.paths[holder] = Path::Cut;
        world.run(7 * SECOND);
        world.paths[holder] = Path::Working;
        world.run(20 * SECOND);
        assert_eq!(world.connections, old);
        world.paths[holder] = Path::Cut;
        world.run(12 * SECOND);
        // Such a server turns the successor away if it dials before the holder has closed.
        if world.server == Server::Refuse {
            world.run(18 * SECOND);
        }
        assert!(world.holder().is_some_and(|next| next != holder));
    });
}

#[test]
fn contract_u14_a_wrong_secret_does_not_keep_the_turn_after_all_nodes_were_refused() {
    for_seeds(20, |world| {
        let (holder, sick) = world.pick();
        world.has_wrong_secret[sick] = true;
        if world.server == Server::Refuse {
            world.end(holder, Process::Frozen, LEASE);
        } else {
            world.is_undeclared = true;
            world.restart_server(0);
        }
        let refused_for = world.random.u64(20 * SECOND..400 * SECOND);
        world.run(refused_for);
        world.is_undeclared = false;
        world.restart_server(0);
        world.run(15 * SECOND);
        world.assert_settled();
    });
}

#[test]
fn contract_u14_a_stalled_node_closes_before_its_lease_ends_and_does_not_compete() {
    for_seeds(10, |world| {
        let (holder, other) = world.pick();
        let stalled = [holder, other][world.random.usize(..2)];
        if stalled == other {
            world.restart_server(SECOND);
        }
        world.stalled = Some(stalled);
        world.nodes[stalled].expires_at = world.now + LEASE;
        world.run(LEASE - 1);
        assert_eq!(world.connections.len(), usize::from(stalled == other));
        world.run(SECOND);
        assert!(world.holder().is_some_and(|next| next != stalled));
        world.run(30 * SECOND);
        world.assert_settled();
    });
}

#[test]
fn contract_u14_nodes_stop_displacing_a_connection_by_another_address() {
    for_seeds(5, |world| {
        world.has_alias = true;
        for _ in 0..NODES {
            world.disconnect(world.connections.first().copied(), HostFault::Conflict);
            world.run(20 * SECOND);
        }
        assert!(world.connections.is_empty());
        world.has_alias = false;
        world.run(SECOND);
        world.assert_settled();
    });
}

#[test]
fn contract_u13_a_holder_without_a_successor_expects_a_gap() {
    for_seeds(5, |world| {
        (0..NODES).for_each(|index| world.has_wrong_secret[index] = true);
        world.stop(world.holder().unwrap());
        world.run(6 * SECOND);
        let closes_first = matches!(world.server, Server::Share { .. });
        assert!(world.connections.is_empty() && (world.expects_gap || closes_first));
    });
}
