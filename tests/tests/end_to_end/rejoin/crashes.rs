//! The record across a crash of all nodes (contract J4).

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use switchyard_tests::os::thread;
use switchyard_tests::simulation::{self, Disk, Machine};
use switchyard_tests::{Component, Host, Node, SecondConnection, TIMEOUT, eventually};

use super::gaps::expect_checks;
use super::restarts::{expect_only, file, wait_for_uplink};
use super::{
    ROOMS, connect, is_removal, join, presence, resumable_room, start, start_nodes, wait_for_record,
};
use crate::overlapping_faults::start_host_on;
use crate::simulated::simulated;

/// Waits until the file names exactly these of Amy and Bob.
fn wait_until_saved(node: &Node, users: &[&str]) -> Result<()> {
    eventually("the file", TIMEOUT, || {
        let text = String::from_utf8_lossy(&fs::read(file(node))?).into_owned();
        for user in ["amy", "bob"] {
            ensure!(
                text.contains(&format!("{user}@")) == users.contains(&user),
                "{user}"
            );
        }
        ensure!(fs::metadata(file(node))?.permissions().mode() & 0o777 == 0o600);
        Ok(())
    })
}

fn leave(host: &Host, service: &mut Component, user: &str) -> Result<()> {
    host.send(
        ROOMS,
        &presence(user, &format!("room/{user}"), "type='unavailable'/>"),
    )?;
    service.receive().map(drop)
}

#[test]
fn contract_j4_joins_and_leaves_survive_although_a_node_has_died_earlier() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "local", 600_000)?.run(|cluster| {
        // This leaves the uplink to the other two.
        cluster[0].terminate()?;
        wait_for_uplink(&host)?;
        cluster.start_all()?;
        let mut service = connect(cluster, 2)?;
        join(&host, &mut service, "bob", "room/bob")?;
        wait_until_saved(&cluster[0], &["bob"])?;
        cluster[0].kill();
        join(&host, &mut service, "amy", "room/amy")?;
        leave(&host, &mut service, "bob")?;
        wait_until_saved(&cluster[2], &["amy"])?;
        cluster[1].kill();
        cluster[2].kill();
        // A second crash, before any quorum.
        let starts = cluster[2].log().matches("Waiting for").count();
        cluster[2].start()?;
        eventually("the start", TIMEOUT, || {
            ensure!(cluster[2].log().matches("Waiting for").count() > starts);
            Ok(())
        })?;
        cluster[2].kill();
        cluster[0].start()?;
        cluster[2].start()?;
        cluster[0].wait_ready()?;
        wait_until_saved(&cluster[0], &["amy"])?;
        cluster.start_all()?;
        wait_for_record(cluster, 1)?;
        expect_only(&host, cluster, "amy")
    })
}

