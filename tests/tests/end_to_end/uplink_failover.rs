//! An uplink moves to another node (contract U1, U6).

use std::fs::{read_dir, read_to_string};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use switchyard_tests::{
    Cluster, Component, Host, HostFailure, Node, SECRET, SHORT_LEASE, SecondConnection, TIMEOUT,
    eventually, http,
};

use crate::uplinks::holder;

const GATEWAY: &str = "gateway.host.test";
const USER: &str = "romeo@host.test";
const RESET: &str = "reset_components = true\n";
/// Longer than any test waits.
const LONG_LEASE: &str = "lease = 300000";
const GRANT: &str = "<message id='grant' from='host.test' to='gateway.host.test'>\
    <privilege xmlns='urn:xmpp:privilege:1'><perm access='roster' type='both'/></privilege></message>";
const QUERY: &str = "<iq type='get' id='query' from='host.test' to='gateway.host.test'>\
    <query xmlns='http://jabber.org/protocol/disco#info' node='urn:xmpp:delegation:1::a'/></iq>";

/// Starts three nodes. Returns the cluster, the index of the holder and the indexes of the others.
fn start(
    host: &Host,
    uplink_keys: &str,
    cluster_keys: &str,
) -> Result<(Cluster, usize, [usize; 2])> {
    let mut cluster = Cluster::prepare(3)?;
    for node in &mut cluster[..] {
        node.configure(|config| {
            config.more = host.uplink(GATEWAY) + uplink_keys;
            cluster_keys.clone_into(&mut config.cluster_keys);
        })?;
    }
    cluster.start_all()?;
    let holder = holder(&cluster)?;
    Ok((cluster, holder, [1, 2].map(|it| (holder + it) % 3)))
}

fn round_trip(host: &Host, gateway: &mut Component) -> Result<()> {
    gateway.send_message(USER, "out")?;
    ensure!(host.receive()?.body() == "out");
    host.send_message(USER, GATEWAY, "in")?;
    gateway.receive_message("in").map(drop)
}

fn expect_id(gateway: &mut Component, id: &str) -> Result<()> {
    let stanza = gateway.receive()?;
    ensure!(stanza.attribute("id") == id, "expected {id}: {stanza:?}");
    Ok(())
}

fn respond(gateway: &mut Component, feature: &str) -> Result<()> {
    expect_id(gateway, "query")?;
    gateway.send(&format!(
        "<iq type='result' id='query' from='{GATEWAY}' to='host.test'><query><feature var='{feature}'/></query></iq>"
    ))
}

/// Stops the holder while a component has messages in flight. All must arrive in order, and the component must stay.
fn stop_during_traffic(host: &Host, uplink_keys: &str, gaps: u64) -> Result<()> {
    const IN_FLIGHT: u32 = 300;
    let (cluster, holder, [other, _]) = start(host, uplink_keys, LONG_LEASE)?;
    cluster.run(|cluster| {
        let mut gateway = cluster[other].connect(GATEWAY)?;
        round_trip(host, &mut gateway)?;
        let mut sent = 0;
        while sent < IN_FLIGHT {
            gateway.send_message(USER, &sent.to_string())?;
            sent += 1;
        }
        cluster[holder].signal(Signal::TERM)?;
        let mut received = 0;
        while received < sent {
            let message = host.receive()?;
            ensure!(
                message.body() == received.to_string(),
                "expected {received}: {message:?}"
            );
            received += 1;
            if !cluster[holder].log().contains("Uplink has been closed") {
                gateway.send_message(USER, &sent.to_string())?;
                sent += 1;
            }
        }
        cluster[holder].wait_exit()?;
        host.wait_for(GATEWAY, 2)?;
        ensure!(host.gaps() == gaps);
        ensure!(
            host.stream_errors().is_empty(),
            "{:?}",
            host.stream_errors()
        );
        round_trip(host, &mut gateway)
    })
}

#[test]
fn contract_u1_u6_a_handover_has_no_gap_loss_or_reset() -> Result<()> {
    simulate!();
    stop_during_traffic(&Host::start_with("", SecondConnection::KickOld)?, RESET, 0)
}

#[test]
fn contract_b4_the_old_connection_closes_first_unless_the_server_is_prosody() -> Result<()> {
    simulate!();
    for (second, keys) in [
        (SecondConnection::Share, ""),
        (SecondConnection::KickOld, "server_type = 'mongooseim'"),
    ] {
        stop_during_traffic(&Host::start_with("", second)?, keys, 1)?;
    }
    Ok(())
}

