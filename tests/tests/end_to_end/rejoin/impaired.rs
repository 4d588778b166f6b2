//! One impaired node ends no join that the others serve (contract J3).

use std::time::Duration;

use anyhow::{Result, ensure};
use switchyard_tests::os::thread::sleep;
use switchyard_tests::{
    Cluster, Component, Element, Host, HostFailure, SECRET, TIMEOUT, eventually,
};

use super::gaps::holder;
use super::{MUC, ROOMS, connect, join, notice, start, wait_for_record};

#[test]
fn contract_j3_a_node_that_lacks_the_component_ends_no_join_in_an_outage() -> Result<()> {
    simulate!();
    const HOLD: Duration = Duration::from_secs(2);
    let (host, mut cluster) = (Host::start("")?, Cluster::prepare(3)?);
    let table = format!(
        "\n[[component]]\ndomain = '{ROOMS}'\npassword = '{SECRET}'\nserver = '{}'\nhold = {}\n\
         ping_timeout = 'infinity'\n",
        host.address(),
        HOLD.as_millis()
    );
    for node in &cluster[1..] {
        node.edit(|text| text + &table)?;
    }
    cluster.start_all()?;
    cluster.run(|cluster| {
        let connect = || eventually("a connection", TIMEOUT, || cluster[1].connect(ROOMS));
        host.wait_for(ROOMS, 1)?;
        let mut service = connect()?;
        join(&host, &mut service, "amy", "room/amy")?;
        wait_for_record(cluster, 1)?;
        host.fail(HostFailure::Down);
        host.hang_up()?;
        service.close()?;
        // Nothing shows that a timer has not fired.
        sleep(2 * HOLD + Duration::from_secs(1));
        wait_for_record(cluster, 1)?;
        host.fail(HostFailure::None);
        ensure!(connect()?.receive()?.attribute("from") == "amy@host.test/r");
        Ok(())
    })
}

#[test]
fn contract_j7_logins_that_are_refused_without_a_quorum_are_no_crashes() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "sender", 600_000)?.run(|cluster| {
        let (mut service, mut user) = (connect(cluster, 0)?, cluster[0].connect("a.test")?);
        let room = format!("from='amy@a.test/r' to='room@{ROOMS}");
        user.send(&format!(
            "<presence {room}/amy'><x xmlns='{MUC}'/></presence>"
        ))?;
        let request = service.receive()?;
        service.send(&notice(&request, "", ""))?;
        user.receive()?;
        service.close()?;
        cluster[0].wait_for_log("Component disconnected")?;
        cluster[1].kill();
        cluster[2].kill();
        for _ in 0..6 {
            user.send(&format!("<message type='groupchat' {room}'/>"))?;
            ensure!(connect(cluster, 0).is_err());
        }
        cluster.start_all()?;
        let mut service = eventually("a connection", TIMEOUT, || connect(cluster, 0))?;
        ensure!(!cluster[0].log().contains("instances crash after it"));
        ensure!(service.receive()?.child("x").is_some());
        Ok(())
    })
}

/// A node freezes with a message at its gate, and thaws `delay` after a newer one has arrived. Its
/// instance has ended meanwhile, unless it `stays`.
fn overtaken_message_bounces(policy: &str, delay: Duration, stays: bool) -> Result<()> {
    let host = Host::start("")?;
    start(&host, policy, 15_000)?.run(|cluster| {
        let healthy = holder(cluster, 1)?;
        let frozen = (healthy + 1) % 3;
        let (second, _) = gate_message(cluster, &host, healthy, frozen)?;
        cluster[frozen].pause()?;
        let _second = stays.then_some(second);
        let mut third = connect(cluster, healthy)?;
        accept_replay(&host, &mut third)?;
        say(&host, "new")?;
        ensure!(third.receive()?.attribute("id") == "new");
        sleep(delay);
        cluster[frozen].resume()?;
        let late = third.receive_within(TIMEOUT)?;
        ensure!(late.is_none(), "{policy}: {late:?}");
        let bounce = host.receive()?;
        let found = ["type", "id"].map(|name| bounce.attribute(name));
        ensure!(found == ["error", "old"], "{policy}: {bounce:?}");
        wait_for_record(cluster, 1)
    })
}

pub(super) fn say(host: &Host, id: &str) -> Result<()> {
    let addresses = format!("from='amy@host.test/r' to='room@{ROOMS}'");
    host.send(
        ROOMS,
        &format!("<message type='groupchat' id='{id}' {addresses}/>"),
    )
}

