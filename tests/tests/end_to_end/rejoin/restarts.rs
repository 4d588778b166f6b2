//! The record across a restart of all nodes (contract J4).

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use switchyard_tests::simulation::{Disk, Machine};
use switchyard_tests::{Cluster, Host, HostFailure, Node, TIMEOUT, eventually};

use super::{
    PASSWORD, ROOMS, absent, connect, expect_replay, is_removal, join, presence, resumable_room,
    start, start_nodes, wait_for_record,
};
use crate::simulated::simulated;

const UNUSED: &str = "Ignoring the saved room joins";

pub(super) fn file(node: &Node) -> PathBuf {
    node.config().data_dir.join("joins")
}

pub(super) fn wait_for_uplink(host: &Host) -> Result<()> {
    eventually("the uplink", TIMEOUT, || {
        ensure!(host.connections(ROOMS) == 1);
        Ok(())
    })
}

/// Connects a new copy to the first node, and expects only the join of `user`.
pub(super) fn expect_only(host: &Host, cluster: &Cluster, user: &str) -> Result<()> {
    let mut new = eventually("a connection", TIMEOUT, || connect(cluster, 0))?;
    let replayed = new.receive()?;
    ensure!(
        replayed.attribute("from") == format!("{user}@host.test/r"),
        "{replayed:?}"
    );
    wait_for_uplink(host)?;
    expect_replay(host, &mut new, &[])
}

/// Amy and Bob join, the first node stops, and then Bob leaves.
fn outdate_the_first_node(host: &Host, cluster: &mut Cluster) -> Result<()> {
    let mut service = connect(cluster, 2)?;
    for user in ["bob", "amy"] {
        join(host, &mut service, user, &format!("room/{user}"))?;
    }
    wait_for_record(cluster, 2)?;
    ensure!(cluster[0].terminate()?.success());
    wait_for_uplink(host)?;
    host.send(ROOMS, &presence("bob", "room/bob", "type='unavailable'/>"))?;
    service.receive()?;
    wait_for_record(cluster, 1)?;
    service.close()
}

#[test]
fn contract_j4_after_a_full_restart_only_a_takeover_replays_the_joins() -> Result<()> {
    simulate!();
    for count in [1, 3] {
        let host = Host::start("")?;
        start_nodes(count, &host, "standby", 600_000)?.run(|cluster| {
            let (mut service, _) = resumable_room(&host, cluster, &["amy"])?;
            cluster.iter().try_for_each(|it| it.signal(Signal::TERM))?;
            for node in &mut cluster[..] {
                ensure!(node.wait_exit()?.success());
                node.kill();
                ensure!(fs::metadata(file(node))?.permissions().mode() & 0o777 == 0o600);
            }
            cluster.start_all()?;
            wait_for_record(cluster, 1)?;
            service.resume(cluster[0].config().spare, &[])?;
            wait_for_uplink(&host)?;
            host.send_message("amy@host.test/r", &format!("room@{ROOMS}"), "no replay")?;
            ensure!(service.receive()?.body() == "no replay");
            service.close()?;
            expect_only(&host, cluster, "amy")?;
            ensure!(cluster.iter().all(|it| !it.log().contains(PASSWORD)));
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn contract_j4_the_newest_file_counts_and_the_last_node_need_not_return() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "standby", 600_000)?.run(|cluster| {
        outdate_the_first_node(&host, cluster)?;
        cluster[1].terminate()?;
        cluster[2].terminate()?;
        // A start without a quorum keeps the file.
        cluster[1].start()?;
        cluster[1].wait_for_log("Waiting for")?;
        cluster[1].terminate()?;
        cluster[0].start()?;
        cluster[1].start()?;
        cluster[0].wait_ready()?;
        cluster[1].wait_ready()?;
        wait_for_record(cluster, 1)?;
        expect_only(&host, cluster, "amy")
    })
}

#[test]
fn contract_j4_a_file_is_ignored_if_other_nodes_ran_longer_and_lost_theirs() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "standby", 600_000)?.run(|cluster| {
        outdate_the_first_node(&host, cluster)?;
        cluster[1].kill();
        cluster[2].kill();
        for node in &cluster[1..] {
            fs::write(file(node), "damaged")?;
        }
        cluster.start_all()?;
        cluster[0].wait_for_log(UNUSED)?;
        wait_for_record(cluster, 0)
    })
}

