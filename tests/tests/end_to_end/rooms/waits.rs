//! What waits for a replay, and for how long (contract J4).

use anyhow::{Result, ensure};
use switchyard_tests::os::Instant;
use switchyard_tests::{HostFailure, http};

use super::scene::{QUIET, SECOND, Scene, ensure_elapsed, play};
use super::service::{Joins, Model, Service, confirmation, removal};

const BOUNCE: &str = "amy: message fails with remote-server-timeout";

/// Replaces `old` by a service that has yet to respond to Amy's replay.
fn stall(scene: &Scene<'_>, old: Service, node: usize) -> Result<Service> {
    drop(old);
    let new = scene.connect(node, Joins::Ignored.into())?;
    new.expect(&["room: amy joins"])?;
    Ok(new)
}

#[test]
fn contract_j4_only_the_users_own_stanzas_wait_and_they_keep_their_order() -> Result<()> {
    simulate!();
    play(3, "standby", |scene| {
        let mut service = scene.populate(0, &["amy"])?;
        // The uplink is on one node, so the stanzas come both locally and over a link.
        for node in 0..3 {
            service = stall(scene, service, node)?;
            scene.send("groupchat", "amy", "room", "one")?;
            scene.send("chat", "amy", "room/zoe", "two")?;
            scene.send("chat", "amy", "contact", "three")?;
            scene.send("groupchat", "amy", "other", "unrelated")?;
            scene.send("groupchat", "bob", "room", "unrelated")?;
            service.expect(&["other: amy says unrelated", "room: bob says unrelated"])?;
            scene.expect_nothing(&service, SECOND)?;
            let start = Instant::now();
            service.send(&confirmation("amy", "room/amy", ""))?;
            service.expect(&[
                "room: amy says one",
                "room: amy says two",
                "contact: amy says three",
            ])?;
            ensure_elapsed(start, 0..500)?;
            scene.expect(&["amy: is room/amy"])?;
            scene.expect_nothing(&service, QUIET)?;
        }
        Ok(())
    })
}

#[test]
fn contract_j4_a_room_that_ignores_the_replay_delays_chats_by_3_seconds() -> Result<()> {
    simulate!();
    play(3, "standby", |scene| {
        let service = stall(scene, scene.populate(0, &["amy"])?, 1)?;
        let start = Instant::now();
        scene.send("groupchat", "amy", "room", "hello")?;
        scene.presence("amy", "room/amy", "><status>away</status>")?;
        scene.send("chat", "amy", "contact", "hello")?;
        service.expect(&["contact: amy says hello"])?;
        ensure_elapsed(start, 2500..3500)?;
        scene.expect(&[BOUNCE])?;
        ensure_elapsed(start, 4500..5500)?;
        scene.expect_nothing(&service, 22 * SECOND)?;
        scene.send("groupchat", "amy", "room", "late")?;
        let mut told = [scene.hear(2 * QUIET), scene.hear(2 * QUIET)];
        told.sort();
        ensure!(
            told == ["amy: has lost room/amy", BOUNCE].map(|it| Some(it.into())),
            "{told:?}"
        );
        ensure_elapsed(start, 29_500..31_000)?;
        service.expect(&["room: amy leaves"])?;
        service.send(&removal("amy", "room/amy", ""))?;
        scene.expect_nothing(&service, QUIET)?;
        scene.wait_for_record(0)
    })
}

#[test]
fn contract_d2_j4_a_waiting_chat_keeps_its_place_when_the_last_join_ends() -> Result<()> {
    simulate!();
    play(1, "standby", |scene| {
        let service = stall(scene, scene.populate(0, &["amy"])?, 0)?;
        scene.send("chat", "amy", "contact", "one")?;
        scene.expect_nothing(&service, SECOND)?;
        scene.leave("amy", "room")?;
        service.expect(&["room: amy leaves"])?;
        scene.send("chat", "amy", "contact", "two")?;
        service.expect(&["contact: amy says one", "contact: amy says two"])
    })
}

#[test]
fn contract_j4_each_confirmation_gives_the_other_replays_30_seconds_more() -> Result<()> {
    simulate!();
    play(1, "standby", |scene| {
        let service = stall(scene, scene.populate(0, &["amy", "bob"])?, 0)?;
        service.expect(&["room: bob joins"])?;
        for user in ["amy", "bob"] {
            scene.expect_nothing(&service, 25 * SECOND)?;
            service.send(&confirmation(user, &format!("room/{user}"), ""))?;
            scene.expect(&[&format!("{user}: is room/{user}")])?;
        }
        scene.wait_for_record(2)
    })
}

#[test]
fn contract_j4_the_users_own_join_or_leave_passes_at_once_and_cancels_the_replay() -> Result<()> {
    simulate!();
    play(1, "standby", |scene| {
        let service = stall(scene, scene.populate(0, &["amy", "bob"])?, 0)?;
        service.expect(&["room: bob joins"])?;
        let start = Instant::now();
        scene.request_join("amy", "room", "")?;
        scene.leave("bob", "room")?;
        service.expect(&["room: amy joins with history", "room: bob leaves"])?;
        ensure_elapsed(start, 0..500)?;
        // The user has asked for this room, so it may be new.
        service.send(&confirmation("amy", "room/amy", "<status code='201'/>"))?;
        scene.expect(&["amy: is room/amy"])?;
        scene.expect_nothing(&service, 40 * SECOND)?;
        scene.wait_for_record(1)
    })
}

#[test]
fn contract_j4_each_occupant_is_told_once_if_no_instance_returns_within_hold() -> Result<()> {
    simulate!();
    play(3, "standby", |scene| {
        let users = Vec::from_iter((0..50).map(|it| format!("u{it}")));
        drop(scene.populate(0, &Vec::from_iter(users.iter().map(|it| &**it)))?);
        let start = Instant::now();
        let told = Vec::from_iter(users.iter().map(|it| format!("{it}: has lost room/{it}")));
        scene.expect(&Vec::from_iter(told.iter().map(|it| &**it)))?;
        ensure_elapsed(start, 15_000..18_000)?;
        scene.wait_for_record(0)?;
        let mut lost = 0;
        for node in scene.cluster.iter() {
            lost += http::metric(node.config().http, "switchyard_room_joins_lost_total")?;
        }
        ensure!(lost == 50, "{lost}");
        scene.expect_replay(&scene.connect(1, Model::default())?, &[])
    })
}

#[test]
fn contract_j4_hold_does_not_run_without_an_uplink_or_a_quorum() -> Result<()> {
    simulate!();
    play(3, "standby", |scene| {
        let old = scene.populate(0, &["amy"])?;
        // A confirmation that no probe has followed would be repeated.
        scene.host.wait_for_probes()?;
        scene.host.fail(HostFailure::Down);
        scene.host.hang_up()?;
        drop(old);
        ensure!(scene.hear(40 * SECOND).is_none());
        scene.host.fail(HostFailure::None);
        scene.wait_for_uplink()?;
        let new = scene.connect(0, Model::default())?;
        scene.expect_replay(&new, &["amy"])?;

        drop(new);
        scene.cluster[1].kill();
        scene.cluster[2].kill();
        ensure!(scene.hear(40 * SECOND).is_none());
        scene.cluster.start_all()?;
        scene.expect_replay(&scene.connect(1, Model::default())?, &["amy"])
    })
}
