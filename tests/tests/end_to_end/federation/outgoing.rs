//! Outbound streams to servers that misbehave (contract F).

use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use switchyard_tests::foreign::ACKNOWLEDGED;
use switchyard_tests::os::Instant;
use switchyard_tests::{PortBlock, RemoteBehaviour, RemoteServer, TIMEOUT, eventually};

use super::fixture::{OWN, PLAIN, start, start_nodes, with};

#[test]
fn contract_f8_each_stanza_for_a_remote_domain_has_an_outcome() -> Result<()> {
    simulate!();
    let distrustful = RemoteServer::start("distrustful.test", RemoteBehaviour::RejectsKeys)?;
    let curt = RemoteServer::start("curt.test", RemoteBehaviour::ClosesAtOnce)?;
    with(&[&distrustful, &curt], |_, own| {
        for (to, condition, kind) in [
            ("a@distrustful.test", "remote-server-timeout", "wait"),
            ("a@curt.test", "remote-server-timeout", "wait"),
            ("a@evil.test", "not-allowed", "cancel"),
            // A local domain without a component (contract F7).
            (
                "a@nobody.router.example",
                "remote-server-not-found",
                "cancel",
            ),
        ] {
            for id in ["1", "2"] {
                own.send_message(to, id)?;
                let found = own.receive_error(id, condition, kind);
                found.map_err(|error| error.context(to))?;
            }
        }
        Ok(())
    })
}

/// Acknowledged stanzas count as delivered. The rest are uncertain: they bounce, and are not
/// resent.
#[test]
fn contract_f8_unacknowledged_stanzas_bounce_once() -> Result<()> {
    simulate!();
    let forgetful = RemoteServer::start("forgetful.test", RemoteBehaviour::PartialAcks)?;
    with(&[&forgetful], |_, own| {
        for id in 0..2 * ACKNOWLEDGED {
            own.send_message("a@forgetful.test", &id.to_string())?;
        }
        for id in 0..2 * ACKNOWLEDGED {
            ensure!(forgetful.receive()?.body() == id.to_string());
        }
        for id in ACKNOWLEDGED..2 * ACKNOWLEDGED {
            own.receive_error(&id.to_string(), "remote-server-timeout", "wait")?;
        }
        // This uses a new stream, on which nothing is resent.
        own.send_message("a@forgetful.test", "later")?;
        ensure!(forgetful.receive()?.body() == "later");
        ensure!(
            own.receive_within(Duration::from_millis(200))?.is_none(),
            "answered twice"
        );
        Ok(())
    })
}

/// The server hangs, and there is no other node on which the component could get the bounces.
#[test]
fn contract_f8_s12_a_stopping_node_bounces_unacknowledged_stanzas() -> Result<()> {
    simulate!();
    let hanging = RemoteServer::start("hanging.test", RemoteBehaviour::PartialAcks)?;
    with(&[&hanging], |cluster, own| {
        for id in 0..2 * ACKNOWLEDGED - 1 {
            own.send_message("a@hanging.test", &id.to_string())?;
        }
        for id in 0..2 * ACKNOWLEDGED - 1 {
            ensure!(hanging.receive()?.body() == id.to_string());
        }
        cluster[0].signal(Signal::TERM)?;
        for id in ACKNOWLEDGED..2 * ACKNOWLEDGED - 1 {
            own.receive_error(&id.to_string(), "remote-server-timeout", "wait")?;
        }
        own.receive_stream_error("system-shutdown")?;
        cluster[0].wait_exit().map(drop)
    })
}

/// A server may close a stream at any time, and later stanzas use a new one. Without
/// acknowledgements, stanzas written at that moment are lost, but none bounces.
#[test]
fn contract_f4_a_stream_that_ends_costs_nothing() -> Result<()> {
    simulate!();
    let leaving = RemoteServer::start("leaving.test", RemoteBehaviour::ClosesAfterStanza)?;
    with(&[&leaving], |_, own| {
        let (mut sent, mut streams, mut last) = (0, 0, None);
        while streams < 5 {
            ensure!(sent < 5000, "{streams} streams");
            own.send_message("a@leaving.test", &sent.to_string())?;
            sent += 1;
            if let Some(received) = leaving.receive_within(Duration::from_millis(20)) {
                let received: u32 = received.body().parse()?;
                ensure!(last < Some(received), "{received} behind {last:?}");
                (last, streams) = (Some(received), streams + 1);
            }
        }
        ensure!(
            own.receive_within(Duration::from_millis(200))?.is_none(),
            "refused"
        );
        Ok(())
    })
}

/// An attacker on the path can strip `<starttls/>`, which would skip the certificate check.
#[test]
fn contract_f5_a_certificate_that_is_wanted_cannot_be_left_out() -> Result<()> {
    simulate!();
    let plain = RemoteServer::start("plain.test", RemoteBehaviour::Normal)?;
    start(&[&plain], PLAIN)?.run(|cluster| {
        let wanted = "[s2s.outgoing.tls]\nmode = \"starttls\"\nverify_mode = \"peer\"";
        cluster[0].reload(|text| {
            text.replace(
                "[s2s.outgoing.tls]\nmode = \"starttls\"\nverify_mode = \"none\"",
                wanted,
            )
        })?;
        let mut own = cluster[0].connect(OWN)?;
        cluster[0].wait_for_log("Configuration reloaded")?;
        own.send_message("a@plain.test", "secret")?;
        own.receive_error("secret", "remote-server-timeout", "wait")?;
        let tested = cluster[0].switchyard(&["s2s", "test", "plain.test"])?;
        ensure!(
            tested.stdout.contains("TLS             FAILED"),
            "{tested:?}"
        );
        Ok(())
    })
}

