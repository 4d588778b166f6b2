//! A new stream is asked about each join, which is then kept, replayed or ended (contract J2, J3).

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use switchyard_tests::os::{Instant, thread};

use super::scene::{QUIET, SECOND, ensure_elapsed, play, take};
use super::service::{Iqs, Joins, Model};

const BOTH_ARE_TOLD: [&str; 2] = ["amy: has lost room/amy", "bob: has lost room/bob"];

#[test]
fn contract_j2_j3_a_standby_on_another_node_is_asked_once_and_gets_each_join_once() -> Result<()> {
    simulate!();
    play(3, "standby", |scene| {
        let active = scene.populate(0, &["zoe", "amy"])?;
        let standby = scene.connect(1, Model::default())?;
        scene.expect_nothing(&standby, QUIET)?;
        ensure!(take(&standby.questions).is_empty());
        drop(active);
        scene.expect_replay(&standby, &["zoe", "amy"])?;
        let mut questions = take(&standby.questions);
        questions.retain(|line| line != "room: stranger pings");
        ensure!(questions.first().is_some_and(|it| it.ends_with(" asks")));
        ensure!(
            questions[1..] == ["room: zoe pings", "room: amy pings"],
            "{questions:?}"
        );
        scene.wait_for_record(2)
    })
}

#[test]
fn contract_j2_a_room_that_has_kept_its_occupants_gets_no_presence() -> Result<()> {
    simulate!();
    play(1, "standby", |scene| {
        let old = scene.populate(0, &["amy"])?;
        scene.join_with_password(&old, "bob")?;
        let kept = Model::default().with("amy", "room/amelia");
        let new = scene.replace(old, kept.with("bob", "vault/bob"))?;
        scene.send("groupchat", "bob", "vault", "hello")?;
        new.expect(&["vault: bob says hello"])?;
        scene.expect_nothing(&new, 40 * SECOND)?;
        scene.wait_for_record(2)
    })
}

#[test]
fn contract_j2_responses_that_prove_nothing_lead_to_a_replay() -> Result<()> {
    simulate!();
    play(1, "standby", |scene| {
        let mut service = scene.populate(0, &["amy", "bob"])?;
        for (iqs, stranger, millis) in [
            (Iqs::Accepted, None, 0..500),
            (Iqs::Refused, None, 0..500),
            (Iqs::Ignored, None, 900..1500),
            (Iqs::Understood, Some("remote-server-not-found"), 0..500),
            (Iqs::Understood, Some("item-not-found"), 0..500),
        ] {
            service = scene.replace(
                service,
                Model {
                    iqs,
                    stranger,
                    ..Model::default()
                },
            )?;
            let start = Instant::now();
            scene.expect(&["amy: is room/amy", "bob: is room/bob"])?;
            ensure_elapsed(start, millis)?;
            service.expect(&["room: amy joins", "room: bob joins"])?;
            scene.expect_nothing(&service, QUIET)?;
        }
        Ok(())
    })
}

/// Even a self-ping can create a room.
#[test]
fn contract_j2_a_lost_room_gets_neither_a_ping_nor_a_join() -> Result<()> {
    simulate!();
    for lost_room in ["item-not-found", "gone", "bad-request"].map(Some) {
        play(1, "standby", |scene| {
            let old = scene.populate(0, &["amy", "bob"])?;
            let new = scene.replace(
                old,
                Model {
                    lost_room,
                    ..Model::default()
                },
            )?;
            scene.expect(&BOTH_ARE_TOLD)?;
            new.expect(&["room: amy leaves", "room: bob leaves"])?;
            scene.expect_nothing(&new, QUIET)?;
            ensure!(take(&new.questions).len() == 1);
            scene.wait_for_record(0)
        })?;
    }
    Ok(())
}

#[test]
fn contract_j2_a_share_that_moves_is_left_at_the_former_instance() -> Result<()> {
    simulate!();
    const USERS: usize = 16;
    for policy in ["sender", "recipient"] {
        play(3, policy, |scene| {
            let old = scene.populate(0, &[])?;
            for it in 0..USERS {
                scene.join(&old, &format!("u{it}"), &format!("r{it}"))?;
            }
            scene.wait_for_record(USERS)?;
            let new = scene.connect(1, Model::default())?;
            let mut moved = BTreeSet::new();
            while let Some(line) = scene.hear(2 * QUIET) {
                let user = (0..USERS).find(|it| line == format!("u{it}: is r{it}/u{it}"));
                ensure!(user.is_some_and(|it| moved.insert(it)), "{policy}: {line}");
            }
            ensure!((1..USERS).contains(&moved.len()), "{policy}: {moved:?}");
            for (service, verb) in [(&old, "leaves"), (&new, "joins")] {
                let lines = moved.iter().map(|it| format!("r{it}: u{it} {verb}"));
                service.expect(&Vec::from_iter(
                    Vec::from_iter(lines).iter().map(|it| &**it),
                ))?;
            }
            for it in 0..USERS {
                scene.send("groupchat", &format!("u{it}"), &format!("r{it}"), "hello")?;
                let service = if moved.contains(&it) { &new } else { &old };
                service.expect(&[&format!("r{it}: u{it} says hello")])?;
            }
            scene.expect_nothing(&old, QUIET)?;
            scene.wait_for_record(USERS)
        })?;
    }
    Ok(())
}

