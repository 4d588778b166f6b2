//! Nodes that die, restart or lose their quorum under traffic (contract D1, D3, R5, R6).

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use switchyard_tests::os::Instant;
use switchyard_tests::{Cluster, Component, Listener, Node, SECRET, TIMEOUT, Traffic, eventually};

/// A node's lease is 10 s. A loaded machine may need longer to notice its expiry.
const LEASE_AND_MORE: Duration = Duration::from_secs(45);

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_d1_every_stanza_is_accounted_for_when_each_node_is_killed_in_turn() -> Result<()> {
    Cluster::start(3)?.run(|cluster| {
        let leader = cluster.leader()?;
        for victim in [leader, (leader + 1) % 3, (leader + 2) % 3] {
            kill_under_traffic(cluster, victim)
                .with_context(|| format!("killing {}", cluster[victim].name()))?;
        }
        Ok(())
    })
}

/// One component on each node, all sending to each other, while one node is killed and restarted.
fn kill_under_traffic(cluster: &mut Cluster, victim: usize) -> Result<()> {
    let [lost, one, other] = [0, 1, 2].map(|i| format!("c{}.{victim}.example", (victim + i) % 3));
    let components = cluster.iter().enumerate().map(|(i, node)| {
        let domain = format!("c{i}.{victim}.example");
        node.connect(&domain).map(|component| (domain, component))
    });
    let traffic = Traffic::between(components.collect::<Result<_>>()?);
    for (from, to) in [(&lost, &one), (&one, &lost), (&one, &other), (&other, &one)] {
        traffic.wait_for_deliveries(from, to, 500)?;
    }
    let incarnation = incarnation(&cluster[victim])?;

    cluster[victim].kill();
    // The surviving nodes are unaffected, whichever node has died.
    traffic.wait_for_deliveries(&one, &other, 2_000)?;
    traffic.wait_for_deliveries(&other, &one, 2_000)?;
    // Stanzas for the dead node's component bounce.
    traffic.wait_for_bounce(&one, &lost, "remote-server-timeout", TIMEOUT)?;
    traffic.wait_for_bounce(&other, &lost, "remote-server-timeout", TIMEOUT)?;

    cluster[victim].start()?;
    cluster[victim].wait_ready()?;
    let now = self::incarnation(&cluster[victim])?;
    ensure!(now > incarnation, "incarnation {now} after {incarnation}");
    // Its registrations ended with its previous incarnation.
    cluster[victim].wait_until_forgotten(&lost, TIMEOUT)?;
    traffic.finish(&[&lost])?;

    let mut back = cluster[victim].connect(&lost)?;
    let mut friend = cluster[(victim + 1) % 3].connect("friend.example")?;
    friend.send_message(&lost, "welcome")?;
    back.receive_message("welcome")?;
    back.close()?;
    friend.close()
}

fn incarnation(node: &Node) -> Result<u64> {
    eventually("the node's incarnation", TIMEOUT, || {
        let status = node.query(&["cluster", "status"])?;
        let nodes = status["nodes"].as_array().context("no nodes")?;
        let own = nodes
            .iter()
            .find(|row| row["node"] == node.name())
            .context("not in the list")?;
        ensure!(own["alive"] == true, "{own}");
        own["incarnation"]
            .as_u64()
            .filter(|number| *number > 0)
            .context("no incarnation")
    })
}