#[test]
fn contract_u1_the_uplink_moves_if_the_server_refuses_a_second_connection() -> Result<()> {
    simulate!();
    stop_during_traffic(&Host::start("")?, "", 1)
}

#[test]
fn contract_u1_u5_the_successor_of_a_drained_node_has_the_announcements() -> Result<()> {
    simulate!();
    let host = Host::start_with(QUERY, SecondConnection::Share)?;
    let (cluster, holder, [other, _]) = start(&host, "", LONG_LEASE)?;
    cluster.run(|cluster| {
        let drained = cluster[other].cluster(&["drain", cluster[holder].name()])?;
        ensure!(drained.code == 0, "{drained:?}");
        host.wait_for(GATEWAY, 2)?;
        let mut late = cluster[other].connect(GATEWAY)?;
        respond(&mut late, "a")?;
        ensure!(host.receive()?.attribute("id") == "query");
        Ok(())
    })
}

#[test]
fn contract_u1_r5_a_killed_node_loses_its_uplink_before_its_lease_expires() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    let (cluster, holder, [other, _]) = start(&host, "", LONG_LEASE)?;
    cluster.run(|cluster| {
        let _fenced = cluster[holder].connect("fenced.test")?;
        let mut gateway = cluster[other].connect(GATEWAY)?;
        round_trip(&host, &mut gateway)?;
        // This message stays unconfirmed on the link, and must not block later ones.
        cluster[holder].pause()?;
        gateway.send_message(USER, "unconfirmed")?;
        gateway.send_message(GATEWAY, "routed")?;
        gateway.receive_message("routed")?;
        cluster[holder].kill();
        host.wait_for(GATEWAY, 2)?;
        gateway.send_message(USER, "after")?;
        while host.receive()?.body() != "after" {}
        round_trip(&host, &mut gateway)?;
        let components = cluster[other].query(&["components", "--linearizable"])?;
        ensure!(
            components.to_string().contains("fenced.test"),
            "{components}"
        );
        Ok(())
    })
}

/// Only a real process has a watchdog.
#[test]
fn contract_u9_a_hung_node_does_not_keep_its_connection() -> Result<()> {
    let host = Host::start_with("", SecondConnection::Share)?;
    let (cluster, frozen, [other, _]) = start(&host, "", SHORT_LEASE)?;
    cluster.run(|cluster| {
        // The node replaces a watchdog that has died.
        let first = eventually("the watchdog", TIMEOUT, || watchdog_of(&cluster[frozen]))?;
        kill_process(first, Signal::KILL)?;
        cluster[frozen].wait_for_log("watchdog process has failed")?;
        let second = eventually("another watchdog", TIMEOUT, || {
            let second = watchdog_of(&cluster[frozen])?;
            // While it starts, it shares all sockets with the node, and then briefly its input.
            let command = read_to_string(format!("/proc/{}/cmdline", second.as_raw_nonzero()))?;
            ensure!(command.starts_with("switchyard-watchdog"));
            let descriptors = read_dir(format!("/proc/{}/fd", second.as_raw_nonzero()))?;
            let own: Vec<_> = descriptors
                .filter_map(|it| it.ok().filter(|it| it.file_name() != "0"))
                .filter_map(|it| it.path().read_link().ok())
                .collect();
            let descriptors = read_dir(format!(
                "/proc/{}/fd",
                cluster[frozen].pid().unwrap_or_default()
            ))?;
            let mut shared = descriptors.filter_map(|it| it.ok()?.path().read_link().ok());
            ensure!(
                second != first
                    && shared
                        .any(|it| it.to_string_lossy().starts_with("socket:") && own.contains(&it))
            );
            Ok(second)
        })?;
        cluster[frozen].pause()?;
        eventually("only the successor to be connected", TIMEOUT, || {
            ensure!(host.accepted() >= 2 && host.connections(GATEWAY) == 1);
            Ok(())
        })?;
        round_trip(&host, &mut cluster[other].connect(GATEWAY)?)?;
        cluster[frozen].kill();
        eventually("the watchdog to exit", TIMEOUT, || {
            let command = read_to_string(format!("/proc/{}/cmdline", second.as_raw_nonzero()));
            ensure!(!command.unwrap_or_default().contains("watchdog"));
            Ok(())
        })
    })
}

fn watchdog_of(node: &Node) -> Result<Pid> {
    let processes = read_dir("/proc")?.filter_map(|it| it.ok()?.file_name().to_str()?.parse().ok());
    let parent = format!("PPid:\t{}\n", node.pid().context("it does not run")?);
    let is_child = |pid: &i32| {
        read_to_string(format!("/proc/{pid}/status")).is_ok_and(|it| it.contains(&parent))
    };
    processes
        .filter(is_child)
        .find_map(Pid::from_raw)
        .context("it has no child")
}

