//! Uplinks, on which the cluster is a component of an XMPP server (contract U).

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::{Instant, thread};
use switchyard_tests::{Cluster, Host, SERVED_HOST, TIMEOUT, eventually};

/// The domain of the local component, which is also registered at the server.
const GATEWAY: &str = "gateway.host.test";
const USER: &str = "romeo@host.test";
const MOMENT: Duration = Duration::from_millis(300);

fn start(count: usize, host: &Host) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(count)?;
    for node in &mut cluster[..] {
        node.configure(|config| config.more = host.uplink(GATEWAY))?;
    }
    cluster.start_all()?;
    host.wait_for(GATEWAY, 1)?;
    Ok(cluster)
}

/// The index of the node that holds the uplink.
pub(crate) fn holder(cluster: &Cluster) -> Result<usize> {
    eventually("a node with the uplink", TIMEOUT, || {
        let asked = (0..cluster.len()).find(|i| cluster[*i].pid().is_some());
        let status = cluster[asked.context("no node")?].query(&["s2s", "status"])?;
        let streams = status["streams"].as_array().context("no streams")?;
        let open = streams
            .iter()
            .find(|it| it["direction"] == "uplink" && it["state"] == "open");
        let name = open.context("none is open")?["node"].clone();
        let index = (0..cluster.len()).find(|i| cluster[*i].name() == name);
        index.context("an unknown node")
    })
}

#[test]
fn contract_u1_u2_users_of_the_server_talk_with_a_component_on_any_node() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(3, &host)?.run(|cluster| {
        for node in &cluster[..] {
            let mut gateway = node.connect(GATEWAY)?;
            host.send_message(USER, &format!("bot@{GATEWAY}"), "question")?;
            gateway.receive_message("question")?;
            for number in 0..100 {
                gateway.send_message(USER, &number.to_string())?;
            }
            for number in 0..100 {
                let response = host.receive()?;
                ensure!(response.body() == number.to_string(), "{response:?}");
            }
            gateway.close()?;
        }
        // Contract A5.
        let uplink = serde_json::json!({"kind": "uplink", "own": GATEWAY, "stanzas_in": 3, "stanzas_out": 300});
        crate::diagnosis::connection(&cluster[0], &["top"], &uplink)?;
        // Several instances share the users (contract R2), and each can reply.
        let holder = holder(cluster)?;
        let others = [1, 2].map(|behind| (holder + behind) % 3);
        let mut instances = [
            cluster[others[0]].connect(GATEWAY)?,
            cluster[others[1]].connect(GATEWAY)?,
        ];
        // Until its table has both, the node with the uplink gives all users to the first.
        cluster[holder].query(&["components", "--linearizable"])?;
        for number in 0..32 {
            let user = format!("{number}@host.test");
            host.send_message(&user, GATEWAY, &number.to_string())?;
        }
        for instance in &mut instances {
            let first = instance.receive()?;
            instance.send_message(first.attribute("from"), "answer")?;
            ensure!(host.receive()?.body() == "answer");
        }
        // A remote user's domain may be a subdomain of the served host.
        let below = format!("juliet@chat.{SERVED_HOST}");
        instances[0].send_message(&below, "below")?;
        let received = host.receive()?;
        ensure!(received.attribute("to") == below, "{received:?}");
        let tested = cluster[0].switchyard(&["s2s", "test", "host.test", "--from", GATEWAY])?;
        ensure!(
            tested.stdout.starts_with("uplink          ok"),
            "{}",
            tested.stdout
        );
        ensure!(host.stream_errors().is_empty(), "{:?}", host.stream_errors());
        Ok(())
    })
}

#[test]
fn contract_u3_no_component_costs_the_others_their_connection() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(1, &host)?.run(|cluster| {
        let mut gateway = cluster[0].connect(GATEWAY)?;
        let capitals = format!("<message from='a@GateWay.Host.test/x' to='{USER}' id='1'/>");
        gateway.send(&capitals)?;
        let received = host.receive()?;
        let from = received.attribute("from");
        ensure!(from == format!("a@{GATEWAY}/x"), "{from}");
        let long = "x".repeat(500_000);
        gateway.send(&format!(
            "<message from='{GATEWAY}' to='{USER}' id='2'><body>{long}</body></message>"
        ))?;
        gateway.receive_error("2", "policy-violation", "modify")?;
        let crowded = |children: usize| {
            let inner = "<a/>".repeat(children - 1);
            format!("<message from='{GATEWAY}' to='{USER}' id='{children}'><x>{inner}<![CDATA[<a/>]]></x></message>")
        };
        gateway.send(&(crowded(25_001) + &crowded(25_000)))?;
        gateway.receive_error("25001", "policy-violation", "modify")?;
        ensure!(host.receive()?.attribute("id") == "25000");
        gateway.send_message(USER, "after")?;
        ensure!(host.receive()?.body() == "after");
        // A user of the server cannot break the uplink either. Prosody forwards `<xml:x/>` like
        // this.
        let odd = "<x xmlns='http://www.w3.org/XML/1998/namespace'/>";
        host.send(
            GATEWAY,
            &format!("<message from='{USER}' to='{GATEWAY}' id='3'>{odd}</message>"),
        )?;
        host.send_message(USER, GATEWAY, "behind it")?;
        gateway.receive_message("behind it")?;
        let response = host.receive()?;
        ensure!(
            response.attribute("id") == "3" && response.stanza_error().is_some(),
            "{response:?}"
        );
        host.wait_for(GATEWAY, 1)?;
        ensure!(
            host.stream_errors().is_empty(),
            "{:?}",
            host.stream_errors()
        );
        Ok(())
    })
}