#[test]
fn contract_j4_j7_the_only_node_crashes_repeatedly_and_chat_writes_nothing() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start_nodes(1, &host, "local", 600_000)?.run(|cluster| {
        let (mut service, path) = (connect(cluster, 0)?, file(&cluster[0]));
        join(&host, &mut service, "amy", "room/amy")?;
        wait_until_saved(&cluster[0], &["amy"])?;
        for _ in 0..4 {
            cluster[0].kill();
            cluster.start_all()?;
            service = connect(cluster, 0)?;
            let replayed = service.receive()?;
            service.send(&super::notice(&replayed, "", ""))?;
            ensure!(host.receive()?.attribute("type").is_empty());
            expect_checks(&host, &["amy"])?;
        }
        // Two probes take longer than the pause between two writes.
        eventually("chat without a write", 2 * TIMEOUT, || {
            let before = fs::metadata(&path)?.modified()?;
            for _ in 0..2 {
                host.send_message("amy@host.test/r", &format!("room@{ROOMS}"), "chat")?;
                service.receive()?;
                host.wait_for_probes()?;
            }
            ensure!(fs::metadata(&path)?.modified()? == before);
            Ok(())
        })?;
        service.close()?;
        cluster[0].terminate()?;
        ensure!(fs::read(&path)?.starts_with(b"switchyard joins 1\n"));
        Ok(())
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_j4_a_write_that_never_returns_blocks_neither_joins_nor_the_stop() -> Result<()> {
    let host = Host::start("")?;
    start_nodes(1, &host, "local", 600_000)?.run(|cluster| {
        let mut service = connect(cluster, 0)?;
        join(&host, &mut service, "bob", "room/bob")?;
        wait_until_saved(&cluster[0], &["bob"])?;
        // Opening a pipe blocks until it has a reader.
        let pipe = file(&cluster[0]).with_extension("new");
        ensure!(Command::new("mkfifo").arg(pipe).status()?.success());
        leave(&host, &mut service, "bob")?;
        host.wait_for_probes()?;
        join(&host, &mut service, "amy", "room/amy")?;
        service.close()?;
        ensure!(cluster[0].terminate()?.success());
        cluster[0].wait_for_log("Cannot save the room joins")
    })
}

#[test]
fn contract_j3_a_crash_repeats_a_notice_only_if_the_uplink_may_have_lost_it() -> Result<()> {
    simulated(|| {
        for is_lost in [true, false] {
            let server = Machine::named("server");
            let host = start_host_on(server, SecondConnection::Refuse)?;
            start_nodes(1, &host, "standby", 2000)?.run(|cluster| {
                let mut service = connect(cluster, 0)?;
                join(&host, &mut service, "amy", "room/amy")?;
                service.close()?;
                if is_lost {
                    let node = Machine::named(cluster[0].name());
                    simulation::network().cut(node.id(), server.id());
                    wait_for_record(cluster, 0)?;
                    thread::sleep(Duration::from_secs(2));
                } else {
                    ensure!(is_removal(&host.receive()?, "amy"));
                    thread::sleep(Duration::from_secs(40));
                    wait_until_saved(&cluster[0], &[])?;
                }
                cluster[0].kill();
                host.hang_up()?;
                simulation::network().heal_all();
                cluster.start_all()?;
                let told = host.receive_within(Duration::from_secs(30));
                ensure!(told.is_some_and(|it| is_removal(&it, "amy")) == is_lost);
                Ok(())
            })?;
        }
        Ok(())
    })
}

#[test]
fn contract_j4_users_are_told_if_a_full_disk_has_cost_the_record() -> Result<()> {
    simulated(|| {
        let host = Host::start("")?;
        start_nodes(1, &host, "local", 600_000)?.run(|cluster| {
            let (mut service, path) = (connect(cluster, 0)?, file(&cluster[0]));
            join(&host, &mut service, "amy", "room/amy")?;
            join(&host, &mut service, "bob", "room/bob")?;
            wait_until_saved(&cluster[0], &["amy", "bob"])?;
            let machine = Machine::named(cluster[0].name());
            machine.set_disk(Disk::Full);
            leave(&host, &mut service, "bob")?;
            cluster[0].wait_for_log("Cannot save the room joins")?;
            cluster[0].kill();
            machine.set_disk(Disk::Working);
            cluster.start_all()?;
            while !is_removal(&host.receive()?, "amy") {}
            wait_until_saved(&cluster[0], &[])?;
            ensure!(!path.with_extension("outdated").exists());
            wait_for_record(cluster, 0)
        })
    })
}

#[test]
fn contract_j4_users_are_told_if_too_few_files_remain_whenever_their_node_starts() -> Result<()> {
    simulate!();
    for first in [[0, 1], [1, 2]] {
        let host = Host::start("")?;
        start(&host, "local", 600_000)?.run(|cluster| {
            let mut service = connect(cluster, 0)?;
            join(&host, &mut service, "amy", "room/amy")?;
            wait_until_saved(&cluster[0], &["amy"])?;
            cluster.iter_mut().for_each(Node::kill);
            for node in &cluster[1..] {
                fs::remove_file(file(node))?;
            }
            for node in first {
                cluster[node].start()?;
            }
            if !first.contains(&0) {
                ensure!(host.receive_within(TIMEOUT).is_none());
                cluster[0].start()?;
            }
            let told = host.receive()?;
            ensure!(is_removal(&told, "amy"), "{told:?}");
            wait_for_record(cluster, 0)
        })?;
    }
    Ok(())
}

#[test]
fn contract_j4_a_resumed_instance_gets_the_leaves_of_a_lost_record() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "standby", 600_000)?.run(|cluster| {
        let (mut service, _) = resumable_room(&host, cluster, &["amy"])?;
        wait_until_saved(&cluster[0], &["amy"])?;
        cluster.iter_mut().for_each(Node::kill);
        for node in &cluster[1..] {
            fs::remove_file(file(node))?;
        }
        cluster.start_all()?;
        service.resume(cluster[1].config().spare, &[])?;
        let (told, leave) = (host.receive()?, service.receive()?);
        ensure!(is_removal(&told, "amy"), "{told:?}");
        ensure!(leave.attribute("type") == "unavailable", "{leave:?}");
        wait_for_record(cluster, 0)
    })
}
