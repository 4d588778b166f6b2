//! The server of an uplink fails, and components and operators learn of it (contract U7, U8, A7).

use std::time::Duration;

use anyhow::{Result, ensure};
use switchyard_tests::os::Instant;
use switchyard_tests::{
    Cluster, Component, Host, HostFailure, Listener, Node, SECRET, SecondConnection, TIMEOUT, cli,
    eventually, http,
};

use crate::simulated::simulated;
use crate::uplinks::holder;

pub(crate) const GATEWAY: &str = "gateway.host.test";
pub(crate) const USER: &str = "romeo@host.test";

fn start(nodes: usize, uplinks: &str) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(nodes)?;
    for node in &mut cluster[..] {
        node.configure(|config| uplinks.clone_into(&mut config.more))?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

fn declaration(host: &Host) -> String {
    let server = host.address();
    format!("[[component]]\ndomain = '{GATEWAY}'\npassword = '{SECRET}'\nserver = '{server}'\n")
}

/// Waits until `health --domain` exits with `code` and prints `words`.
pub(crate) fn wait_for_health(node: &Node, code: i32, words: &str) -> Result<()> {
    let address = node.config().http.to_string();
    eventually(words, TIMEOUT, || {
        let health = cli::run(["health", "--http", &address, "--domain", GATEWAY])?;
        let printed = format!("{}{}", health.stdout, health.stderr);
        ensure!(health.code == code && printed.contains(words), "{health:?}");
        Ok(())
    })
}

fn expect_refusal(node: &Node) -> Result<()> {
    let handshaking = Component::open(node.listener(Listener::Disconnect), GATEWAY, "")?;
    let text = handshaking
        .send_digest(SECRET)?
        .receive_stream_error("policy-violation")?;
    ensure!(text.contains("uplink"), "{text}");
    Ok(())
}

#[test]
fn contract_u7_a_server_that_reads_without_handling_is_redialled_and_the_stanzas_bounce()
-> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(2, &host.uplink(GATEWAY))?.run(|cluster| {
        let holder = holder(cluster)?;
        // The second instance's stanzas cross a link.
        let mut instances = [
            cluster[holder].connect(GATEWAY)?,
            cluster[1 - holder].connect(GATEWAY)?,
        ];
        instances[0].send_message(USER, "handled")?;
        ensure!(host.receive()?.body() == "handled");
        host.wait_for_probes()?;
        host.fail(HostFailure::Discarding);
        for instance in &mut instances {
            instance.send(&format!(
                "<iq type='get' id='lost' from='{GATEWAY}' to='{USER}'><query xmlns='urn:x'/></iq>"
            ))?;
        }
        for instance in &mut instances {
            let bounce = instance.receive_within(TIMEOUT * 2)?;
            let is_it = |it: &switchyard_tests::Element| {
                it.attribute("id") == "lost"
                    && it.stanza_error() == Some(("remote-server-timeout", "wait"))
            };
            ensure!(bounce.as_ref().is_some_and(is_it), "{bounce:?}");
        }
        cluster[holder].wait_for_log("stopped responding")?;
        host.fail(HostFailure::None);
        host.wait_for(GATEWAY, 2)
    })
}

#[test]
fn contract_u7_probes_that_return_on_another_domains_connection_count_and_reach_no_component()
-> Result<()> {
    simulate!();
    let host = Host::start_with("", SecondConnection::Share)?;
    host.fail(HostFailure::Spreading);
    // With six domains, both nodes are likely to hold some.
    let siblings: String = (0..5)
        .map(|it| host.uplink(&format!("{it}.host.test")))
        .collect();
    start(2, &(host.uplink(GATEWAY) + &siblings))?.run(|cluster| {
        host.wait_for(GATEWAY, 6)?;
        let mut gateway = cluster[0].connect(GATEWAY)?;
        gateway.send_message(USER, &"x".repeat(40_000))?;
        host.receive()?;
        for _ in 0..10 {
            host.wait_for_probes()?;
        }
        eventually("the message to be confirmed", TIMEOUT, || {
            for node in cluster.iter() {
                ensure!(http::metric(node.config().http, "switchyard_outbox_bytes")? == 0);
            }
            Ok(())
        })?;
        host.send_message(USER, GATEWAY, "first")?;
        gateway.receive_message("first")?;
        let warnings: Vec<_> = cluster
            .iter()
            .map(|it| it.log().matches("global_routes: false").count())
            .collect();
        ensure!(warnings.iter().max() == Some(&1), "{warnings:?}");
        ensure!(
            cluster
                .iter()
                .all(|it| !it.log().contains("unroutable") && !it.log().contains("losing"))
        );
        Ok(())
    })
}