#[test]
fn contract_g3_a_server_that_is_down_costs_nobody_else_any_time() -> Result<()> {
    simulate!();
    const MESSAGES: usize = 20;
    let host = Host::start("")?;
    let mut cluster = Cluster::prepare(1)?;
    cluster[0].configure(|config| {
        config.more = host.uplink(GATEWAY)
            + "[[uplink]]\nserver = \"127.0.0.1:1\"\ndomains = [\"down.test\"]\npassword = \"x\"\n";
    })?;
    cluster.start_all()?;
    host.wait_for(GATEWAY, 1)?;
    cluster.run(|cluster| {
        let mut gateway = cluster[0].connect(GATEWAY)?;
        // Each connection's stanza is queued separately.
        for _ in 0..MESSAGES {
            let mut unlucky = cluster[0].connect("down.test")?;
            unlucky.send_message(USER, "waits")?;
            unlucky.close()?;
        }
        let begun = Instant::now();
        for number in 0..MESSAGES {
            gateway.send_message(USER, &number.to_string())?;
            ensure!(host.receive()?.body() == number.to_string());
        }
        let taken = begun.elapsed();
        ensure!(taken < Duration::from_secs(5), "{taken:?}");
        Ok(())
    })
}

#[test]
fn contract_u4_while_no_component_is_there_users_are_told_to_wait() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(2, &host)?.run(|cluster| {
        let expect_error = |id: &str, condition: &str| {
            let response = host.receive()?;
            let error = response.stanza_error();
            ensure!(response.attribute("id") == id, "{response:?}");
            ensure!(error.is_some_and(|(it, _)| it == condition), "{response:?}");
            anyhow::Ok(())
        };
        let mut other = cluster[0].connect("other.host.test")?;
        host.send_message(USER, GATEWAY, "nobody")?;
        expect_error("nobody", "remote-server-timeout")?;
        // The server can neither write to other components nor send in their names.
        let astray = format!("<message from='{USER}' to='other.host.test' id='1'/>");
        let forged = format!("<message from='other.host.test' to='{GATEWAY}' id='2'/>");
        host.send(GATEWAY, &(astray + &forged))?;
        expect_error("1", "remote-server-not-found")?;
        expect_error("2", "not-allowed")?;
        host.send_message(USER, GATEWAY, "still")?;
        expect_error("still", "remote-server-timeout")?;
        ensure!(other.receive_within(MOMENT)?.is_none());
        ensure!(
            host.stream_errors().is_empty(),
            "{:?}",
            host.stream_errors()
        );
        Ok(())
    })
}

#[test]
fn contract_u5_every_instance_learns_what_the_server_has_granted() -> Result<()> {
    simulate!();
    let grant = format!(
        "<message from='host.test' to='{GATEWAY}' id='g'><privilege xmlns='urn:xmpp:privilege:2'>\
         <perm access='roster' type='both'/></privilege></message>"
    );
    let host = Host::start(&grant)?;
    start(2, &host)?.run(|cluster| {
        let expect_grant = |node: usize| {
            let mut instance = cluster[node].connect(GATEWAY)?;
            let received = instance.receive()?;
            ensure!(received.child("privilege").is_some(), "{received:?}");
            ensure!(instance.receive_within(MOMENT)?.is_none(), "twice");
            anyhow::Ok(instance)
        };
        let mut first = expect_grant(0)?;
        // A grant that is quoted in an error grants nothing.
        let quoted = grant
            .replace("id='g'", "type='error'")
            .replace("both", "none");
        host.send(GATEWAY, &quoted)?;
        ensure!(first.receive()?.attribute("type") == "error");
        let _second = expect_grant(1)?;
        // The server sends the grant again after a reconnect.
        host.hang_up()?;
        while first.receive()?.child("reset").is_none() {}
        expect_grant(0).map(drop)
    })
}

#[test]
fn contract_u1_stanzas_sent_while_the_server_restarts_arrive() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(2, &host)?.run(|cluster| {
        let mut gateway = cluster[0].connect(GATEWAY)?;
        gateway.send_message(USER, "before")?;
        ensure!(host.receive()?.body() == "before");
        host.hang_up()?;
        thread::sleep(MOMENT / 10);
        for number in 0..20 {
            gateway.send_message(USER, &number.to_string())?;
        }
        for number in 0..20 {
            let received = host.receive()?;
            ensure!(received.body() == number.to_string(), "{received:?}");
        }
        Ok(())
    })
}

#[test]
fn contract_u7_a_stanza_with_the_id_of_a_probe_is_routed_both_ways() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(1, &host)?.run(|cluster| {
        let mut gateway = cluster[0].connect(GATEWAY)?;
        let id = "switchyard-probe-0123456789abcdef-0";
        let probe =
            |from, to| format!("<message type='headline' id='{id}' from='{from}' to='{to}'/>");
        host.send(GATEWAY, &probe(USER, GATEWAY))?;
        ensure!(gateway.receive()?.attribute("id") == id);
        gateway.send(&probe(GATEWAY, USER))?;
        ensure!(host.receive()?.attribute("id") == id);
        Ok(())
    })
}