/// Moves a join between two nodes, and leaves the message "old" at its gate. Returns the instance
/// and the join that it has yet to accept.
pub(super) fn gate_message(
    cluster: &Cluster,
    host: &Host,
    from: usize,
    to: usize,
) -> Result<(Component, Element)> {
    let mut first = connect(cluster, from)?;
    join(host, &mut first, "amy", "room/amy")?;
    wait_for_record(cluster, 1)?;
    first.close()?;
    let mut second = connect(cluster, to)?;
    let replayed = second.receive()?;
    say(host, "old")?;
    // Nothing shows that it has reached the gate.
    sleep(Duration::from_secs(1));
    Ok((second, replayed))
}

pub(super) fn accept_replay(host: &Host, service: &mut Component) -> Result<()> {
    let replayed = eventually("the replay", 3 * TIMEOUT, || service.receive())?;
    service.send(&notice(&replayed, "", ""))?;
    host.receive().map(drop)
}

#[test]
fn contract_d2_j2_gated_messages_that_outlast_their_nodes_lease_bounce() -> Result<()> {
    simulate!();
    for policy in ["standby", "sender", "local"] {
        overtaken_message_bounces(policy, Duration::from_secs(15), false)?;
    }
    Ok(())
}

#[test]
fn contract_d2_j2_gated_messages_bounce_if_their_node_thaws_right_after_the_takeover() -> Result<()>
{
    simulate!();
    for policy in ["standby", "sender", "recipient", "local"] {
        overtaken_message_bounces(policy, Duration::ZERO, false)?;
    }
    Ok(())
}

#[test]
fn contract_j2_a_thawed_node_does_not_take_a_join_back_for_its_gated_message() -> Result<()> {
    simulate!();
    overtaken_message_bounces("local", Duration::ZERO, true)
}

#[test]
fn contract_j2_gated_messages_arrive_if_their_instance_waits_for_its_frozen_node() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "local", 15_000)?.run(|cluster| {
        let healthy = holder(cluster, 1)?;
        let frozen = (healthy + 1) % 3;
        let (second, _) = gate_message(cluster, &host, healthy, frozen)?;
        cluster[frozen].pause()?;
        drop(second);
        sleep(Duration::from_secs(3));
        cluster[frozen].resume()?;
        let mut third = eventually("a connection", TIMEOUT, || connect(cluster, frozen))?;
        accept_replay(&host, &mut third)?;
        ensure!(third.receive()?.attribute("id") == "old");
        Ok(())
    })
}

/// A thawed node reads the acceptance of a join and the end of its instance at once.
fn released_message_is_not_overtaken(policy: &str, delay: Duration) -> Result<()> {
    let host = Host::start("")?;
    start(&host, policy, 15_000)?.run(|cluster| {
        let healthy = holder(cluster, 1)?;
        let frozen = (healthy + 1) % 3;
        let (mut second, replayed) = gate_message(cluster, &host, healthy, frozen)?;
        cluster[frozen].pause()?;
        second.send(&notice(&replayed, "", ""))?;
        drop(second);
        let mut third = eventually("a connection", TIMEOUT, || connect(cluster, healthy))?;
        sleep(Duration::from_secs(3));
        cluster[frozen].resume()?;
        let mut sent = vec!["old".to_owned()];
        for number in 0..50 {
            sent.push(format!("then{number:02}"));
            sleep(delay);
            say(&host, &sent[number + 1])?;
        }
        let mut ids = Vec::new();
        while let Some(stanza) = third.receive_within(TIMEOUT)? {
            match &*stanza.name {
                "presence" => third.send(&notice(&stanza, "", ""))?,
                _ => ids.push(stanza.attribute("id").to_owned()),
            }
        }
        ensure!(ids.is_sorted(), "{policy}: {ids:?}");
        while let Some(stanza) = host.receive_within(Duration::from_secs(1)) {
            ids.extend(
                stanza
                    .stanza_error()
                    .map(|_| stanza.attribute("id").to_owned()),
            );
        }
        ids.sort();
        ensure!(ids == sent, "{policy}: {ids:?}");
        Ok(())
    })
}

#[test]
fn contract_d2_j2_a_gate_that_opens_as_its_instance_ends_delivers_nothing_late() -> Result<()> {
    crate::simulated_seeds(1, || {
        for policy in ["standby", "sender"] {
            for delay in [1, 5, 20].map(Duration::from_millis) {
                released_message_is_not_overtaken(policy, delay)?;
            }
        }
        Ok(())
    })
}
