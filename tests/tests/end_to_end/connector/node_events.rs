//! Components keep their sockets, and no message is lost silently, whatever happens to their node.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::thread;
use switchyard_tests::{Cluster, Component, Cut, SECRET, Traffic};

use super::fixture::{Connector, start, start_prepared, talk};

const DOMAINS: [&str; 3] = ["a.test", "b.test", "c.test"];
const HOLD: &str = "hold = 30000";
/// Enough for a node to read a stanza or notice a reset, and far below a link's grace period.
const TRANSIT: Duration = Duration::from_millis(200);

/// The first two components share a connector that prefers `first`. The third prefers the next node.
fn start_traffic(cluster: &Cluster, first: usize) -> Result<(Traffic, [Connector; 2])> {
    let order = |first: usize| [0, 1, 2].map(|it| (first + it) % 3);
    let connectors = [
        Connector::to(cluster, &order(first))?,
        Connector::to(cluster, &order(first + 1))?,
    ];
    let mut components = Vec::new();
    for (index, domain) in DOMAINS.into_iter().enumerate() {
        components.push((
            domain.to_owned(),
            connectors[index / 2].connect_to_first(domain)?,
        ));
    }
    let traffic = Traffic::light(components);
    wait_until_flowing(&traffic)?;
    Ok((traffic, connectors))
}

fn wait_until_flowing(traffic: &Traffic) -> Result<()> {
    for (from, to) in [(0, 1), (0, 2), (2, 0)] {
        traffic.wait_for_deliveries(DOMAINS[from], DOMAINS[to], 60)?;
    }
    Ok(())
}

#[test]
fn a_drain_and_a_rolling_restart_lose_bounce_repeat_and_reorder_nothing() -> Result<()> {
    simulate!();
    start(3, HOLD)?.run(|cluster| {
        let (traffic, connectors) = start_traffic(cluster, 0)?;
        ensure!(cluster[2].cluster(&["drain", "node1"])?.code == 0);
        connectors[0].wait_for_log("Component resumed domain=a.test")?;
        wait_until_flowing(&traffic)?;
        for index in 0..3 {
            ensure!(cluster[index].terminate()?.success());
            wait_until_flowing(&traffic)?;
            cluster.start_all()?;
        }
        traffic.finish_delivered()?;
        let log = connectors[0].log();
        ensure!(log.matches("Component resumed").count() >= 3);
        let is_token = |word: &str| word.len() >= 40;
        let mut words = log.split(|it: char| !it.is_ascii_hexdigit());
        ensure!(!log.contains(SECRET) && !words.any(is_token));
        Ok(())
    })
}

#[test]
fn a_killed_leader_and_a_killed_follower_lose_nothing_silently() -> Result<()> {
    simulate!();
    start(3, HOLD)?.run(|cluster| {
        let leader = cluster.leader()?;
        let (traffic, _connectors) = start_traffic(cluster, leader)?;
        for victim in [leader, (leader + 1) % 3] {
            cluster.start_all()?;
            cluster[victim].kill();
            wait_until_flowing(&traffic)?;
        }
        traffic.finish_after_crash()
    })
}

/// Runs `body` with a sender on a follower and a receiver on the leader. The third node is stopped,
/// and the leader has just frozen. Once the follower has lost its quorum, it can stop without delay.
fn on_the_last_two_nodes(
    body: impl FnOnce(&mut Cluster, [usize; 2], [Component; 2]) -> Result<()>,
) -> Result<()> {
    start(3, HOLD)?.run(|cluster| {
        let leader = cluster.leader()?;
        let follower = (leader + 1) % 3;
        ensure!(cluster[(leader + 2) % 3].terminate()?.success());
        let connectors = [
            Connector::to(cluster, &[follower, leader])?,
            Connector::to(cluster, &[leader])?,
        ];
        let mut sender = connectors[0].connect_to_first("a.test")?;
        let mut receiver = connectors[1].connect("b.test")?;
        talk(&mut sender, &mut receiver, "before")?;
        // The acknowledgements are not visible to a component.
        thread::sleep(5 * TRANSIT);
        cluster[leader].pause()?;
        body(cluster, [follower, leader], [sender, receiver])
    })
}

#[test]
fn contract_c4_a_move_takes_along_what_waits_on_a_broken_link() -> Result<()> {
    simulate!();
    on_the_last_two_nodes(|cluster, [follower, leader], [mut sender, mut receiver]| {
        cluster[follower].wait_for_log("Quorum lost")?;
        cluster[leader].kill();
        thread::sleep(TRANSIT);
        sender.send_message("b.test", "first")?;
        thread::sleep(TRANSIT);
        sender.send_message("b.test", "second")?;
        thread::sleep(TRANSIT);
        ensure!(cluster[follower].terminate()?.success());
        cluster.start_all()?;
        receiver.receive_message("first")?;
        receiver.receive_message("second")?;
        talk(&mut sender, &mut receiver, "after")
    })
}

