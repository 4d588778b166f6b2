//! Idle domains add no work. These tests count bytes and polls of tasks in simulated time.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::thread;
use switchyard_tests::simulation::{Process, elapsed, network};
use switchyard_tests::{Cluster, Component, Host, SECRET, TIMEOUT};

use super::{reload, start, table};
use crate::simulated::simulated;

const DOMAINS: usize = 60;
/// A multiple of the intervals of the comparison of settings and of an uplink's probes.
const PERIOD: Duration = Duration::from_secs(15);
const LOGINS: u32 = 10;

fn domain(number: usize) -> String {
    format!("c{number}.host.test")
}

fn tables(keys: &str) -> String {
    let table = |number| table(&domain(number), &format!("{SECRET:?}"), keys);
    (0..DOMAINS).map(table).collect()
}

/// The bytes that the first node sends to the second in a [`PERIOD`], after one to settle.
fn idle_bytes(cluster: &Cluster) -> Result<u64> {
    let [from, to] = [0, 1].map(|node: usize| network().machine_at(cluster[node].config().peers));
    let (from, to) = from.zip(to).context("a node does not listen")?;
    thread::sleep(PERIOD);
    let before = network().bytes_sent(from, to);
    thread::sleep(PERIOD);
    Ok(network().bytes_sent(from, to) - before)
}

/// The polls in a [`PERIOD`] in which a component logs in and out `logins` times.
fn polls(cluster: &Cluster, logins: u32) -> Result<u64> {
    let total = || Process::total_polls().context("Tokio counts no polls");
    let (before, start) = (total()?, elapsed());
    for _ in 0..logins {
        cluster[0].connect("visitor.test")?.close()?;
        thread::sleep(PERIOD / logins / 2);
    }
    thread::sleep((start + PERIOD).saturating_sub(elapsed()));
    Ok(total()? - before)
}

fn reply_to_ping(component: &mut Component) -> Result<()> {
    let ping = component.receive_within(TIMEOUT)?.context("no ping")?;
    let [id, from, to] = ["id", "to", "from"].map(|name| ping.attribute(name));
    component.send(&format!(
        "<iq type='result' id='{id}' from='{from}' to='{to}'/>"
    ))
}

#[test]
fn contract_a6_tables_add_no_idle_traffic_once_the_files_agree() -> Result<()> {
    simulated(|| {
        start(2, "")?.run(|cluster| {
            let without = idle_bytes(cluster)?;
            for (node, differs) in [(0, true), (1, false)] {
                reload(&cluster[node], "", &tables(""))?;
                let with = idle_bytes(cluster)?;
                ensure!(
                    differs || with * 10 <= without * 12,
                    "{with} bytes, and {without} without tables"
                );
                let status = cluster[1].cluster(&["status"])?.stdout;
                ensure!(
                    status.contains("configuration differs") == differs,
                    "{status}"
                );
            }
            Ok(())
        })
    })
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS overrides .cargo/config.toml")]
fn contract_g3_a_login_wakes_no_uplink_of_another_domain() -> Result<()> {
    simulated(|| {
        let host = Host::start("")?;
        start(2, "")?.run(|cluster| {
            let polls_of_logins = || {
                thread::sleep(PERIOD);
                anyhow::Ok(polls(cluster, LOGINS)?.saturating_sub(polls(cluster, 0)?))
            };
            let alone = polls_of_logins()?;
            for node in cluster.iter() {
                reload(node, "", &tables(&format!("server = '{}'", host.address())))?;
            }
            host.wait_for(&domain(0), DOMAINS as u64)?;
            let beside = polls_of_logins()?;
            ensure!(
                beside * 2 <= alone * 3,
                "{beside} polls, and {alone} without uplinks"
            );
            Ok(())
        })
    })
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS overrides .cargo/config.toml")]
fn contract_b6_idle_instances_sleep_until_a_copy_or_a_reload_calls_for_pings() -> Result<()> {
    simulated(|| {
        start(1, &tables(""))?.run(|cluster| {
            let (node, without) = (&cluster[0], polls(cluster, 0)?);
            let components = (0..DOMAINS).map(|number| node.connect(&domain(number)));
            let mut components = components.collect::<Result<Vec<_>>>()?;
            for receiver in [1, 2] {
                components[0].send_message(&domain(receiver), "hello")?;
            }
            thread::sleep(PERIOD);
            let with = polls(cluster, 0)?;
            ensure!(
                with < without + DOMAINS as u64,
                "{with} polls, and {without} without instances"
            );

            let _standby = node.connect(&domain(3))?;
            reply_to_ping(&mut components[3])?;
            let line = format!("domain = \"{}\"", domain(4));
            reload(node, &line, &format!("{line}\nping_timeout = 4000"))?;
            reply_to_ping(&mut components[4])?;
            node.wait_until_forgotten(&domain(4), Duration::from_secs(6))
        })
    })
}