#[test]
fn contract_d3_r5_a_dead_nodes_components_time_out_and_are_forgotten_after_its_lease() -> Result<()>
{
    simulate!();
    Cluster::start(3)?.run(|cluster| {
        let victim = (cluster.leader()? + 1) % 3;
        let sender = (victim + 1) % 3;
        let _lost = cluster[victim].connect("lost.example")?;
        let mut a = cluster[sender].connect("a.example")?;
        cluster[victim].kill();
        a.send_message("lost.example", "1")?;
        a.receive_error("1", "remote-server-timeout", "wait")?;
        cluster[sender].wait_until_forgotten("lost.example", LEASE_AND_MORE)?;
        a.send_message("lost.example", "2")?;
        a.receive_error("2", "remote-server-timeout", "wait")?;
        let listed = cluster[sender].query(&["components"])?;
        let domains: Vec<_> = rows(&listed)?
            .iter()
            .map(|row| row["domain"].as_str())
            .collect();
        ensure!(domains == [Some("a.example")], "{listed}");
        Ok(())
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_d1_r5_a_node_that_hung_comes_back_with_its_components_and_delivers_nothing_twice()
-> Result<()> {
    Cluster::start(3)?.run(|cluster| {
        let hung = (cluster.leader()? + 1) % 3;
        let domains = [0, 1, 2].map(|i| format!("c{i}.example"));
        let components = cluster.iter().zip(&domains).map(|(node, domain)| {
            node.connect(domain)
                .map(|component| (domain.clone(), component))
        });
        let traffic = Traffic::between(components.collect::<Result<_>>()?);
        let (lost, one) = (&domains[hung], &domains[(hung + 1) % 3]);
        traffic.wait_for_deliveries(one, lost, 500)?;
        let before = incarnation(&cluster[hung])?;
        cluster[hung].pause()?;
        cluster[(hung + 1) % 3].wait_until_forgotten(lost, LEASE_AND_MORE)?;
        cluster[hung].resume()?;
        traffic.wait_for_deliveries(one, lost, 500)?;
        traffic.wait_for_deliveries(lost, one, 500)?;
        let after = incarnation(&cluster[hung])?;
        ensure!(after > before, "incarnation {after} after {before}");
        // No component was disconnected, and no bounced stanza was delivered afterwards.
        traffic.finish_with(&[], &[lost], &[]).map(drop)
    })
}

#[test]
fn everything_comes_back_after_all_nodes_were_killed_at_once() -> Result<()> {
    simulate!();
    Cluster::start(3)?.run(|cluster| {
        let _a = cluster[0].connect("a.example")?;
        let _b = cluster[1].connect("b.example")?;
        let before = cluster[2].query(&["components", "--linearizable"])?;
        ensure!(rows(&before)?.len() == 2, "{before}");
        cluster.iter_mut().for_each(Node::kill);
        cluster.start_all()?;
        // Nothing has reconnected yet, so no earlier registration may remain.
        for node in &**cluster {
            let after = node.query(&["components"])?;
            ensure!(rows(&after)?.is_empty(), "{}: {after}", node.name());
            let revisions = (before["revision"].as_u64(), after["revision"].as_u64());
            ensure!(
                revisions.1 > revisions.0,
                "the log did not go on: {revisions:?}"
            );
        }
        let mut a = cluster[0].connect("a.example")?;
        let mut b = cluster[1].connect("b.example")?;
        a.send_message("b.example", "again")?;
        b.receive_message("again")?;
        Ok(())
    })
}

#[test]
fn contract_r6_without_quorum_local_routing_goes_on_and_new_names_are_refused() -> Result<()> {
    simulate!();
    Cluster::start(3)?.run(|cluster| {
        let mut a = cluster[0].connect("a.example")?;
        let mut b = cluster[0].connect("b.example")?;
        let _far = cluster[1].connect("far.example")?;
        cluster[1].kill();
        cluster[2].kill();
        // This domain cannot be looked up without a quorum, which must not block other stanzas.
        a.send_message("unknown.example", "whoever")?;
        for i in 0..100 {
            let start = Instant::now();
            a.send_message("b.example", &format!("{i}"))?;
            b.receive_message(&format!("{i}"))?;
            // Waiting for the registry would take seconds. A limit on the total would depend on the
            // machine.
            let taken = start.elapsed();
            ensure!(taken < Duration::from_secs(1), "{taken:?}");
        }
        a.receive_error("whoever", "remote-server-timeout", "wait")?;
        let address = cluster[0].listener(Listener::Disconnect);
        let mut refused = Component::open(address, "new.example", "")?.send_digest(SECRET)?;
        let text = refused.receive_stream_error("resource-constraint")?;
        ensure!(text.contains("no cluster quorum"), "{text:?}");
        a.send_message("far.example", "far")?;
        a.receive_error("far", "remote-server-timeout", "wait")?;

        cluster.start_all()?;
        let mut fresh = eventually("registrations to be accepted again", TIMEOUT, || {
            cluster[0].connect("new.example")
        })?;
        a.send_message("new.example", "welcome")?;
        fresh.receive_message("welcome").map(drop)
    })
}

#[test]
fn contract_s12_r5_a_terminated_node_notifies_its_components_and_leaves_at_once() -> Result<()> {
    simulate!();
    Cluster::start(3)?.run(|cluster| {
        let mut leaver = cluster[1].connect("leaver.example")?;
        let mut a = cluster[0].connect("a.example")?;
        a.send_message("leaver.example", "1")?;
        leaver.receive_message("1")?;
        let status = cluster[1].terminate()?;
        ensure!(status.success(), "{status}");
        leaver.receive_stream_error("system-shutdown")?;
        // The node left gracefully, so there is no lease to wait for.
        a.send_message("leaver.example", "2")?;
        a.receive_error("2", "remote-server-timeout", "wait")?;
        cluster[1].start()?;
        cluster[1].wait_ready()
    })
}

fn rows(components: &Value) -> Result<&Vec<Value>> {
    components["components"]
        .as_array()
        .context("no components in the answer")
}