#[test]
fn contract_j3_a_join_with_a_password_ends_if_its_room_has_forgotten_it() -> Result<()> {
    simulate!();
    play(3, "standby", |scene| {
        let old = scene.populate(0, &[])?;
        scene.join_with_password(&old, "bob")?;
        scene.wait_for_record(1)?;
        let new = scene.replace(old, Model::default())?;
        scene.expect(&["bob: has lost vault/bob"])?;
        new.expect(&["vault: bob leaves"])?;
        scene.expect_nothing(&new, QUIET)?;
        scene.wait_for_record(0)
    })
}

#[test]
fn contract_j3_a_replay_that_creates_its_room_ends_all_joins_there() -> Result<()> {
    simulate!();
    for creator in [
        "<item affiliation='none'/><status code='201'/>",
        "<item affiliation='admin'/>",
        "<item affiliation='owner'/>",
    ] {
        play(1, "standby", |scene| {
            let (old, creator) = (scene.populate(0, &["amy", "bob"])?, Some(creator));
            let new = scene.replace(
                old,
                Model {
                    creator,
                    ..Model::default()
                },
            )?;
            scene.expect(&BOTH_ARE_TOLD)?;
            thread::sleep(QUIET);
            let got = take(&new.stanzas);
            for user in ["amy", "bob"] {
                let last = got.iter().rfind(|line| line.contains(user));
                ensure!(last == Some(&format!("room: {user} leaves")), "{got:?}");
            }
            scene.expect_nothing(&new, QUIET)?;
            scene.wait_for_record(0)
        })?;
    }
    Ok(())
}

#[test]
fn contract_j3_an_owner_who_returns_as_owner_stays() -> Result<()> {
    simulate!();
    play(3, "standby", |scene| {
        let creator = Some("<item affiliation='owner'/>");
        let model = Model {
            creator,
            ..Model::default()
        };
        let old = scene.connect(0, model.clone())?;
        scene.join(&old, "amy", "room")?;
        scene.join(&old, "bob", "room")?;
        scene.wait_for_record(2)?;
        let new = scene.replace(old, model)?;
        scene.expect_replay(&new, &["amy", "bob"])
    })
}

#[test]
fn contract_j3_a_refusal_is_passed_on_and_ends_the_join_at_once() -> Result<()> {
    simulate!();
    for (model, condition) in [
        (Model::default().with("eve", "room/amy"), "conflict"),
        (Joins::Forbidden.into(), "forbidden"),
    ] {
        play(1, "standby", |scene| {
            let new = scene.replace(scene.populate(0, &["amy"])?, model)?;
            let (start, error) = (
                Instant::now(),
                format!("amy: presence fails with {condition}"),
            );
            scene.expect(&[&error, "amy: has lost room/amy"])?;
            ensure_elapsed(start, 0..500)?;
            new.expect(&["room: amy joins", "room: amy leaves"])?;
            scene.expect_nothing(&new, QUIET)?;
            scene.wait_for_record(0)
        })?;
    }
    Ok(())
}

#[test]
fn contract_j3_a_service_gets_30_seconds_to_log_in() -> Result<()> {
    simulate!();
    play(1, "standby", |scene| {
        let logging_in = |seconds| Model {
            login_time: SECOND * seconds,
            ..Model::default()
        };
        let old = scene.populate(0, &["amy"])?;
        let (quick, start) = (scene.replace(old, logging_in(8))?, Instant::now());
        scene.expect(&["amy: is room/amy"])?;
        ensure_elapsed(start, 8000..11_000)?;
        quick.expect(&["room: amy joins"])?;
        scene.expect_nothing(&quick, QUIET)?;
        let (_slow, start) = (scene.replace(quick, logging_in(60))?, Instant::now());
        scene.expect(&[
            "amy: presence fails with recipient-unavailable",
            "amy: has lost room/amy",
        ])?;
        ensure_elapsed(start, 28_000..33_000)?;
        scene.wait_for_record(0)
    })
}
