//! A node cannot do an uplink's work: it gives the uplink up, or leaves it to others (contract U13,
//! U14).

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use switchyard_listener::system::{self, SocketOption};
use switchyard_tests::os::TcpListener;
use switchyard_tests::os::thread::sleep;
use switchyard_tests::{
    Cluster, Component, Cut, Host, HostFailure, Node, SECRET, SecondConnection, TIMEOUT, eventually,
};

use crate::dead_hosts::relay::deafen;
use crate::events::expect;
use crate::uplink_outages::{GATEWAY, USER};
use crate::uplinks::holder;

const MESSAGES: usize = 20;

/// Starts nodes on which stanzas wait for an instance for longer than any test.
fn start(mut cluster: Cluster, host: &Host) -> Result<Cluster> {
    for node in cluster.iter() {
        let keys = "hold = 300000\nbalance = 'standby'\nwrite_timeout = 300000";
        node.edit(|text| text.replace("hold = 2000", keys) + &host.uplink(GATEWAY))?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

fn talk(host: &Host, gateway: &mut Component) -> Result<()> {
    gateway.send_message(USER, "out")?;
    ensure!(host.receive()?.body() == "out");
    host.send_message(USER, GATEWAY, "in")?;
    gateway.receive_message("in")?;
    host.wait_for_probes()
}

fn send(host: &Host, label: &str) -> Result<BTreeSet<String>> {
    let ids = (0..MESSAGES).map(|number| format!("{label}{number}"));
    ids.map(|id| host.send_message(USER, GATEWAY, &id).map(|()| id))
        .collect()
}

fn receive_bounces(host: &Host, mut ids: BTreeSet<String>, conditions: &[&str]) -> Result<()> {
    while !ids.is_empty() {
        let bounce = host
            .receive()
            .with_context(|| format!("missing: {ids:?}"))?;
        let is_expected = bounce
            .stanza_error()
            .is_some_and(|(condition, _)| conditions.contains(&condition));
        ensure!(
            is_expected && ids.remove(bounce.attribute("id")),
            "{bounce:?}"
        );
    }
    Ok(())
}

pub(crate) fn now_ms() -> Result<u64> {
    Ok(system::now()
        .duration_since(UNIX_EPOCH)?
        .as_millis()
        .try_into()?)
}

/// The time of the latest `uplink_down`.
pub(crate) fn down_since(node: &Node) -> Result<u64> {
    let listed = node.query(&["events"])?;
    let mut events = listed["events"].as_array().into_iter().flatten();
    let down = events.rfind(|event| event["kind"] == "uplink_down");
    down.and_then(|event| event["time_ms"].as_u64())
        .with_context(|| listed.to_string())
}

/// The instance's machine fails with two nodes. It was connected `distance` nodes from the holder.
fn check_lost_quorum(distance: usize) -> Result<()> {
    let host = Host::start("")?;
    start(Cluster::prepare(3)?, &host)?.run(|cluster| {
        let survivor = holder(cluster)?;
        let others = [1, 2].map(|step| (survivor + step) % 3);
        let mut gateway = cluster[(survivor + distance) % 3].connect(GATEWAY)?;
        talk(&host, &mut gateway)?;
        let socket = gateway.into_socket();
        deafen(&socket)?;
        let mut ids = send(&host, "written")?;
        others.iter().try_for_each(|node| cluster[*node].pause())?;
        ids.extend(send(&host, "forwarded")?);
        others.iter().for_each(|node| cluster[*node].kill());
        ids.extend(send(&host, "queued")?);
        receive_bounces(&host, ids, &["remote-server-timeout"])?;
        // No message bounces again, or arrives, when the cluster is back.
        socket.set(SocketOption::ResetOnClose)?;
        drop(socket);
        for node in others {
            cluster[node].start()?;
        }
        host.wait_for(GATEWAY, 2)?;
        others
            .iter()
            .try_for_each(|node| cluster[*node].wait_ready())?;
        talk(&host, &mut cluster[survivor].connect(GATEWAY)?)
    })
}

#[test]
fn contract_u13_messages_for_dead_nodes_bounce_before_the_uplink_closes() -> Result<()> {
    simulate!();
    check_lost_quorum(1)
}

#[test]
fn contract_u13_unacknowledged_messages_bounce_before_the_uplink_closes() -> Result<()> {
    simulate!();
    check_lost_quorum(0)
}

#[test]
fn contract_u13_waiting_messages_bounce_when_a_reload_removes_the_uplink() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(Cluster::prepare(1)?, &host)?.run(|cluster| {
        holder(cluster)?;
        cluster[0].connect(GATEWAY)?.close()?;
        let ids = send(&host, "waiting")?;
        cluster[0].reload(|text| text.replace(&host.uplink(GATEWAY), ""))?;
        // The reload also releases the domain (contract P3).
        receive_bounces(
            &host,
            ids,
            &["remote-server-timeout", "remote-server-not-found"],
        )
    })
}

#[test]
fn contract_u13_a_bounce_outlasts_the_uplinks_hold_without_a_quorum() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    let mut cluster = Cluster::prepare(3)?;
    for node in cluster.iter() {
        node.edit(|text| text.replace("hold = 2000", "hold = 10000") + &host.uplink(GATEWAY))?;
    }
    cluster.start_all()?;
    cluster.run(|cluster| {
        let survivor = holder(cluster)?;
        let others = [1, 2].map(|step| (survivor + step) % 3);
        cluster[survivor].connect(GATEWAY)?.close()?;
        let ids = send(&host, "waiting")?;
        host.wait_for_probes()?;
        host.fail(HostFailure::Down);
        host.hang_up()?;
        eventually("the gap", TIMEOUT, || down_since(&cluster[survivor]))?;
        sleep(Duration::from_secs(1));
        others.iter().try_for_each(|node| cluster[*node].pause())?;
        host.fail(HostFailure::None);
        sleep(Duration::from_secs(45));
        others.iter().try_for_each(|node| cluster[*node].resume())?;
        receive_bounces(&host, ids, &["remote-server-timeout"])
    })
}