#[test]
fn contract_f4_a_server_that_is_back_is_reached_soon() -> Result<()> {
    simulate!();
    let absent = RemoteServer::start("absent.test", RemoteBehaviour::ClosesAtOnce)?;
    let ports = PortBlock::reserve()?;
    let address = ports.address(0);
    let line = absent.line().replace(
        &absent.address().port().to_string(),
        &address.port().to_string(),
    );
    start(&[&absent], PLAIN)?.run(|cluster| {
        cluster[0].reload(|text| text.replace(&absent.line(), &line))?;
        let mut own = cluster[0].connect(OWN)?;
        let mut send = |id: &str| -> Result<()> {
            own.send_message("a@absent.test", id)?;
            own.receive_error(id, "remote-server-timeout", "wait")
                .map(drop)
        };
        eventually("the reload", TIMEOUT, || {
            send("early")?;
            let status = cluster[0].switchyard(&["s2s", "status"])?.stdout;
            ensure!(status.contains("refused"), "{status}");
            Ok(())
        })?;
        let back = RemoteServer::listen("absent.test", RemoteBehaviour::Normal, address)?;
        let start = Instant::now();
        loop {
            own.send_message("a@absent.test", "late")?;
            match own.receive_within(Duration::from_millis(300))? {
                Some(_) => ensure!(start.elapsed() < Duration::from_secs(15), "not reached"),
                None => break,
            }
        }
        ensure!(back.receive()?.body() == "late");
        Ok(())
    })
}

#[test]
fn contract_a3_an_operator_sees_streams_and_what_is_wrong_with_a_server() -> Result<()> {
    simulate!();
    let friend = RemoteServer::start("friend.test", RemoteBehaviour::Normal)?;
    let distrustful = RemoteServer::start("distrustful.test", RemoteBehaviour::RejectsKeys)?;
    start_nodes(2, &[&friend, &distrustful], PLAIN)?.run(|cluster| {
        let mut own = cluster[0].connect(OWN)?;
        own.send_message("a@friend.test", "1")?;
        friend.receive()?;
        own.send_message("a@distrustful.test", "2")?;
        own.receive_error("2", "remote-server-timeout", "wait")?;
        let mut stream = friend.connect(cluster[1].config().spare, OWN)?;
        stream.prove()?;
        // Every node reports the same streams.
        for node in &cluster[..] {
            let status = node.query(&["s2s", "status"])?;
            let row = |at: usize| {
                let row = &status["streams"][at];
                let keys = ["domain", "direction", "own", "node", "state", "proof"];
                keys.map(|key| row[key].as_str().unwrap_or_default().to_owned())
                    .join(" ")
            };
            ensure!(
                row(0) == format!("distrustful.test to {OWN} node1 failed "),
                "{status}"
            );
            ensure!(
                row(1) == format!("friend.test to {OWN} node1 open dialback"),
                "{status}"
            );
            ensure!(
                row(2) == "friend.test from  node2 open dialback",
                "{status}"
            );
            let why = status["streams"][0]["failure"].as_str();
            ensure!(
                why.is_some_and(|why| why.contains("dialback key was rejected")),
                "{status}"
            );
        }
        for (domain, code, said) in [
            ("friend.test", 0, "authentication  ok"),
            ("distrustful.test", 1, "authentication  FAILED"),
            ("evil.test", 1, "policy          FAILED"),
        ] {
            let tested = cluster[1].switchyard(&["s2s", "test", domain, "--from", OWN])?;
            ensure!(
                tested.code == code && tested.stdout.contains(said),
                "{domain}: {tested:?}"
            );
        }
        let tested =
            cluster[1].switchyard(&["s2s", "test", "friend.test", "--from", "nobody.test"])?;
        ensure!(
            tested.code == 1 && tested.stderr.contains("nobody.test is not a local domain"),
            "{tested:?}"
        );
        Ok(())
    })
}

/// Servers that accept connections and never read do not delay stanzas for other servers.
#[test]
fn contract_f9_servers_that_hang_delay_nobody() -> Result<()> {
    simulate!();
    const HUNG: usize = 100;
    let friend = RemoteServer::start("friend.test", RemoteBehaviour::Normal)?;
    let hung = RemoteServer::start("hung.test", RemoteBehaviour::Hung)?;
    let deaf = RemoteServer::start("deaf.test", RemoteBehaviour::NeverReads)?;
    let at = |server: &RemoteServer, name: String| {
        server.line().replace(".test\"", &format!("{name}.test\""))
    };
    let mut lines: Vec<String> = (0..HUNG).map(|n| at(&hung, n.to_string())).collect();
    lines.extend((0..HUNG).map(|n| at(&deaf, n.to_string())));
    start(&[&friend], PLAIN)?.run(|cluster| {
        let all = format!("address = [{}, ", lines.join(", "));
        cluster[0].reload(|text| text.replacen("address = [", &all, 1))?;
        let mut own = cluster[0].connect(OWN)?;
        let body = "x".repeat(10_000);
        let start = Instant::now();
        for round in 0..10 {
            for n in 0..HUNG {
                for name in ["hung", "deaf"] {
                    own.send(&format!("<message from='a@{OWN}' to='a@{name}{n}.test' type='headline'><body>{body}</body></message>"))?;
                }
            }
            own.send_message("a@friend.test", &round.to_string())?;
            ensure!(friend.receive()?.body() == round.to_string());
        }
        ensure!(start.elapsed() < TIMEOUT, "{:?}", start.elapsed());
        Ok(())
    })
}