#[test]
fn contract_u6_each_gap_resets_the_domains_components_on_all_nodes() -> Result<()> {
    simulate!();
    for signal in [Signal::TERM, Signal::KILL] {
        let host = Host::start("")?;
        let (cluster, holder, others) = start(&host, RESET, LONG_LEASE)?;
        cluster.run(|cluster| {
            let mut unrelated = cluster[others[0]].connect("unrelated.test")?;
            let instances = others.map(|it| cluster[it].connect(GATEWAY));
            cluster[holder].signal(signal)?;
            cluster[holder].wait_exit()?;
            for instance in instances {
                let text = instance?.receive_stream_error("reset")?;
                ensure!(text.contains("interrupted"), "{text}");
            }
            let mut gateway = cluster[others[0]].connect(GATEWAY)?;
            round_trip(&host, &mut gateway)?;
            host.wait_for_probes()?;
            host.hang_up()?;
            gateway.receive_stream_error("reset")?;
            unrelated.send_message("unrelated.test", "connected")?;
            unrelated.receive_message("connected").map(drop)
        })?;
    }
    Ok(())
}

#[test]
fn contract_u5_u6_a_reconnect_for_changed_features_has_no_gap_or_reset() -> Result<()> {
    simulate!();
    let host = Host::start_with(QUERY, SecondConnection::Share)?;
    let (cluster, holder, _) = start(&host, RESET, LONG_LEASE)?;
    cluster.run(|cluster| {
        let mut gateway = cluster[holder].connect(GATEWAY)?;
        respond(&mut gateway, "old")?;
        host.receive()?;
        gateway.close()?;
        let mut gateway = cluster[holder].connect(GATEWAY)?;
        for _ in 0..2 {
            respond(&mut gateway, "new")?;
            host.receive()?;
        }
        round_trip(&host, &mut gateway)?;
        ensure!(host.gaps() == 0);
        host.wait_for(GATEWAY, 2)
    })
}

#[test]
fn contract_u5_queries_wait_until_another_domains_old_connection_has_closed() -> Result<()> {
    simulate!();
    const SIBLING: &str = "sibling.host.test";
    let host = Host::start_with("", SecondConnection::Share)?;
    let (cluster, node, _) = start(&host, &host.uplink(SIBLING), LONG_LEASE)?;
    cluster.run(|cluster| {
        let mut sibling = cluster[node].connect(SIBLING)?;
        host.wait_for(GATEWAY, 2)?;
        host.send(GATEWAY, QUERY)?;
        for feature in ["old", "new"] {
            let mut gateway = cluster[node].connect(GATEWAY)?;
            respond(&mut gateway, feature)?;
            host.receive()?;
            gateway.close()?;
        }
        host.wait_for(GATEWAY, 3)?;
        host.send(SIBLING, &QUERY.replace(GATEWAY, SIBLING))?;
        expect_id(&mut sibling, "query")?;
        ensure!(host.connections(GATEWAY) == 1);
        Ok(())
    })
}

