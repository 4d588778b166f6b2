//! A peer behind a slow line is not a dead one.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::{Instant, thread};
use switchyard_tests::simulation::{Machine, SlowLine, Way};
use switchyard_tests::{Cluster, Component, Node, eventually, http};

use super::{RECEIVER, SENDER, receive_nothing};
use crate::node_tls::{certificates_of, cluster_tls, make_certificates};
use crate::simulated;

/// The sizes of the bodies of a burst.
const MANY: &[usize] = &[30_000; 30];
const LARGE: &[usize] = &[250_000, 10, 250_000];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Slow {
    Follower,
    Leader,
}

fn limit(node: &Node, line: SlowLine) {
    Machine::named(node.name()).set_line(Some(line));
}

/// A quarter more than `bytes` need beside the heartbeats and pings, and some time to start.
fn time_for(bytes: usize, line: SlowLine) -> Duration {
    let kbit_per_second = u64::from(line.kbit_per_second) - 40;
    Duration::from_secs(10 + bytes as u64 * 10 / 1000 / kbit_per_second)
}

/// Sends a burst through the slow line of a node. It must arrive once, and cost no lease.
fn check_burst(mut cluster: Cluster, slow: Slow, line: SlowLine, sizes: &[usize]) -> Result<()> {
    cluster.start_all()?;
    cluster.run(|cluster| {
        let slow = (cluster.leader()? + usize::from(slow == Slow::Follower)) % 3;
        let (from, to) = match line.way {
            Way::Out => (slow, (slow + 1) % 3),
            Way::In | Way::Both => ((slow + 1) % 3, slow),
        };
        let mut receiver = cluster[to].connect(RECEIVER)?;
        let mut sender = cluster[from].connect(SENDER)?;
        sender.send_message(RECEIVER, "first")?;
        receiver.receive_message("first")?;
        let logs = Vec::from_iter(cluster.iter().map(Node::log));
        limit(&cluster[slow], line);
        let crossings = 1 + usize::from(line.way == Way::Both);
        let deadline = Instant::now() + time_for(crossings * sizes.iter().sum::<usize>(), line);
        let burst = sizes.iter().enumerate().map(|(id, size)| {
            let body = "x".repeat(*size);
            format!(
                "<message from='{SENDER}' to='{RECEIVER}' id='{id}'><body>{body}</body></message>"
            )
        });
        sender.send(&burst.collect::<String>())?;
        for (id, size) in sizes.iter().enumerate() {
            let left = deadline.saturating_duration_since(Instant::now());
            let message = receiver.receive_within(left)?;
            let message = message.with_context(|| format!("message {id} has not arrived"))?;
            ensure!(message.attribute("id") == id.to_string() && message.body().len() == *size);
        }
        receive_nothing(&mut sender)?;
        receive_nothing(&mut receiver)?;
        for (node, before) in cluster.iter().zip(logs) {
            let log = node.log().split_off(before.len());
            ensure!(
                !log.contains("lease expired") && !log.contains("ERROR"),
                "{log}"
            );
        }
        Ok(())
    })
}

#[test]
fn a_link_delivers_a_burst_into_a_slow_line() -> Result<()> {
    let line = SlowLine::new(Way::In, 160);
    simulated(|| check_burst(Cluster::prepare(3)?, Slow::Follower, line, MANY))
}

#[test]
fn a_link_delivers_large_stanzas_out_of_a_slow_line() -> Result<()> {
    let line = SlowLine::new(Way::Out, 160);
    simulated(|| check_burst(Cluster::prepare(3)?, Slow::Follower, line, LARGE))
}

/// The sender's TCP has its acknowledgements at once.
#[test]
fn a_link_delivers_a_burst_through_a_proxy_in_front_of_a_slow_line() -> Result<()> {
    let line = SlowLine::new(Way::In, 160);
    simulated(|| check_burst(Cluster::prepare_linked(3, "")?, Slow::Follower, line, LARGE))
}

#[test]
fn a_burst_in_a_long_queue_costs_no_lease() -> Result<()> {
    let line = SlowLine::new(Way::In, 160).with_queue(Duration::from_millis(900));
    simulated(|| check_burst(Cluster::prepare(3)?, Slow::Follower, line, MANY))
}