#[test]
fn contract_c5_a_stanza_in_doubt_bounces_after_a_move_from_the_last_node() -> Result<()> {
    simulate!();
    on_the_last_two_nodes(|cluster, [follower, leader], [mut sender, mut receiver]| {
        sender.send_message("b.test", "doubtful")?;
        cluster[follower].wait_for_log("Quorum lost")?;
        cluster[leader].kill();
        ensure!(cluster[follower].terminate()?.success());
        cluster.start_all()?;
        sender.receive_error("doubtful", "remote-server-timeout", "wait")?;
        talk(&mut sender, &mut receiver, "after")
    })
}

#[test]
fn a_frozen_node_loses_nothing_silently_and_repeats_nothing_when_it_thaws() -> Result<()> {
    simulate!();
    start(3, HOLD)?.run(|cluster| {
        let (traffic, connectors) = start_traffic(cluster, 0)?;
        cluster[0].pause()?;
        wait_until_flowing(&traffic)?;
        connectors[0].wait_for_log("the node is silent")?;
        connectors[0].connect("new.test")?;
        cluster[0].resume()?;
        cluster[0].wait_ready()?;
        wait_until_flowing(&traffic)?;
        traffic.finish_after_freeze()
    })
}

#[test]
fn components_leave_a_node_in_a_minority_partition() -> Result<()> {
    simulate!();
    let mut cluster = Cluster::prepare_linked(3, "")?;
    start_prepared(&mut cluster, HOLD)?;
    cluster.run(|cluster| {
        let (traffic, connectors) = start_traffic(cluster, 0)?;
        cluster.links().isolate(0, Cut::Silent);
        connectors[0].wait_for_log("the node has no quorum")?;
        wait_until_flowing(&traffic)?;
        cluster.links().heal_all();
        cluster[0].wait_ready()?;
        wait_until_flowing(&traffic)?;
        traffic.finish_after_freeze()
    })
}

#[test]
fn stanzas_and_new_components_wait_while_all_nodes_are_down() -> Result<()> {
    simulate!();
    start(1, HOLD)?.run(|cluster| {
        let connector = Connector::to(cluster, &[0])?;
        let (mut a, mut b) = (connector.connect("a.test")?, connector.connect("b.test")?);
        ensure!(cluster[0].terminate()?.success());
        let bodies = || (0..50).map(|it| it.to_string());
        bodies().try_for_each(|body| a.send_message("b.test", &body))?;
        let address = connector.address();
        let new = thread::spawn(move || Component::connect(address, "new.test"));
        connector.wait_for_log("Connection refused")?;
        cluster.start_all()?;
        bodies().try_for_each(|body| b.receive_message(&body).map(drop))?;
        let mut new = new.join().ok().context("the login has panicked")??;
        cluster[0].kill();
        cluster.start_all()?;
        // Stanzas that the killed node had not acknowledged may bounce first.
        new.send_message("b.test", "after")?;
        b.receive_message("after")?;
        talk(&mut b, &mut new, "still connected")
    })
}

#[test]
fn a_component_that_restarts_during_an_outage_does_not_conflict_with_itself() -> Result<()> {
    simulate!();
    start(1, HOLD)?.run(|cluster| {
        let connector = Connector::to(cluster, &[0])?;
        let domains = || (0..10).map(|it| format!("{it}.test"));
        let old = domains().map(|domain| connector.connect(&domain));
        let old = old.collect::<Result<Vec<_>>>()?;
        ensure!(cluster[0].terminate()?.success());
        drop(old);
        let address = connector.address();
        let new: Vec<_> = domains()
            .map(|domain| thread::spawn(move || Component::connect(address, &domain)))
            .collect();
        cluster.start_all()?;
        for login in new {
            login.join().ok().context("a login has panicked")??;
        }
        Ok(())
    })
}

#[test]
fn at_the_timeout_waiting_stanzas_bounce_and_the_stream_ends() -> Result<()> {
    simulate!();
    start(1, "")?.run(|cluster| {
        let connector = Connector::start([cluster[0].config().spare], &["--timeout", "4"])?;
        let mut a = connector.connect("a.test")?;
        cluster[0].kill();
        a.send("<iq type='result' id='r' from='a.test' to='b.test'/>")?;
        a.send_message("b.test", "waits")?;
        let text = connector.refuses("new.test", SECRET, "remote-connection-failed")?;
        ensure!(text.contains("Connection refused"), "{text}");
        a.receive_error("waits", "remote-server-timeout", "wait")?;
        a.receive_stream_error("remote-connection-failed")?;
        Ok(())
    })
}
