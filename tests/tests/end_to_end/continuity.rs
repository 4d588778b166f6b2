//! Plain XEP-0114 instances that outlive their connections (contract C1, C2), and the ids of instances.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::{Instant, thread};
use switchyard_tests::{Cluster, Component, SECRET, TIMEOUT, eventually};

use crate::replicas::{BOT, expect_response, request, response, spread, wait_for_roles};
use crate::simulated::simulated;

/// Longer than any test waits.
const LONG_HOLD: u32 = 300_000;
const LONG_LEASE: &str = "lease = 120000";

fn start(nodes: usize, policy: &str, hold: u32, cluster_keys: &str) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(nodes)?;
    for node in &mut cluster[..] {
        node.configure(|config| {
            cluster_keys.clone_into(&mut config.cluster_keys);
            config.more = format!(
                "[[listen.component]]\nip_address = '{}'\nport = {}\npassword = '{SECRET}'\nhold = {hold}\n\
                 conflict_behaviour = 'share'\nbalance = '{policy}'\n",
                config.spare.ip(),
                config.spare.port()
            );
        })?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

/// Connects the copy that runs on 127.0.0.`host`.
fn connect(cluster: &Cluster, node: usize, host: u8) -> Result<Component> {
    Component::connect_from(host, cluster[node].config().spare, BOT)
}

#[test]
fn contract_c1_c2_a_copy_keeps_its_role_and_responses_when_its_node_stops_or_dies() -> Result<()> {
    simulate!();
    start(3, "standby", LONG_HOLD, LONG_LEASE)?.run(|cluster| {
        let (mut active, mut standby) = (connect(cluster, 0, 11)?, connect(cluster, 2, 12)?);
        let mut peer = cluster[2].connect("peer.test")?;
        active.send(&request(0, "peer.test"))?;
        let asked = peer.receive()?;
        cluster[0].terminate()?;
        active.receive_stream_error("system-shutdown")?;
        peer.send(&response(&asked)?)?;
        peer.send_message(BOT, "waited")?;
        let newcomer = connect(cluster, 1, 13)?;
        let mut active = connect(cluster, 1, 11)?;
        expect_response(&mut active, 0)?;
        active.receive_message("waited")?;

        cluster[0].start()?;
        cluster[0].wait_ready()?;
        ensure!(newcomer.close_and_receive_rest()?.is_empty());
        wait_for_roles(cluster, &[2], &["active", "standby"])?;
        cluster[1].kill();
        // A node refuses components while it has no leader.
        let mut active = eventually("a connection", TIMEOUT, || connect(cluster, 0, 11))?;
        wait_for_roles(cluster, &[2], &["active", "standby"])?;
        peer.send_message(BOT, "long before the lease ends")?;
        active.receive_message("long before the lease ends")?;

        active.close()?;
        peer.send_message(BOT, "promoted")?;
        standby.receive_message("promoted").map(drop)
    })
}

#[test]
fn contract_c1_the_standby_takes_over_when_the_hold_ends() -> Result<()> {
    simulate!();
    let hold = Duration::from_secs(6);
    start(3, "standby", hold.as_millis() as u32, "")?.run(|cluster| {
        let (_active, mut standby) = (connect(cluster, 0, 11)?, connect(cluster, 1, 12)?);
        let mut peer = cluster[2].connect("peer.test")?;
        let stopped = Instant::now();
        cluster[0].terminate()?;
        peer.send_message(BOT, "late")?;
        standby.receive_message("late")?;
        ensure!(stopped.elapsed() >= hold, "{:?}", stopped.elapsed());
        Ok(())
    })
}

#[test]
fn contract_c1_a_crash_of_the_leader_does_not_start_a_hold_again() -> Result<()> {
    simulated(|| {
        let hold = Duration::from_secs(40);
        start(3, "standby", hold.as_millis() as u32, "")?.run(|cluster| {
            let (_active, stopped) = (connect(cluster, 0, 11)?, Instant::now());
            cluster[0].terminate()?;
            cluster.start_all()?;
            thread::sleep(hold / 2);
            let leader = cluster.leader()?;
            let survivor = (leader + 1) % 3;
            let mut standby = connect(cluster, survivor, 12)?;
            let mut peer = cluster[survivor].connect("peer.test")?;
            cluster[leader].kill();
            peer.send_message(BOT, "late")?;
            standby.receive_within(2 * hold)?.context("no message")?;
            let waited = stopped.elapsed();
            ensure!((hold..hold + hold / 8).contains(&waited), "{waited:?}");
            Ok(())
        })
    })
}

#[test]
fn contract_c2_a_copy_that_leaves_a_frozen_node_gets_its_role_with_the_lease() -> Result<()> {
    simulate!();
    start(3, "standby", LONG_HOLD, "lease = 5000")?.run(|cluster| {
        let leader = cluster.leader()?;
        let (frozen, other) = ((leader + 1) % 3, (leader + 2) % 3);
        let (_old, standby) = (connect(cluster, frozen, 11)?, connect(cluster, other, 12)?);
        let mut peer = cluster[leader].connect("peer.test")?;
        cluster[frozen].pause()?;
        let mut new = connect(cluster, leader, 11)?;
        eventually("the role", TIMEOUT, || {
            peer.send_message(BOT, "again")?;
            new.receive_within(Duration::from_millis(300))?
                .context("nothing arrived")
        })?;
        ensure!(standby.close_and_receive_rest()?.is_empty());
        cluster[frozen].resume()
    })
}

#[test]
fn contract_c2_a_second_copy_from_one_address_leaves_a_paused_node_its_instance() -> Result<()> {
    simulate!();
    start(3, "sender", LONG_HOLD, LONG_LEASE)?.run(|cluster| {
        let leader = cluster.leader()?;
        let paused = (leader + 1) % 3;
        let first = connect(cluster, paused, 11)?;
        let mut peer = cluster[leader].connect("peer.test")?;
        cluster[paused].pause()?;
        let second = connect(cluster, leader, 11)?;
        cluster[paused].resume()?;
        wait_for_roles(cluster, &[leader], &["active"; 2])?;
        let chosen = spread("sender", ("bot", "peer.test"), &mut [first, second], |it| {
            peer.send(it)
        })?;
        ensure!(chosen.contains(&0) && chosen.contains(&1), "{chosen:?}");
        Ok(())
    })
}

#[test]
fn contract_b1_c1_copies_keep_their_shares_in_any_order_of_return() -> Result<()> {
    simulate!();
    start(1, "recipient", LONG_HOLD, "")?.run(|cluster| {
        let shares = |cluster: &Cluster, copies: &mut [Component]| {
            let mut peer = cluster[0].connect("peer.test")?;
            let chosen = spread("recipient", ("user", "peer.test"), copies, |it| {
                peer.send(it)
            })?;
            peer.close().map(|()| chosen)
        };
        let scaled_down = connect(cluster, 0, 10)?;
        let mut copies = vec![connect(cluster, 0, 11)?, connect(cluster, 0, 12)?];
        scaled_down.close()?;
        let before = shares(cluster, &mut copies)?;
        copies.remove(1).close()?;
        copies.push(connect(cluster, 0, 12)?);
        ensure!(
            shares(cluster, &mut copies)? == before,
            "a reconnect moved rooms"
        );

        cluster[0].kill();
        cluster.start_all()?;
        let mut copies = [connect(cluster, 0, 12)?, connect(cluster, 0, 11)?];
        copies.reverse();
        ensure!(
            shares(cluster, &mut copies)? == before,
            "a restart moved rooms"
        );
        Ok(())
    })
}

#[test]
fn contract_b2_a_response_to_an_earlier_process_reaches_nobody() -> Result<()> {
    simulate!();
    start(1, "local", 1000, "")?.run(|cluster| {
        let mut asked = None;
        for _ in 0..2 {
            let mut copies = [connect(cluster, 0, 11)?, connect(cluster, 0, 12)?];
            let mut peer = cluster[0].connect("peer.test")?;
            copies[0].send(&request(usize::from(asked.is_some()), "peer.test"))?;
            let latest = peer.receive()?;
            if let Some(earlier) = &asked {
                peer.send(&(response(earlier)? + &response(&latest)?))?;
                return expect_response(&mut copies[0], 1);
            }
            asked = Some(latest);
            cluster[0].kill();
            cluster.start_all()?;
        }
        Ok(())
    })
}

#[test]
fn contract_b5_a_drain_waits_for_the_slow_response_to_a_sole_instance() -> Result<()> {
    simulate!();
    start(1, "local", 1000, "")?.run(|cluster| {
        let (mut old, mut peer) = (connect(cluster, 0, 11)?, cluster[0].connect("peer.test")?);
        old.send(&request(0, "peer.test"))?;
        let asked = peer.receive()?;
        let new = connect(cluster, 0, 12)?;
        let ids = wait_for_roles(cluster, &[0], &["active"; 2])?;
        thread::scope(|scope| {
            let drain = ["components", "drain", BOT, "--instance", &ids[0]];
            let node = &cluster[0];
            let draining = scope.spawn(move || node.query(&drain));
            ensure!(old.receive_within(Duration::from_secs(13))?.is_none());
            peer.send(&response(&asked)?)?;
            expect_response(&mut old, 0)?;
            let done = draining.join().expect("no thread panics")?;
            ensure!(done["timed_out"] == false, "{done}");
            ensure!(new.close_and_receive_rest()?.is_empty());
            Ok(())
        })
    })
}
