//! Cases in which s2s must neither lose stanzas nor stay silent (contract F8, R6).

use anyhow::{Result, ensure};
use switchyard_tests::{RemoteBehaviour, RemoteServer};

use super::fixture::{OWN, PLAIN, port, start_nodes, with};

#[test]
fn contract_f8_a_server_that_announces_no_limit_gets_the_default_or_the_configured_one()
-> Result<()> {
    simulate!();
    let servers = [
        RemoteServer::start("one.test", RemoteBehaviour::Normal)?,
        RemoteServer::start("two.test", RemoteBehaviour::Normal)?,
    ];
    with(&[&servers[0], &servers[1]], |cluster, own| {
        let mut check = |server: &RemoteServer, to: &str, limit: usize| {
            for (id, size) in [("long", limit), ("short", limit - 200)] {
                own.send(&format!(
                    "<message from='{OWN}' to='{to}' id='{id}'><body>{}</body></message>",
                    "x".repeat(size)
                ))?;
            }
            own.receive_error("long", "policy-violation", "modify")?;
            ensure!(server.receive()?.attribute("id") == "short");
            Ok(())
        };
        check(&servers[0], "one.test", 500_000)?;
        cluster[0].reload(|text| {
            text.replace(
                "[s2s.outgoing]\n",
                "[s2s.outgoing]\nmax_stanza_size = 20000\n",
            )
        })?;
        cluster[0].wait_for_log("Configuration reloaded")?;
        check(&servers[1], "two.test", 20_000)
    })
}

#[test]
fn contract_f3_a_stanza_for_a_domain_that_we_never_had_is_bounced() -> Result<()> {
    simulate!();
    let friend = RemoteServer::start("friend.test", RemoteBehaviour::Normal)?;
    with(&[&friend], |cluster, own| {
        let mut stream = friend.connect(port(cluster), OWN)?;
        stream.prove()?;
        stream.send(&format!(
            "<message from='a@friend.test' to='u@never.test' id='1'/><message from='a@friend.test' to='{OWN}'><body>2</body></message>"
        ))?;
        let bounce = friend.receive()?;
        ensure!(
            bounce.stanza_error() == Some(("remote-server-not-found", "cancel")),
            "{bounce:?}"
        );
        ensure!(
            [bounce.attribute("id"), bounce.attribute("from")] == ["1", OWN],
            "{bounce:?}"
        );
        own.receive_message("2").map(drop)
    })
}

#[test]
fn contract_r6_open_streams_work_without_quorum() -> Result<()> {
    simulate!();
    let friend = RemoteServer::start("friend.test", RemoteBehaviour::Normal)?;
    start_nodes(3, &[&friend], PLAIN)?.run(|cluster| {
        let mut own = cluster[0].connect(OWN)?;
        let mut stream = friend.connect(port(cluster), OWN)?;
        stream.prove()?;
        for _ in 0..2 {
            own.send_message("a@friend.test", "out")?;
            ensure!(friend.receive()?.body() == "out");
            stream.send(&format!(
                "<message from='a@friend.test' to='{OWN}'><body>in</body></message>"
            ))?;
            own.receive_message("in")?;
            cluster[1].kill();
            cluster[2].kill();
            own.send_message("evil.test", "new")?;
            own.receive_error("new", "remote-server-timeout", "wait")?;
        }
        Ok(())
    })
}