#[test]
fn a_burst_to_the_leader_costs_no_lease() -> Result<()> {
    let line = SlowLine::new(Way::In, 160);
    simulated(|| check_burst(Cluster::prepare(3)?, Slow::Leader, line, MANY))
}

#[test]
fn a_burst_from_the_leader_costs_no_lease() -> Result<()> {
    let line = SlowLine::new(Way::Out, 160);
    simulated(|| check_burst(Cluster::prepare(3)?, Slow::Leader, line, MANY))
}

#[test]
fn a_link_with_tls_delivers_on_a_very_slow_line() -> Result<()> {
    simulated(|| {
        let cluster = Cluster::prepare(3)?;
        let dir = certificates_of(&cluster);
        make_certificates(&dir, &["node1", "node2", "node3"])?;
        for node in cluster.iter() {
            node.edit(|text| text + &cluster_tls(&dir, node.name()))?;
        }
        let line = SlowLine::new(Way::In, 64);
        check_burst(cluster, Slow::Follower, line, &[100_000])
    })
}

fn connect_many(node: &Node, count: usize, labels: usize) -> Result<Vec<Component>> {
    let parent = format!("{}.", "x".repeat(60)).repeat(labels);
    let connect = |number| node.connect(&format!("c{number}.{parent}example"));
    (0..count).map(connect).collect()
}

/// Starts a node behind `line`, which must list `count` components in the time that `bytes` need.
fn check_new_node(cluster: &mut Cluster, line: SlowLine, count: usize, bytes: usize) -> Result<()> {
    let new = cluster.add_node(&[0])?;
    limit(&cluster[new], line);
    cluster[new].start()?;
    eventually("the new node to be ready", time_for(bytes, line), || {
        let (status, body) = http::get(cluster[new].config().http, "/readyz")?;
        ensure!(status == 200, "{body}");
        Ok(())
    })?;
    ensure!(listed(&cluster[new])? == count);
    Ok(())
}

fn listed(node: &Node) -> Result<usize> {
    let listing = node.query(&["components"])?;
    Ok(listing["components"].as_array().context("no list")?.len())
}

#[test]
fn contract_r8_a_new_node_gets_a_snapshot_over_a_slow_line() -> Result<()> {
    simulated(|| {
        Cluster::start(1)?.run(|cluster| {
            let components = connect_many(&cluster[0], 3000, 1)?;
            while !cluster[0].config().data_dir.join("snapshot").exists() {
                for number in 0..100 {
                    cluster[0].connect(&format!("c{number}.example"))?.close()?;
                }
            }
            // The log is purged after the snapshot.
            thread::sleep(Duration::from_secs(1));
            let size = cluster[0]
                .config()
                .data_dir
                .join("snapshot")
                .metadata()?
                .len();
            let line = SlowLine::new(Way::In, 160);
            check_new_node(cluster, line, components.len(), size as usize + 50_000)
        })
    })
}

#[test]
fn contract_r8_a_new_node_gets_the_log_over_a_slow_line() -> Result<()> {
    simulated(|| {
        Cluster::start(1)?.run(|cluster| {
            let components = connect_many(&cluster[0], 300, 3)?;
            let line = SlowLine::new(Way::In, 64);
            check_new_node(cluster, line, components.len(), 120_000)
        })
    })
}

#[test]
fn contract_a1_a_long_listing_passes_a_slow_line() -> Result<()> {
    simulated(|| {
        Cluster::start(1)?.run(|cluster| {
            let components = connect_many(&cluster[0], 300, 3)?;
            Machine::named("operator").set_line(Some(SlowLine::new(Way::In, 8)));
            let api = cluster[0].config().api.to_string();
            let command =
                Machine::named("operator").switchyard("cli", ["components", "--api", &api]);
            let status = eventually("the listing", Duration::from_secs(300), || {
                command.status().context("it runs")
            })?;
            ensure!(status.success(), "{}", command.stderr());
            ensure!(command.stdout().matches(".example").count() == components.len());
            Ok(())
        })
    })
}