#[test]
fn contract_u9_a_server_that_returns_no_probes_is_reported_until_one_returns() -> Result<()> {
    simulate!();
    const WORDS: &str = "returns no probes";
    let host = Host::start("")?;
    host.fail(HostFailure::IgnoringProbes);
    start(2, &host.uplink(GATEWAY))?.run(|cluster| {
        let holder = holder(cluster)?;
        let (holder, other) = (&cluster[holder], &cluster[1 - holder]);
        let wait_for_reports = |expected: bool| {
            eventually("the reports to agree", TIMEOUT * 2, || {
                for command in [
                    &["s2s", "status"][..],
                    &["s2s", "status", "--json"],
                    &["cluster", "status"],
                ] {
                    let printed = other.switchyard(command)?.stdout;
                    ensure!(printed.contains(WORDS) == expected, "{printed}");
                    ensure!(!printed.contains("previous connection"), "{printed}");
                }
                let name = "switchyard_domain_uplink_probes_ignored";
                ensure!(http::metric(holder.config().http, name)? == u64::from(expected));
                Ok(())
            })
        };
        let _gateway = other.connect(GATEWAY)?;
        wait_for_reports(true)?;
        holder.wait_for_log("Uplink server returns no probes")?;
        wait_for_health(holder, 0, "ready")?;
        host.return_ignored_probe(GATEWAY)?;
        wait_for_reports(false)?;
        holder.wait_for_log("returns probes now")?;
        host.wait_for(GATEWAY, 1)
    })
}

#[test]
fn contract_u8_a7_components_and_operators_learn_that_a_required_uplink_is_down() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    host.fail(HostFailure::Down);
    start(
        2,
        &(host.uplink(GATEWAY) + "required = true\nhold = 1500\n"),
    )?
    .run(|cluster| {
        let metric = |name: &str| {
            http::metric(
                cluster[1].config().http,
                &format!("switchyard_domain_{name}"),
            )
        };
        cluster.iter().try_for_each(expect_refusal)?;
        ensure!(
            (
                metric("instances")?,
                metric("uplink_open")?,
                metric("uplink_reconnects_total")?
            ) == (0, 0, 0)
        );
        for outage in 0..2 {
            wait_for_health(&cluster[1], 1, "is down")?;
            eventually("a warning", TIMEOUT, || {
                let status = cluster[0].cluster(&["status"])?;
                ensure!(
                    status.code == 0 && status.stdout.contains("warning: the uplink of"),
                    "{status:?}"
                );
                Ok(())
            })?;
            let top = cluster[0].switchyard(&["top", "--once"])?.stdout;
            ensure!(
                top.contains("1 connection down") && top.contains("gateway."),
                "{top}"
            );
            host.fail(HostFailure::None);
            holder(cluster)?;
            wait_for_health(&cluster[1], 1, "no connected instance")?;
            let mut gateway = cluster[outage].connect(GATEWAY)?;
            wait_for_health(&cluster[1], 0, "ready")?;
            ensure!((metric("instances")?, metric("uplink_open")?) == (1, 1));
            eventually("the reconnects to be counted", TIMEOUT, || {
                ensure!(
                    [
                        metric("reconnects_total")?,
                        metric("uplink_reconnects_total")?
                    ] == [outage as u64; 2]
                );
                Ok(())
            })?;
            host.fail(HostFailure::Down);
            host.hang_up()?;
            let text = gateway.receive_stream_error("reset")?;
            ensure!(text.contains("uplink"), "{text}");
            expect_refusal(&cluster[outage])?;
        }
        cluster[0].connect("unrelated.test").map(drop)
    })
}

