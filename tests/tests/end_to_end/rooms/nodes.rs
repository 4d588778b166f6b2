//! Joins when nodes and uplinks fail (contract J2, J6).

use std::fs;
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use switchyard_tests::os::thread;
use switchyard_tests::{Connector, Node, TIMEOUT, eventually};

use super::scene::{QUIET, SECOND, Scene, play, take};
use super::service::{Model, ROOMS, error_element, user_in};
use crate::events;

/// The node that opened the first uplink.
fn holder(scene: &Scene<'_>) -> Result<usize> {
    let opened = events::expect(&scene.cluster[0], "uplink_up", &["is open"])?;
    let mut nodes = scene.cluster.iter();
    let holder = nodes.position(|node| opened[0]["node"] == node.name());
    holder.context("no holder")
}

/// Expects one empty groupchat message for each of `users`, which are sorted.
fn expect_checks(scene: &Scene<'_>, users: &[&str]) -> Result<()> {
    let mut checked = Vec::new();
    eventually("the session checks", TIMEOUT, || {
        let checks = scene.host.take_session_checks();
        checked.extend(checks.iter().map(|it| user_in(it, "to").to_owned()));
        checked.sort();
        ensure!(checked == users, "{checked:?}");
        Ok(())
    })
}

fn bounce_check(scene: &Scene<'_>, user: &str, condition: &str) -> Result<()> {
    let addresses = format!("from='{user}@host.test/r' to='room@{ROOMS}'");
    let error = error_element("cancel", condition);
    let bounce =
        format!("<message type='error' id='switchyard-rejoin' {addresses}>{error}</message>");
    scene.host.send(ROOMS, &bounce)
}

/// Waits until the file of each running node names `user`.
fn wait_until_saved(scene: &Scene<'_>, user: &str) -> Result<()> {
    eventually("the files", TIMEOUT, || {
        for node in scene.cluster.iter().filter(|it| it.is_running()) {
            let path = node.config().data_dir.join("joins");
            ensure!(String::from_utf8_lossy(&fs::read(&path)?).contains(&format!("{user}@")));
            ensure!(fs::metadata(&path)?.permissions().mode() & 0o777 == 0o600);
        }
        Ok(())
    })
}

#[test]
fn contract_j2_a_resumed_stream_gets_nothing() -> Result<()> {
    simulate!();
    for crashes in [false, true] {
        play(3, "standby", |scene| {
            let connector = Connector::to(scene.cluster, &[0, 1, 2])?;
            let service = Model::default().serve(connector.connect_to_first(ROOMS)?);
            scene.join(&service, "amy", "room")?;
            scene.wait_for_record(1)?;
            match crashes {
                true => scene.cluster[0].kill(),
                false => ensure!(scene.cluster[0].terminate()?.success()),
            }
            connector.wait_for_log("Component resumed")?;
            scene.expect_nothing(&service, TIMEOUT)?;
            scene.send("groupchat", "amy", "room", "hello")?;
            service.expect(&["room: amy says hello"])?;
            ensure!(take(&service.questions).is_empty());
            scene.expect_replay(&scene.replace(service, Model::default())?, &["amy"])
        })?;
    }
    Ok(())
}

#[test]
fn contract_j2_joins_outlast_a_crash_of_the_services_node() -> Result<()> {
    simulate!();
    // On the uplink's node, and beside it.
    for offset in [0, 1] {
        play(3, "standby", |scene| {
            let node = (holder(scene)? + offset) % 3;
            let _old = scene.populate(node, &["bob", "amy"])?;
            scene.cluster[node].kill();
            let new = scene.connect((node + 1) % 3, Model::default())?;
            scene.expect_replay(&new, &["bob", "amy"])?;
            scene.expect_nothing(&new, TIMEOUT)?;
            scene.wait_for_record(2)
        })?;
    }
    Ok(())
}

#[test]
fn contract_j2_a_crash_of_the_leader_or_the_uplinks_node_disturbs_no_join() -> Result<()> {
    simulate!();
    for is_leader in [true, false] {
        play(3, "standby", |scene| {
            let victim = if is_leader {
                scene.cluster.leader()?
            } else {
                holder(scene)?
            };
            let old = scene.populate((victim + 1) % 3, &["bob", "amy"])?;
            scene.cluster[victim].kill();
            scene.expect_nothing(&old, TIMEOUT)?;
            if !is_leader {
                expect_checks(scene, &["amy", "bob"])?;
            }
            drop(old);
            let new = scene.connect((victim + 2) % 3, Model::default())?;
            scene.expect_replay(&new, &["bob", "amy"])
        })?;
    }
    Ok(())
}