#[test]
fn contract_j3_j4_users_are_told_if_no_instance_returns_after_a_restart() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start_nodes(1, &host, "standby", 2000)?.run(|cluster| {
        let mut service = connect(cluster, 0)?;
        join(&host, &mut service, "amy", "room/amy")?;
        cluster[0].signal(Signal::TERM)?;
        service.receive_stream_error("system-shutdown")?;
        drop(service);
        cluster[0].wait_exit()?;
        cluster[0].kill();
        cluster.start_all()?;
        let told = host.receive()?;
        ensure!(is_removal(&told, "amy"), "{told:?}");
        Ok(())
    })
}

#[test]
fn contract_j3_a_removal_that_waits_for_the_server_survives_restarts() -> Result<()> {
    simulate!();
    for restarts in [1, 2] {
        let host = Host::start("")?;
        start_nodes(1, &host, "standby", 2000)?.run(|cluster| {
            let mut service = connect(cluster, 0)?;
            let request = join(&host, &mut service, "amy", "room/amy")?;
            host.fail(HostFailure::Down);
            host.hang_up()?;
            service.send(&absent(&request, 307))?;
            wait_for_record(cluster, 0)?;
            drop(service);
            for _ in 0..restarts {
                ensure!(cluster[0].terminate()?.success());
                cluster.start_all()?;
            }
            host.fail(HostFailure::None);
            let told = host.receive()?;
            ensure!(is_removal(&told, "amy"), "{told:?}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn contract_j3_another_node_sends_the_removals_of_a_node_that_stays_stopped() -> Result<()> {
    simulated(|| {
        for (node, disk) in [(0, Disk::Full), (1, Disk::Stalled), (2, Disk::Working)] {
            let host = Host::start("")?;
            start(&host, "standby", 2000)?.run(|cluster| {
                let mut service = connect(cluster, node)?;
                let request = join(&host, &mut service, "amy", "room/amy")?;
                host.fail(HostFailure::Down);
                host.hang_up()?;
                ensure!(host.receive_within(TIMEOUT / 30).is_none());
                service.send(&absent(&request, 307))?;
                wait_for_record(cluster, 0)?;
                drop(service);
                let machine = Machine::named(cluster[node].name());
                machine.set_disk(disk);
                cluster[node].terminate()?;
                machine.set_disk(Disk::Working);
                host.fail(HostFailure::None);
                let told = host.receive()?;
                ensure!(is_removal(&told, "amy"), "{told:?}");
                Ok(())
            })?;
        }
        Ok(())
    })
}

#[test]
fn contract_j4_a_stale_damaged_or_unwritable_file_only_gives_a_warning() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start_nodes(1, &host, "standby", 600_000)?.run(|cluster| {
        let (mut service, path) = (connect(cluster, 0)?, file(&cluster[0]));
        join(&host, &mut service, "amy", "room/amy")?;
        service.close()?;
        cluster[0].terminate()?;
        let saved = fs::read(&path)?;
        cluster.start_all()?;
        wait_for_record(cluster, 1)?;
        // The first is what a release that does not know the file leaves behind.
        for (contents, reason) in [(&saved[..], "has run"), (&saved[..30], "is damaged")] {
            cluster[0].kill();
            fs::write(&path, contents)?;
            cluster.start_all()?;
            cluster[0].wait_for_log(reason)?;
            wait_for_record(cluster, 0)?;
        }
        let mut service = connect(cluster, 0)?;
        wait_for_uplink(&host)?;
        join(&host, &mut service, "amy", "room/amy")?;
        service.close()?;
        eventually("a directory in place of the file", TIMEOUT, || {
            fs::remove_file(&path)?;
            Ok(fs::create_dir(&path)?)
        })?;
        ensure!(cluster[0].terminate()?.success() && !path.with_extension("new").exists());
        cluster[0].wait_for_log("Cannot save the room joins")?;
        cluster.start_all()
    })
}