/// The holder is cut off from the other nodes, but not from the server. Users continue to write to its
/// own instance and to another, until another node has the uplink.
#[test]
fn contract_u13_a_holder_that_is_cut_off_bounces_what_it_has_read_when_it_is_back() -> Result<()> {
    simulate!();
    let host = Host::start_with("", SecondConnection::KickOld)?;
    let mut cluster = Cluster::prepare_linked(3, "")?;
    for node in cluster.iter() {
        let keys = "hold = 300000\nbalance = 'sender'";
        node.edit(|text| text.replace("hold = 2000", keys) + &host.uplink(GATEWAY))?;
    }
    cluster.start_all()?;
    cluster.run(|cluster| {
        let isolated = holder(cluster)?;
        let mut remote = cluster[(isolated + 1) % 3].connect(GATEWAY)?;
        talk(&host, &mut remote)?;
        let mut local = cluster[isolated].connect(GATEWAY)?;
        cluster.links().isolate(isolated, Cut::Silent);
        let (accepted, mut missing, mut served) = (host.accepted(), BTreeSet::new(), 0);
        for number in (0..300).take_while(|_| host.accepted() == accepted) {
            let id = number.to_string();
            host.send_message(&format!("{number}{USER}"), GATEWAY, &id)?;
            match local.receive_within(Duration::from_millis(100))? {
                Some(_) => served += 1,
                None => ensure!(missing.insert(id)),
            }
        }
        ensure!(served > 5 && missing.len() > 5, "{served}, {missing:?}");
        sleep(Duration::from_secs(60));
        cluster.heal()?;
        receive_bounces(&host, missing, &["remote-server-timeout"])?;
        let repeated = host.receive_within(TIMEOUT);
        ensure!(repeated.is_none(), "{repeated:?}");
        Ok(())
    })
}

/// One node's file has `mistake` in its uplink. A component on that node works, also through a
/// handover between the other two.
fn check_mistake(mistake: impl Fn(&Host, &str) -> String) -> Result<()> {
    let host = Host::start_with("", SecondConnection::KickOld)?;
    let mut cluster = Cluster::prepare(3)?;
    let right = host.uplink(GATEWAY) + "required = true\n";
    for (node, uplink) in cluster
        .iter()
        .zip([&mistake(&host, &right), &right, &right])
    {
        node.edit(|text| text + uplink)?;
    }
    cluster.start_all()?;
    cluster.run(|cluster| {
        let first = holder(cluster)?;
        let mut gateway = cluster[0].connect(GATEWAY)?;
        talk(&host, &mut gateway)?;
        cluster[first].terminate()?;
        talk(&host, &mut gateway)?;
        ensure!(host.gaps() == 0);
        Ok(())
    })
}

#[test]
fn contract_u14_a_node_without_the_uplink_reaches_the_server_through_the_holder() -> Result<()> {
    simulate!();
    check_mistake(|_, _| String::new())
}

#[test]
fn contract_u14_a_node_with_a_wrong_server_reaches_the_right_one_through_the_holder() -> Result<()>
{
    simulate!();
    let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let wrong = silent.local_addr()?.to_string();
    check_mistake(|host, uplink| uplink.replace(&host.address().to_string(), &wrong))
}

#[test]
fn contract_u14_a_node_with_a_wrong_secret_causes_no_gap() -> Result<()> {
    simulate!();
    check_mistake(|_, uplink| uplink.replace(SECRET, "outdated"))
}

#[test]
fn contract_a8_an_uplinks_gap_begins_when_its_node_fails() -> Result<()> {
    simulate!();
    let host = Host::start_with("", SecondConnection::KickOld)?;
    start(Cluster::prepare(3)?, &host)?.run(|cluster| {
        let lost = holder(cluster)?;
        let other = (lost + 1) % 3;
        talk(&host, &mut cluster[other].connect(GATEWAY)?)?;
        cluster[lost].pause()?;
        let lost_at = now_ms()?;
        expect(&cluster[other], "uplink_up", &["open", "open"])?;
        let since = down_since(&cluster[other])?;
        // The uplink moves after about 3 seconds.
        ensure!(since < lost_at + 1000, "{since} after {lost_at}");

        for node in [other, (lost + 2) % 3] {
            eventually("the events to be saved", TIMEOUT, || {
                let file = std::fs::read(cluster[node].config().data_dir.join("events"))?;
                ensure!(String::from_utf8_lossy(&file).matches("uplink_up").count() >= 2);
                Ok(())
            })?;
        }
        cluster.iter_mut().for_each(Node::kill);
        let crashed_at = now_ms()?;
        cluster.start_all()?;
        expect(
            &cluster[other],
            "uplink_down",
            &["could not be reached", "at this time or later"],
        )?;
        ensure!((since + 1..=crashed_at).contains(&down_since(&cluster[other])?));
        Ok(())
    })
}