#[test]
fn contract_j1_a_starting_node_takes_the_record_of_a_running_one_over_its_file() -> Result<()> {
    simulate!();
    play(3, "standby", |scene| {
        let old = scene.populate(0, &["bob", "amy"])?;
        wait_until_saved(scene, "amy")?;
        scene.cluster[2].kill();
        scene.expect_nothing(&old, TIMEOUT)?;
        scene.leave("bob", "room")?;
        old.expect(&["room: bob leaves"])?;
        scene.expect(&["bob: has left room/bob"])?;
        scene.join(&old, "zoe", "room")?;
        scene.cluster.start_all()?;
        scene.expect_replay(&scene.replace(old, Model::default())?, &["amy", "zoe"])
    })
}

#[test]
fn contract_j6_after_a_gap_only_the_session_that_has_ended_leaves() -> Result<()> {
    simulate!();
    const USERS: [&str; 3] = ["amy", "gone", "remote"];
    play(3, "standby", |scene| {
        let old = scene.populate(0, &USERS)?;
        scene.expect_nothing(&old, TIMEOUT)?;
        scene.host.take_session_checks().clear();
        scene.host.hang_up()?;
        eventually("the reset", TIMEOUT, || {
            old.has_ended().then_some(()).context("none")
        })?;
        let new = scene.replace(old, Model::default())?;
        scene.expect_replay(&new, &USERS)?;
        expect_checks(scene, &USERS)?;
        bounce_check(scene, "remote", "remote-server-timeout")?;
        bounce_check(scene, "gone", "service-unavailable")?;
        new.expect(&["room: gone leaves"])?;
        scene.expect(&["gone: has lost room/gone"])?;
        scene.expect_nothing(&new, TIMEOUT)?;
        expect_checks(scene, &[])?;
        scene.wait_for_record(2)
    })
}

#[test]
fn contract_j1_j6_the_file_outlasts_a_stop_or_crash_of_all_nodes_without_passwords() -> Result<()> {
    simulate!();
    for (nodes, crashes) in [(1, false), (1, true), (3, false), (3, true)] {
        play(nodes, "standby", |scene| {
            let old = scene.populate(0, &["zoe", "amy"])?;
            scene.join_with_password(&old, "bob")?;
            if crashes {
                wait_until_saved(scene, "bob")?;
                scene.cluster.iter_mut().for_each(Node::kill);
            } else {
                scene
                    .cluster
                    .iter()
                    .try_for_each(|it| it.signal(Signal::TERM))?;
                for node in scene.cluster.iter_mut() {
                    ensure!(node.wait_exit()?.success());
                }
            }
            scene.ensure_no_password()?;
            thread::sleep(60 * SECOND);
            scene.host.take_session_checks().clear();
            scene.cluster.start_all()?;
            expect_checks(scene, &["amy", "bob", "zoe"])?;
            let new = scene.replace(old, Model::default())?;
            new.expect(&["room: zoe joins", "room: amy joins", "vault: bob leaves"])?;
            scene.expect(&[
                "zoe: is room/zoe",
                "amy: is room/amy",
                "bob: has lost vault/bob",
            ])?;
            scene.expect_nothing(&new, QUIET)?;
            scene.wait_for_record(2)
        })?;
    }
    Ok(())
}

#[test]
fn contract_j1_a_damaged_or_unwritable_file_does_not_stop_the_node() -> Result<()> {
    simulate!();
    play(1, "standby", |scene| {
        let _old = scene.populate(0, &["amy"])?;
        let path = scene.cluster[0].config().data_dir.join("joins");
        wait_until_saved(scene, "amy")?;
        scene.cluster[0].kill();
        fs::write(&path, &fs::read(&path)?[..30])?;
        scene.cluster.start_all()?;
        scene.wait_for_uplink()?;
        let old = scene.populate(0, &["bob"])?;
        wait_until_saved(scene, "bob")?;
        fs::remove_file(&path)?;
        fs::create_dir(&path)?;
        scene.join(&old, "zoe", "room")?;
        scene.cluster[0].wait_for_log("Cannot save the room joins")?;
        scene.expect_replay(&scene.replace(old, Model::default())?, &["bob", "zoe"])?;
        ensure!(scene.cluster[0].terminate()?.success());
        Ok(())
    })
}
