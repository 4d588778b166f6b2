//! A slow line does not stop a command, and a frozen connector does not get the role (contract C7).

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use switchyard_tests::os::{Instant, thread};
use switchyard_tests::simulation::{self, Machine, Way, network};
use switchyard_tests::{Cluster, Node, SECRET, TIMEOUT, eventually};

use super::{BOT, Copy, SCRIPT, simulated_script};
use crate::connector::fixture::{recommended, start};
use crate::connector::slow_lines::{TRANSFERS, next_body, start_with_tls};
use crate::simulated::simulated;

fn machine_of(copy: &Copy) -> Machine {
    Machine::named(&format!("connector{}", copy.connector.address().port()))
}

fn run_transfers(cluster: &Cluster, mut copy: Copy) -> Result<()> {
    let (mut bot, mut user) = (copy.activated()?, cluster[0].connect("user.test")?);
    (TRANSFERS.iter()).try_for_each(|it| it.run(cluster, &mut bot, &mut user))?;
    let log = copy.connector.log();
    ensure!(!log.contains("SIGTERM") && !log.contains("Looking for another node"));
    copy.has_not_started_again()
}

#[test]
fn contract_c7_a_command_on_a_slow_line_keeps_its_lease() -> Result<()> {
    simulated(|| {
        start(1, &recommended())?.run(|cluster| {
            let (active, standby) = (Copy::start(cluster, &[0])?, Copy::start(cluster, &[0])?);
            run_transfers(cluster, active)?;
            ensure!(!standby.connector.log().contains("has ended"));
            Ok(())
        })
    })
}

#[test]
fn contract_c7_a_command_on_a_slow_line_keeps_its_lease_with_tls() -> Result<()> {
    simulated(|| {
        simulation::install("sh", simulated_script);
        let lock = tempfile::NamedTempFile::new()?;
        let lock = lock.path().display().to_string();
        let options = ["--domain", BOT, "--", "sh", "-c", SCRIPT, &lock];
        let (cluster, connector, _dir) = start_with_tls(&options)?;
        cluster.run(|cluster| run_transfers(cluster, Copy { connector, runs: 0 }))
    })
}

#[test]
fn contract_c7_a_lease_that_waits_behind_stanzas_lasts_no_longer() -> Result<()> {
    simulated(|| {
        for cut_after in [2, 7, 14] {
            start(1, &recommended())?.run(|cluster| {
                let [first, mut slow, mut last] = start_copies(cluster)?;
                let (line, node) = (machine_of(&slow), Machine::named(cluster[0].name()));
                line.set_line(Some(TRANSFERS[0].line(Way::In)));
                // The stanzas go to the next copy while the first still has the lease.
                let mut user = cluster[0].connect("user.test")?;
                first.connector.signal(Signal::TERM)?;
                first.connector.wait_for_log("got SIGTERM")?;
                (0..3).try_for_each(|_| TRANSFERS[0].send(&mut user, BOT))?;
                slow.next_run(true)?;
                thread::sleep(Duration::from_secs(cut_after));
                ensure!(!slow.connector.log().contains("SIGTERM"), "it was stopped");
                network().cut(line.id(), node.id());
                network().cut(node.id(), line.id());
                last.next_run(true)?;
                network().heal_all();
                line.set_line(None);
                Ok(())
            })?;
        }
        Ok(())
    })
}

/// Three copies in order of age, of which the first runs its command.
fn start_copies(cluster: &Cluster) -> Result<[Copy; 3]> {
    let start = |index: usize| Copy::start(cluster, &[index % cluster.len()]);
    let mut copies = [start(0)?, start(1)?, start(2)?];
    copies[0].next_run(true)?;
    Ok(copies)
}

fn start_declared() -> Result<Cluster> {
    let table = format!("[[component]]\ndomain = '{BOT}'\npassword = '{SECRET}'");
    start(3, &table)
}

fn wait_for_state(nodes: &[Node], state: &str, words: &str) -> Result<()> {
    nodes.iter().try_for_each(|node| {
        eventually(&format!("the state {state}"), TIMEOUT, || {
            let status = node.query(&["status"])?;
            let mut rows = status["domains"].as_array().into_iter().flatten();
            let row = rows.find(|it| it["domain"] == BOT).context("no row")?;
            let problems = row["problems"].to_string();
            ensure!(row["state"] == state && problems.contains(words), "{row}");
            Ok(())
        })
    })
}

#[test]
fn contract_a9_a_frozen_standby_is_reported_until_it_thaws() -> Result<()> {
    simulated(|| {
        start_declared()?.run(|cluster| {
            let [mut active, mut frozen, _last] = start_copies(cluster)?;
            let _bot = active.connector.connect(BOT)?;
            wait_for_state(cluster, "ok", "")?;
            frozen.connector.signal(Signal::STOP)?;
            for pause in [4, 60] {
                thread::sleep(Duration::from_secs(pause));
                wait_for_state(cluster, "warning", "does not respond")?;
            }
            frozen.connector.signal(Signal::CONT)?;
            wait_for_state(cluster, "ok", "")?;
            // It has kept its place.
            active.connector.signal(Signal::TERM)?;
            active.connector.wait_exit()?;
            frozen.next_run(true)
        })
    })
}

#[test]
fn contract_c7_a_frozen_standby_is_passed_over() -> Result<()> {
    simulated(|| {
        // One that has only just frozen may have got a lease, which has to run out.
        for (frozen_for, has_traffic, limit) in [(5, false, 2), (5, true, 2), (0, false, 15)] {
            start_declared()?.run(|cluster| {
                let [active, frozen, mut last] = start_copies(cluster)?;
                let _bot = active.connector.connect(BOT)?;
                let mut user = cluster[0].connect("user.test")?;
                frozen.connector.signal(Signal::STOP)?;
                thread::sleep(Duration::from_secs(frozen_for));
                active.signal_command(Signal::KILL)?;
                let began = Instant::now();
                active.connector.wait_for_log("giving up the role")?;
                active.connector.signal(Signal::TERM)?;
                let mut sent = 0;
                while last.pids().is_empty() {
                    ensure!(began.elapsed().as_secs() < limit, "the last copy waits");
                    thread::sleep(Duration::from_millis(50));
                    if has_traffic && cluster[0].log().contains("Component disconnected") {
                        user.send_message(BOT, "hello")?;
                        sent += 1;
                    }
                }
                ensure!(
                    sent > 0 || !has_traffic,
                    "the takeover has preceded the traffic"
                );
                let mut bot = last.activated()?;
                eventually("the messages", TIMEOUT, || {
                    sent -= usize::from(next_body(&mut bot, TIMEOUT / 100)?.is_some());
                    ensure!(sent == 0, "{sent} are missing");
                    Ok(())
                })?;
                frozen.connector.signal(Signal::CONT)?;
                frozen.connector.wait_for_log("Registering again")?;
                frozen.has_not_started_again()
            })?;
        }
        Ok(())
    })
}