#[test]
fn contract_u8_without_required_stanzas_bounce_after_the_hold_and_the_component_stays() -> Result<()>
{
    simulate!();
    let host = Host::start("")?;
    host.fail(HostFailure::Down);
    start(1, &(host.uplink(GATEWAY) + "hold = 0\n"))?.run(|cluster| {
        let mut gateway = cluster[0].connect(GATEWAY)?;
        gateway.send_message(USER, "early")?;
        let bounce = gateway.receive_within(TIMEOUT / 2)?;
        ensure!(
            bounce.is_some_and(|it| it.stanza_error().is_some()),
            "the default hold applies"
        );
        host.fail(HostFailure::None);
        holder(cluster)?;
        gateway.send_message(USER, "late")?;
        ensure!(host.receive()?.body() == "late");
        Ok(())
    })
}

#[test]
fn contract_a7_bidirectional_controls_in_a_servers_error_are_escaped() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(1, &host.uplink(GATEWAY))?.run(|cluster| {
        holder(cluster)?;
        let streams = "xmlns='urn:ietf:params:xml:ns:xmpp-streams'";
        host.send(
            GATEWAY,
            &format!(
                "<stream:error><reset {streams}/><text {streams}>a\u{202e}b</text></stream:error>"
            ),
        )?;
        cluster[0].wait_for_log("Uplink has ended")?;
        let status = cluster[0].query(&["s2s", "status"])?;
        let failure = status["streams"][0]["failure"].as_str();
        ensure!(
            failure.is_some_and(|it| it.ends_with("a\\u202eb")),
            "{status}"
        );
        Ok(())
    })
}

/// Takes the peers of a gateway's node away, the uplink's holder last. Returns how long the gateway then stays connected.
fn time_until_reset(mut remove: impl FnMut(&mut Node) -> Result<()>) -> Result<Duration> {
    let host = Host::start("")?;
    let mut cluster = start(3, &(host.uplink(GATEWAY) + "required = true\n"))?;
    let alone = (holder(&cluster)? + 1) % 3;
    let mut gateway = cluster[alone].connect(GATEWAY)?;
    for offset in [1, 2] {
        remove(&mut cluster[(alone + offset) % 3])?;
    }
    let since = Instant::now();
    let error = gateway.receive_within(2 * TIMEOUT)?;
    ensure!(
        error.as_ref().is_some_and(|it| it.child("reset").is_some()),
        "{error:?}"
    );
    Ok(since.elapsed())
}

#[test]
fn contract_u8_a_node_that_may_be_cut_off_sends_its_components_to_the_others() -> Result<()> {
    simulated(|| {
        let time = time_until_reset(|peer| peer.pause())?;
        ensure!((15..22).contains(&time.as_secs()), "{time:?}");
        Ok(())
    })
}

#[test]
fn contract_a9_status_warns_as_soon_as_the_holder_leaves_it_without_a_response() -> Result<()> {
    simulated(|| {
        let host = Host::start("")?;
        start(3, &declaration(&host))?.run(|cluster| {
            let holder = holder(cluster)?;
            let asked = &cluster[(holder + 1) % 3];
            let _gateway = asked.connect(GATEWAY)?;
            let warns = || {
                anyhow::Ok(
                    asked
                        .switchyard(&["status", "--json"])?
                        .stdout
                        .contains("carries its traffic"),
                )
            };
            ensure!(!warns()?);
            cluster[holder].pause()?;
            ensure!(warns()?);
            cluster[holder].resume()?;
            eventually("the warning to end", TIMEOUT, || {
                ensure!(!warns()?);
                Ok(())
            })
        })
    })
}
