//! Iqs while instances come and go, and delegated iqs (contract B1, B2, B5).

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::thread;
use switchyard_tests::{Cluster, Component, Host, TIMEOUT, eventually};

use super::{
    BOT, USERS, connect, expect_response, request, response, spread, start, wait_for_roles,
};

/// A message that follows earlier stanzas of `peer` must be the next thing that `instance` receives.
fn expect_nothing_else(peer: &mut Component, instance: &mut Component) -> Result<()> {
    peer.send_message(BOT, "last")?;
    instance.receive_message("last").map(drop)
}

#[test]
fn contract_b2_an_instance_gets_no_response_of_one_that_has_left() -> Result<()> {
    simulate!();
    start("sender", "")?.run(|cluster| {
        // The newer instance and the peer are on the older one's node, or on another.
        for (newer, at) in [(0, 0), (1, 1), (1, 2)] {
            let mut peer = cluster[at].connect("peer.test")?;
            let mut a = connect(cluster, 0)?;
            a.send(&request(0, "peer.test"))?;
            let of_a = peer.receive()?;
            let mut b = connect(cluster, newer)?;
            wait_for_roles(cluster, &[0, 1, 2], &["active"; 2])?;
            b.send(&request(1, "peer.test"))?;
            let shared = peer.receive()?;
            a.close()?;
            wait_for_roles(cluster, &[0, 1, 2], &["active"])?;
            // Alone, it repeats the id that the other has left open, and uses a new one.
            b.send(&request(2, "peer.test"))?;
            b.send(&request(3, "peer.test").replace("same", "a&apos;"))?;
            let (repeated, fresh) = (peer.receive()?, peer.receive()?);
            ensure!(fresh.attribute("id") == "a'", "{fresh:?}");

            peer.send(&response(&of_a)?)?;
            let together = [&shared, &of_a, &repeated].map(response);
            peer.send(&together.into_iter().collect::<Result<String>>()?)?;
            peer.send(&format!(
                "<iq type='result' id=\"a'\" from='peer.test' to='{BOT}' n='3'/>"
            ))?;
            expect_response(&mut b, 1)?;
            expect_response(&mut b, 2)?;
            ensure!(b.receive()?.attribute("n") == "3");
            expect_nothing_else(&mut peer, &mut b)?;
            b.close()?;
            peer.close()?;
            wait_for_roles(cluster, &[0, 1, 2], &[])?;
        }
        Ok(())
    })
}

fn ask(peer: &mut Component, instance: &mut Component, user: &str) -> Result<()> {
    peer.send(&format!(
        "<iq type='get' id='q' from='{user}@peer.test/r' to='{BOT}'><query xmlns='urn:example'/></iq>"
    ))?;
    ensure!(instance.receive()?.attribute("id") == "q");
    Ok(())
}

fn result(user: &str) -> String {
    format!("<iq type='result' id='q' from='{BOT}' to='{user}@peer.test/r'/>")
}

/// Drains the instance `id` while `body` runs. Returns whether the drain timed out.
fn drain(
    cluster: &Cluster,
    (id, seconds): (&str, &str),
    body: impl FnOnce() -> Result<()>,
) -> Result<bool> {
    let arguments = ["components", "drain", BOT, "--instance", id];
    let arguments = [&arguments[..], &["--seconds", seconds]].concat();
    thread::scope(|scope| {
        let draining = scope.spawn(|| cluster[2].query(&arguments));
        body()?;
        let done = draining.join().expect("no thread panics")?;
        done["timed_out"].as_bool().context("no verdict")
    })
}

#[test]
fn contract_b5_a_drain_waits_until_the_instance_has_responded() -> Result<()> {
    simulate!();
    start("standby", "")?.run(|cluster| {
        let (mut old, _new) = (connect(cluster, 0)?, connect(cluster, 1)?);
        let mut peer = cluster[1].connect("peer.test")?;
        let ids = wait_for_roles(cluster, &[1, 2], &["active", "standby"])?;
        ask(&mut peer, &mut old, "ann")?;
        let has_timed_out = drain(cluster, (&ids[0], "60"), || {
            wait_for_roles(cluster, &[0], &["draining", "active"])?;
            // An idle instance would be closed by now.
            ensure!(old.receive_within(Duration::from_secs(4))?.is_none());
            old.send(&result("ann"))?;
            ensure!(peer.receive()?.attribute("type") == "result");
            old.receive_stream_error("policy-violation").map(drop)
        })?;
        ensure!(!has_timed_out && peer.receive_within(Duration::from_secs(1))?.is_none());
        Ok(())
    })
}

