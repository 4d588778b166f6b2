//! A second event comes before the cluster has recovered from the first.

mod handovers;
mod server_outages;
mod stalled_disks;
mod stopping_nodes;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::{Instant, mpsc, thread};
use switchyard_tests::simulation::Machine;
use switchyard_tests::{Cluster, Component, Host, HostFailure, SECRET, SecondConnection};

use crate::resumable::Resumable;
use crate::simulated::{simulated, simulated_seeds};
use crate::uplinks::holder;

const GATEWAY: &str = "gateway.host.test";
const USER: &str = "romeo@host.test";
const SECOND: Duration = Duration::from_secs(1);

fn start(nodes: usize, host: &Host) -> Result<Cluster> {
    start_with_hold(nodes, host, 15 * SECOND)
}

fn start_with_hold(nodes: usize, host: &Host, hold: Duration) -> Result<Cluster> {
    start_prepared(Cluster::prepare(nodes)?, host, hold)
}

fn start_prepared(mut cluster: Cluster, host: &Host, hold: Duration) -> Result<Cluster> {
    for node in &mut cluster[..] {
        node.configure(|config| {
            let (ip, port) = (config.spare.ip(), config.spare.port());
            config.more = format!(
                "[[listen.component]]\nip_address = '{ip}'\nport = {port}\n\
                 password = '{SECRET}'\nhold = {}\n",
                hold.as_millis()
            ) + &host.uplink(GATEWAY);
        })?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

/// The server restarts between two messages for an absent gateway, and another node gets the uplink.
/// Returns the old and the new holder.
fn queue_on_two_nodes(cluster: &Cluster, host: &Host) -> Result<(usize, usize)> {
    let old = holder(cluster)?;
    Component::connect(cluster[old].config().spare, GATEWAY)?.close()?;
    host.send_message(USER, GATEWAY, "first")?;
    host.wait_for_probes()?;
    host.fail(HostFailure::Down);
    host.hang_up()?;
    thread::sleep(SECOND);
    let drained = cluster[old].cluster(&["drain", cluster[old].name()])?;
    ensure!(drained.code == 0, "{drained:?}");
    host.fail(HostFailure::None);
    host.wait_for(GATEWAY, 2)?;
    host.send_message(USER, GATEWAY, "second")?;
    let bounce = host.receive_within(SECOND / 2);
    ensure!(bounce.is_none(), "{bounce:?}");
    Ok((old, holder(cluster)?))
}

fn expect_bounce(host: &Host, id: &str, timeout: Duration) -> Result<()> {
    let bounce = host.receive_within(timeout).context("no bounce")?;
    ensure!(
        bounce.attribute("id") == id && bounce.stanza_error().is_some(),
        "{bounce:?}"
    );
    Ok(())
}

/// A server that does not share its machine with the test's components.
pub(crate) fn start_host_on(machine: Machine, second: SecondConnection) -> Result<Host> {
    let (started, host) = mpsc::channel();
    machine.spawn("server", move || {
        let _ = started.send(Host::start_with("", second));
        loop {
            thread::sleep(3600 * SECOND);
        }
    });
    host.recv_timeout(SECOND)?
}

/// A failure before the acknowledgement would bounce a stanza that has arrived.
#[test]
fn contract_c5_a_stanza_for_a_local_uplink_is_acknowledged_soon_after_its_arrival() -> Result<()> {
    simulated(|| {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start(3, &host)?.run(|cluster| {
            let address = cluster[holder(cluster)?].config().spare;
            let mut gateway = Resumable::connect(address, GATEWAY)?;
            for _ in 0..5 {
                thread::sleep(SECOND * 13 / 10);
                gateway.send(&[format!("<message from='{GATEWAY}' to='{USER}'/>")])?;
                let since = Instant::now();
                gateway.wait_for_acknowledgement()?;
                ensure!(since.elapsed() < SECOND / 10, "{:?}", since.elapsed());
                host.receive_within(SECOND).context("nothing arrived")?;
            }
            Ok(())
        })
    })
}

#[test]
fn contract_r7_a_first_stanza_for_the_uplinks_server_needs_no_quorum() -> Result<()> {
    simulated_seeds(3, || {
        let host = Host::start("")?;
        start(3, &host)?.run(|cluster| {
            let holder = holder(cluster)?;
            let mut gateway = cluster[holder].connect(GATEWAY)?;
            for offset in [1, 2] {
                cluster[(holder + offset) % 3].kill();
            }
            gateway.send_message(USER, "first")?;
            let received = host.receive_within(6 * SECOND).context("nothing arrived")?;
            ensure!(received.body() == "first", "{received:?}");
            gateway.send_message("unknown.test", "second")?;
            ensure!(gateway.receive()?.stanza_error().is_some());
            Ok(())
        })
    })
}

/// After 3 seconds of loss, TCP would retransmit only after more than 6.
#[test]
fn a_reboot_restores_the_quorum_without_waiting_for_tcp_to_retransmit() -> Result<()> {
    simulated_seeds(3, || {
        Cluster::start(3)?.run(|cluster| {
            let leader = cluster.leader()?;
            let [first, second] = [1, 2].map(|offset| (leader + offset) % 3);
            cluster[first].kill();
            let (machine, since) = (Machine::named(cluster[second].name()), Instant::now());
            machine.power_off();
            cluster[second].kill();
            // The leader's log is now the longer one, so the other node cannot win an election.
            ensure!(cluster[leader].connect("early.test").is_err());
            thread::sleep((SECOND * 38 / 10).saturating_sub(since.elapsed()));
            machine.power_on();
            cluster[second].start()?;
            while cluster[leader].connect("bot.test").is_err() && since.elapsed() < 10 * SECOND {
                thread::sleep(SECOND / 10);
            }
            ensure!(since.elapsed() < 6 * SECOND, "{:?}", since.elapsed());
            Ok(())
        })
    })
}

/// The rebooted machine resets the old connections, as a peer with TLS resets a plaintext one.
#[test]
fn a_quick_reboot_is_not_reported_as_a_protocol_mismatch() -> Result<()> {
    simulated_seeds(3, || {
        Cluster::start(3)?.run(|cluster| {
            // A node probes its peers when it doubts its quorum.
            let leader = cluster.leader()?;
            cluster[(leader + 2) % 3].kill();
            for tenths in (6..30).step_by(2) {
                let node = (leader + 1) % 3;
                let machine = Machine::named(cluster[node].name());
                machine.power_off();
                cluster[node].kill();
                thread::sleep(SECOND * tenths / 10);
                machine.power_on();
                cluster[node].start()?;
                cluster[node].wait_ready()?;
                thread::sleep(3 * SECOND);
            }
            ensure!(
                !cluster
                    .iter()
                    .any(|node| node.log().contains("protocol mismatch"))
            );
            Ok(())
        })
    })
}
