//! A connector takes along what only an isolated node knows about its joins (contract J4).

use std::time::Duration;

use anyhow::{Result, ensure};
use switchyard_tests::os::thread::sleep;
use switchyard_tests::simulation::{self, Machine};
use switchyard_tests::{Connector, Host};

use super::gaps::holder;
use super::{ROOMS, connect, expect_replay, join, presence, start, wait_for_record};
use crate::simulated_seeds;

fn next_instance_gets_the_joins_in_force(crashes: bool) -> Result<()> {
    let host = Host::start("")?;
    start(&host, "standby", 15_000)?.run(|cluster| {
        let isolated = holder(cluster, 1)?;
        let nodes = [0, 1, 2].map(|offset| (isolated + offset) % 3);
        let connector = Connector::to(cluster, &nodes)?;
        let mut service = connector.connect_to_first(ROOMS)?;
        join(&host, &mut service, "amy", "room/amy")?;
        wait_for_record(cluster, 1)?;
        let [own, peers @ ..] = nodes.map(|node| Machine::named(cluster[node].name()).id());
        for peer in peers {
            simulation::network().cut(own, peer);
            simulation::network().cut(peer, own);
        }
        host.send(ROOMS, &presence("amy", "room/amy", "type='unavailable'/>"))?;
        ensure!(service.receive()?.attribute("type") == "unavailable");
        join(&host, &mut service, "bob", "other/bob")?;
        sleep(Duration::from_secs(1));
        if crashes {
            cluster[isolated].kill();
        }
        connector.wait_for_log("Component resumed")?;
        while let Some(stanza) = host.receive_within(Duration::from_secs(15)) {
            ensure!(stanza.name != "presence", "{stanza:?}");
        }
        drop(service);
        sleep(Duration::from_secs(1));
        expect_replay(&host, &mut connect(cluster, nodes[1])?, &["bob other/bob"])
    })
}

#[test]
fn contract_j4_joins_and_leaves_follow_a_connector_that_leaves_an_isolated_node() -> Result<()> {
    simulated_seeds(2, || next_instance_gets_the_joins_in_force(false))
}

#[test]
fn contract_j4_a_connectors_joins_and_leaves_outlast_the_crash_of_an_isolated_node() -> Result<()> {
    simulated_seeds(2, || next_instance_gets_the_joins_in_force(true))
}