#[test]
fn contract_b5_a_request_that_outlasts_the_drain_gets_one_error() -> Result<()> {
    simulate!();
    start("standby", "")?.run(|cluster| {
        for (at, leaves) in [(0, false), (1, false), (1, true)] {
            let mut old = connect(cluster, 0)?;
            let mut peer = cluster[at].connect("peer.test")?;
            let ids = wait_for_roles(cluster, &[0, 1, 2], &["active"])?;
            ask(&mut peer, &mut old, "ann")?;
            ask(&mut peer, &mut old, "bob")?;
            old.send(&result("bob"))?;
            ensure!(peer.receive()?.attribute("type") == "result");
            drain(cluster, (&ids[0], if leaves { "60" } else { "3" }), || {
                if leaves {
                    wait_for_roles(cluster, &[0], &["draining"])?;
                    old.send("</stream:stream>")?;
                }
                let error = peer.receive_error("q", "remote-server-timeout", "wait")?;
                ensure!(["from", "to"].map(|it| error.attribute(it)) == [BOT, "ann@peer.test/r"]);
                // The node may have closed the connection already.
                let _late = old.send(&result("ann"));
                Ok(())
            })?;
            ensure!(peer.receive_within(Duration::from_secs(1))?.is_none());
            peer.close()?;
            wait_for_roles(cluster, &[0], &[])?;
        }
        Ok(())
    })
}

#[test]
fn contract_b1_a_delegated_iq_goes_to_the_instance_of_its_user() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start("sender", &host.uplink(BOT))?.run(|cluster| {
        host.wait_for(BOT, 1)?;
        let mut instances = [connect(cluster, 0)?, connect(cluster, 1)?];
        wait_for_roles(cluster, &[0, 1, 2], &["active"; 2])?;
        let send = |xml: &str| host.send(BOT, xml);
        let chosen = spread("sender", ("bot", "host.test"), &mut instances, send)?;
        ensure!(chosen.contains(&0) && chosen.contains(&1));
        for user in 0..USERS {
            send(&format!(
                "<iq type='set' id='{user}' from='host.test' to='{BOT}'><delegation xmlns='urn:xmpp:delegation:2'>\
                 <forwarded xmlns='urn:xmpp:forward:0'><iq xmlns='jabber:client' type='get' id='1' \
                 from='{user}@host.test/phone'><query xmlns='urn:example'/></iq></forwarded></delegation></iq>"
            ))?;
        }
        let mut delegated = vec![None; USERS];
        eventually("all iqs", TIMEOUT, || {
            for (index, instance) in instances.iter_mut().enumerate() {
                while let Some(iq) = instance.receive_within(Duration::from_millis(1))? {
                    delegated[iq.attribute("id").parse::<usize>()?] = Some(index);
                }
            }
            ensure!(!delegated.contains(&None));
            Ok(())
        })?;
        ensure!(delegated.into_iter().flatten().eq(chosen));
        Ok(())
    })
}

#[test]
fn contract_b2_a_sole_component_gets_its_responses_after_its_node_was_killed() -> Result<()> {
    simulate!();
    Cluster::start(3)?.run(|cluster| {
        let leader = cluster.leader()?;
        let [first, second] = [1, 2].map(|it| (leader + it) % 3);
        let mut peer = cluster[leader].connect("peer.test")?;
        let mut bot = cluster[first].connect(BOT)?;
        bot.send(&request(0, "peer.test"))?;
        let asked = peer.receive()?;
        cluster[first].kill();
        // The table still lists its first connection.
        let mut bot = cluster[second].connect(BOT)?;
        wait_for_roles(cluster, &[leader, second], &["active"])?;
        peer.send(&response(&asked)?)?;
        expect_response(&mut bot, 0)
    })
}
