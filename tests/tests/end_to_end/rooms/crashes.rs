//! Instances that end soon after a replay (contract J5).

use anyhow::{Result, ensure};
use switchyard_tests::os::{Instant, thread};

use super::scene::{QUIET, SECOND, Scene, ensure_elapsed, play};
use super::service::{Joins, Model, POISON, Service};
use crate::events;

/// Restarts the service on the next node whenever it crashes, for a minute. Returns the last run,
/// and the number of crashes.
fn supervise(scene: &Scene<'_>, joins: Joins) -> Result<(Service, usize)> {
    let model = Model::from(joins);
    let (mut service, mut crashes) = (scene.connect(0, model.clone())?, 0);
    for _ in 0..120 {
        thread::sleep(SECOND / 2);
        if service.has_ended() {
            crashes += 1;
            service = scene.connect(crashes % scene.cluster.len(), model.clone())?;
        }
    }
    Ok((service, crashes))
}

#[test]
fn contract_j5_a_join_that_crashes_the_service_ends_after_two_replays() -> Result<()> {
    simulate!();
    for joins in [Joins::Fatal, Joins::FatalOnceConfirmed] {
        play(3, "standby", |scene| {
            let old = scene.populate(0, &["amy"])?;
            scene.join(&old, "eve", POISON)?;
            scene.wait_for_record(2)?;
            drop(old);
            let (last, crashes) = supervise(scene, joins)?;
            ensure!(crashes == 2, "{crashes}");
            let mut told = Vec::from_iter(std::iter::from_fn(|| scene.hear(SECOND)));
            told.retain(|line| !line.contains(": is "));
            ensure!(told == ["eve: has lost poison/eve"], "{told:?}");
            events::expect(&scene.cluster[0], "join_dropped", &[POISON])?;
            drop(last);
            scene.wait_for_record(1)?;
            scene.expect_replay(&scene.connect(0, Model::default())?, &["amy"])
        })?;
    }
    Ok(())
}

#[test]
fn contract_j5_counted_joins_wait_10_seconds_and_go_singly() -> Result<()> {
    simulate!();
    play(1, "standby", |scene| {
        let silent = Model::from(Joins::Ignored);
        let first = scene.replace(scene.populate(0, &["amy", "bob"])?, silent.clone())?;
        first.expect(&["room: amy joins", "room: bob joins"])?;
        let start = Instant::now();
        let second = scene.replace(first, silent)?;
        second.expect(&["room: amy joins"])?;
        ensure_elapsed(start, 10_000..11_000)?;
        let start = Instant::now();
        second.expect(&["room: bob joins"])?;
        ensure_elapsed(start, 900..1500)
    })
}

#[test]
fn contract_j5_a_confirmation_that_the_instance_outlives_clears_the_count() -> Result<()> {
    simulate!();
    play(3, "standby", |scene| {
        let mut service = scene.populate(0, &["amy"])?;
        for _ in 0..3 {
            let brief = scene.replace(service, Model::default())?;
            scene.expect(&["amy: is room/amy"])?;
            service = scene.replace(brief, Model::default())?;
            scene.expect_replay(&service, &["amy"])?;
        }
        Ok(())
    })
}

#[test]
fn contract_j5_a_message_that_crashes_the_service_again_and_again_costs_no_join() -> Result<()> {
    simulate!();
    play(1, "standby", |scene| {
        let mut service = scene.populate(0, &["amy", "eve"])?;
        for _ in 0..6 {
            scene.send("groupchat", "eve", "room", POISON)?;
            scene.expect_nothing(&service, 10 * SECOND - QUIET)?;
            ensure!(service.has_ended());
            service = scene.replace(service, Model::default())?;
            scene.expect_replay(&service, &["amy", "eve"])?;
        }
        events::expect(&scene.cluster[0], "join_dropped", &[]).map(drop)
    })
}