#[test]
fn contract_u5_a_query_on_another_domains_connection_is_repeated_by_the_domains_own() -> Result<()>
{
    simulate!();
    const SIBLING: &str = "sibling.host.test";
    for sibling_node in [0, 1] {
        let host = Host::start_with("", SecondConnection::Share)?;
        let mut cluster = Cluster::prepare(3)?;
        cluster[0].configure(|config| config.more = host.uplink(GATEWAY))?;
        cluster[sibling_node].configure(|config| config.more += &host.uplink(SIBLING))?;
        cluster.start_all()?;
        cluster.run(|cluster| {
            host.wait_for(GATEWAY, 2)?;
            host.wait_for(SIBLING, 2)?;
            let mut gateway = cluster[1].connect(GATEWAY)?;
            round_trip(&host, &mut gateway)?;
            let revision =
                || http::metric(cluster[0].config().http, "switchyard_raft_applied_index");
            let before = revision()?;
            host.send(SIBLING, GRANT)?;
            host.send(SIBLING, QUERY)?;
            expect_id(&mut gateway, "grant")?;
            // A holder that has yet to learn of the grant overlaps its connections, and must then
            // reconnect once more.
            eventually("the table to list the grant", TIMEOUT, || {
                ensure!(revision()? > before);
                Ok(())
            })?;
            respond(&mut gateway, "old")?;
            host.receive()?;
            gateway.close()?;

            let mut gateway = cluster[1].connect(GATEWAY)?;
            expect_id(&mut gateway, "grant")?;
            expect_id(&mut gateway, "query")?;
            host.wait_for(GATEWAY, 3)?;
            host.send(SIBLING, QUERY)?;
            respond(&mut gateway, "new")?;
            host.receive()?;
            ensure!(host.receive_within(Duration::from_secs(10)).is_none());
            let logs = cluster[0].log() + &cluster[1].log();
            let closed: Vec<_> = logs
                .lines()
                .filter(|it| it.contains("Uplink has been closed"))
                .collect();
            ensure!(
                matches!(closed[..], [line] if line.contains(GATEWAY)),
                "{closed:?}"
            );
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn contract_u5_a_query_outlives_an_instance_while_its_own_uplink_is_not_listed() -> Result<()> {
    simulate!();
    const SIBLING: &str = "sibling.host.test";
    let host = Host::start_with("", SecondConnection::Share)?;
    let mut cluster = Cluster::prepare(1)?;
    // A refused uplink stays unlisted for as long as the test needs.
    let unlisted = host.uplink(GATEWAY).replace(SECRET, "wrong");
    cluster[0].configure(|config| config.more = unlisted + &host.uplink(SIBLING))?;
    cluster.start_all()?;
    cluster.run(|cluster| {
        host.wait_for(SIBLING, 1)?;
        host.send(SIBLING, QUERY)?;
        for _ in 0..2 {
            let mut gateway = cluster[0].connect(GATEWAY)?;
            expect_id(&mut gateway, "query")?;
            gateway.close()?;
        }
        Ok(())
    })
}

#[test]
fn contract_u5_a_remote_domains_grant_does_not_cause_a_gap() -> Result<()> {
    simulate!();
    let host = Host::start_with(QUERY, SecondConnection::Share)?;
    let (cluster, holder, _) = start(&host, RESET, LONG_LEASE)?;
    cluster.run(|cluster| {
        let mut gateway = cluster[holder].connect(GATEWAY)?;
        respond(&mut gateway, "old")?;
        host.receive()?;
        host.wait_for_probes()?;
        host.send(GATEWAY, &GRANT.replace("'host.test'", "'remote.test'"))?;
        expect_id(&mut gateway, "grant")?;
        gateway.close()?;
        // Its new features make the uplink reconnect, which closes first if there are privileges.
        let mut gateway = cluster[holder].connect(GATEWAY)?;
        while gateway.receive()?.attribute("id") != "query" {}
        gateway.send(&format!(
            "<iq type='result' id='query' from='{GATEWAY}' to='host.test'><query><feature var='new'/></query></iq>"
        ))?;
        host.wait_for(GATEWAY, 2)?;
        ensure!(host.gaps() == 0);
        Ok(())
    })
}

#[test]
fn contract_u9_a_stale_connection_is_reported_and_its_end_restores_the_grants() -> Result<()> {
    simulate!();
    let host = Host::start_with("", SecondConnection::Share)?;
    host.fail(HostFailure::Spreading);
    let (cluster, frozen, [other, _]) = start(&host, "", SHORT_LEASE)?;
    cluster.run(|cluster| {
        cluster[frozen].pause()?;
        host.wait_for(GATEWAY, 2)?;
        let lossy = "switchyard_domain_uplink_lossy";
        eventually("a report of the loss", TIMEOUT * 2, || {
            ensure!(http::metric(cluster[other].config().http, lossy)? == 1);
            Ok(())
        })?;
        cluster[frozen].kill();
        let status = cluster[other].switchyard(&["s2s", "status"])?.stdout;
        ensure!(status.contains("stale connection"), "{status}");
        host.wait_for(GATEWAY, 3)?;
        round_trip(&host, &mut cluster[other].connect(GATEWAY)?)?;
        ensure!(http::metric(cluster[other].config().http, lossy)? == 0);
        Ok(())
    })
}

#[test]
fn contract_u1_u5_connections_do_not_overlap_if_ejabberd_grants_privileges() -> Result<()> {
    simulate!();
    let host = Host::start_with(GRANT, SecondConnection::Share)?;
    let (cluster, holder, [other, _]) = start(&host, "", LONG_LEASE)?;
    cluster.run(|cluster| {
        let mut gateway = cluster[other].connect(GATEWAY)?;
        expect_id(&mut gateway, "grant")?;
        cluster[holder].terminate()?;
        expect_id(&mut gateway, "grant")?;
        ensure!(host.gaps() == 1);
        Ok(())
    })
}
