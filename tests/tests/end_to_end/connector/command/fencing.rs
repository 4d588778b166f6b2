//! Under `standby`, a command is gone before another starts, whatever happens to its node or its connector.

use std::io;
use std::net::Shutdown;
use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use switchyard_tests::os::{TcpListener, TcpStream, thread};
use switchyard_tests::{Cluster, Cut, TIMEOUT, eventually};

use super::{BOT, Copy, wait_until_none_runs};
use crate::connector::fixture::{replicas, start, start_prepared, talk, wait_for};

/// The node must not rely on the listener's `hold`.
const NO_HOLD: &str = "conflict_behaviour = 'share'\nbalance = 'standby'\nhold = 0";

/// The active copy reaches only the first node.
fn cut_off(fault: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    let mut cluster = Cluster::prepare_linked(3, "")?;
    start_prepared(&mut cluster, NO_HOLD)?;
    cluster.run(|cluster| {
        let (mut old, mut new) = (Copy::start(cluster, &[0])?, Copy::start(cluster, &[1])?);
        let _bot = old.activated()?;
        fault(cluster)?;
        let mut bot = new.activated()?;
        let log = old.connector.log();
        ensure!(log.contains("Cut off from the cluster") && log.contains("got SIGTERM\n"));
        talk(&mut cluster[1].connect("user.test")?, &mut bot, "new")?;
        old.has_not_started_again()
    })
}

#[test]
fn contract_c7_a_frozen_node_stops_the_command() -> Result<()> {
    simulate!();
    cut_off(|cluster| cluster[0].pause())
}

#[test]
fn contract_c7_a_node_without_a_quorum_stops_the_command() -> Result<()> {
    simulate!();
    cut_off(|cluster| {
        cluster.links().isolate(0, Cut::Silent);
        Ok(())
    })
}

#[test]
fn contract_c7_the_standby_waits_for_the_lease_of_a_broken_connection() -> Result<()> {
    simulate!();
    start(1, NO_HOLD)?.run(|cluster| {
        // A proxy for one connection.
        let (proxy, node) = (TcpListener::bind("127.0.0.1:0")?, cluster[0].config().spare);
        let address = proxy.local_addr()?;
        let proxy = thread::spawn(move || {
            let sockets = [proxy.accept()?.0, TcpStream::connect(node)?];
            for (from, to) in [(0, 1), (1, 0)] {
                let (mut from, mut to) = (sockets[from].try_clone()?, sockets[to].try_clone()?);
                thread::spawn(move || io::copy(&mut from, &mut to));
            }
            io::Result::Ok(sockets)
        });
        let mut old = Copy::start_with(cluster, [address], "600")?;
        let mut new = Copy::start(cluster, &[0])?;
        let _bot = old.activated()?;
        for socket in proxy.join().expect("the proxy does not panic")? {
            socket.shutdown(Shutdown::Both)?;
        }
        new.next_run(true)?;
        ensure!(old.connector.log().contains("got SIGTERM\n"));
        Ok(())
    })
}

#[test]
fn contract_c7_the_command_survives_a_restart_and_a_kill_of_its_node() -> Result<()> {
    simulate!();
    start(3, &replicas("standby"))?.run(|cluster| {
        let (mut copy, standby) = (Copy::start(cluster, &[0, 1])?, Copy::start(cluster, &[2])?);
        let (mut bot, mut user) = (copy.activated()?, cluster[2].connect("user.test")?);
        ensure!(cluster[0].terminate()?.success());
        wait_for(&cluster[2], BOT, "node", &["node2", "node3"])?;
        talk(&mut user, &mut bot, "restarted")?;
        cluster.start_all()?;
        cluster[1].kill();
        wait_for(&cluster[2], BOT, "node", &["node1", "node3"])?;
        talk(&mut user, &mut bot, "killed")?;
        ensure!(!copy.connector.log().contains("got SIGTERM\n"));
        copy.has_not_started_again()?;
        standby.has_not_started_again()
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_c7_the_command_ends_with_a_killed_or_frozen_connector() -> Result<()> {
    start(1, &replicas("standby"))?.run(|cluster| {
        let mut copies = [
            Copy::start(cluster, &[0])?,
            Copy::start(cluster, &[0])?,
            Copy::start(cluster, &[0])?,
        ];
        for (copy, signal) in copies
            .iter_mut()
            .zip([Signal::KILL, Signal::STOP, Signal::KILL])
        {
            let _bot = copy.activated()?;
            copy.connector.signal(signal)?;
            copy.connector.wait_for_log("killed its command")?;
        }
        wait_until_none_runs(cluster)?;
        wait_for(&cluster[0], BOT, "role", &[]).map(drop)
    })
}

#[test]
fn contract_c7_an_instance_that_stopped_reading_cannot_resume_during_its_lease() -> Result<()> {
    simulate!();
    start(3, &format!("{NO_HOLD}\nwrite_timeout = 2000"))?.run(|cluster| {
        let (mut old, new) = (Copy::start(cluster, &[0, 1])?, Copy::start(cluster, &[2])?);
        let (_never_reads, mut user) = (old.activated()?, cluster[2].connect("user.test")?);
        eventually("the instance to end", 2 * TIMEOUT, || {
            user.send_message(BOT, &"x".repeat(60_000))?;
            while user.receive_within(Duration::from_millis(1))?.is_some() {}
            ensure!(
                old.connector
                    .log()
                    .contains("instance was refused or has ended")
            );
            Ok(())
        })?;
        // A busy machine can make the connector change nodes too.
        let log = old.connector.log();
        ensure!(
            !log.contains("Component resumed")
                || log.contains("is silent")
                || log.contains("no quorum")
        );
        new.connector.wait_for_log("running as")?;
        ensure!(!new.connector.log().contains("two copies run\n"));
        Ok(())
    })
}
