//! What the record holds (contract J1).

use std::process::Command;

use anyhow::{Result, ensure};
use switchyard_tests::os::Instant;
use switchyard_tests::{SECRET, TIMEOUT, eventually, http, switchyard};

use super::scene::{QUIET, ensure_elapsed, play, take};
use super::service::{Joins, MUC, Model, ROOMS, confirmation, removal};

#[test]
fn contract_j1_the_record_follows_nicknames_status_leaves_and_removals() -> Result<()> {
    simulate!();
    play(3, "standby", |scene| {
        let old = scene.populate(0, &["zoe", "left", "kicked", "bob", "late", "amy"])?;
        scene.leave("left", "room")?;
        scene.presence("bob", "room/robert", ">")?;
        scene.presence("amy", "room/amy", "><status>away</status>")?;
        old.send(&removal("kicked", "room/kicked", "<status code='307'/>"))?;
        scene.expect(&[
            "left: has left room/left",
            "bob: has left room/bob",
            "bob: is room/robert",
            "amy: is room/amy",
            "kicked: has left room/kicked",
        ])?;
        drop(old);
        scene.cluster[1].wait_until_forgotten(ROOMS, TIMEOUT)?;
        scene.leave("late", "room")?;
        ensure!(scene.hear(QUIET).is_none());
        let new = scene.connect(1, Model::default())?;
        scene.expect(&[
            "zoe: is room/zoe",
            "bob: is room/robert",
            "amy: is room/amy",
        ])?;
        let mut got = take(&new.stanzas);
        got.retain(|line| line != "room: late leaves");
        let replays = ["zoe joins", "bob joins as robert", "amy joins (away)"];
        ensure!(got == replays.map(|it| format!("room: {it}")), "{got:?}");
        scene.expect_nothing(&new, QUIET)
    })
}

#[test]
fn contract_j1_only_a_confirmed_request_is_recorded() -> Result<()> {
    simulate!();
    play(1, "standby", |scene| {
        let old = scene.connect(0, Joins::Ignored.into())?;
        for user in ["unanswered", "bare", "plain"] {
            scene.request_join(user, "room", "")?;
            old.expect(&[&format!("room: {user} joins with history")])?;
        }
        old.send(&confirmation("bare", "room/bare", "").replace("/r'", "'"))?;
        old.send(&confirmation("plain", "room/plain", "").replace("<status code='110'/>", ""))?;
        old.send(&confirmation("unasked", "room/unasked", ""))?;
        // The service is itself an occupant of the server's room `hall`.
        old.send(&format!(
            "<presence from='bridge@{ROOMS}/r' to='hall@host.test/r'><x xmlns='{MUC}'/></presence>"
        ))?;
        let own = format!("><x xmlns='{MUC}#user'><status code='110'/></x>");
        scene.presence("hall", "bridge/r", &own)?;
        old.expect(&["bridge: hall changes as r"])?;
        scene.expect(&[
            "bare: is room/bare",
            "plain: is room/plain",
            "unasked: is room/unasked",
            "hall: is bridge/r",
        ])?;
        scene.wait_for_record(0)?;
        let (new, start) = (scene.replace(old, Model::default())?, Instant::now());
        scene.send("groupchat", "plain", "room", "hello")?;
        scene.send("groupchat", "hall", "bridge/r", "hello")?;
        new.expect(&["room: plain says hello", "bridge: hall says hello"])?;
        ensure_elapsed(start, 0..500)?;
        scene.expect_nothing(&new, 2 * TIMEOUT)?;
        ensure!(take(&new.questions).is_empty());
        Ok(())
    })
}

#[test]
fn contract_j1_a_shutdown_notice_counts_only_if_its_stream_goes_on() -> Result<()> {
    simulate!();
    play(1, "standby", |scene| {
        let (old, start) = (scene.populate(0, &["amy", "bob"])?, Instant::now());
        old.send(&removal("bob", "room/bob", "<status code='332'/>"))?;
        scene.expect(&["bob: has left room/bob"])?;
        ensure_elapsed(start, 3000..4000)?;
        old.send(&removal("amy", "room/amy", "<status code='332'/>"))?;
        let new = scene.replace(old, Model::default())?;
        scene.expect_replay(&new, &["amy"])
    })
}

#[test]
fn contract_j1_a_full_record_is_reported_until_a_reload_raises_its_limit() -> Result<()> {
    simulate!();
    const SMALL: &str = "max_join_bytes = 1048576";
    const USERS: usize = 400;
    play(1, "standby", |scene| {
        let (node, service) = (&scene.cluster[0], scene.populate(0, &[])?);
        let metric = |name: &str| http::metric(node.config().http, name);
        let expect_full = |is_full: bool| {
            eventually("the status", TIMEOUT, || {
                let status = node.switchyard(&["status"])?.stdout;
                let warns = status.contains("raise node.max_join_bytes");
                ensure!(warns == is_full, "{status}");
                ensure!(metric("switchyard_room_record_full")? == u64::from(is_full));
                Ok(())
            })
        };
        node.reload(|text| text.replace("[node]", &format!("[node]\n{SMALL}")))?;
        node.wait_for_log("node.max_join_bytes")?;
        expect_full(false)?;
        let join = format!("><status>{}</status><x xmlns='{MUC}'/>", "x".repeat(4000));
        for user in (0..USERS).map(|it| format!("user{it}")) {
            scene.presence(&user, &format!("room/{user}"), &join)?;
            scene.expect(&[&format!("{user}: is room/{user}")])?;
        }
        expect_full(true)?;
        let recorded = metric("switchyard_room_joins")? as usize;
        ensure!((1..USERS).contains(&recorded), "{recorded}");
        ensure!(metric("switchyard_room_record_bytes")? <= 1 << 20);
        ensure!(metric("switchyard_room_joins_unrecorded_total")? > 0);
        node.reload(|text| text.replace(SMALL, ""))?;
        expect_full(false)?;
        ensure!(take(&service.stanzas).len() == USERS);
        scene.join(&service, "amy", "room")?;
        scene.wait_for_record(recorded + 1)
    })
}

#[test]
fn contract_j1_joins_outlast_a_reload_that_moves_rejoin_to_a_declaration() -> Result<()> {
    simulate!();
    play(1, "standby", |scene| {
        let (node, mut service) = (&scene.cluster[0], scene.populate(0, &["amy"])?);
        let table = format!("\n[[component]]\ndomain = '{ROOMS}'\npassword = '{SECRET}'\n");
        for round in 0..4 {
            node.reload(|text| match round % 2 {
                0 => text.replace("rejoin = true", "#rejoin") + &table,
                _ => text.replace("#rejoin", "rejoin = true").replace(&table, ""),
            })?;
            eventually("the reset", TIMEOUT, || {
                let reloads = node.log().matches("Configuration reloaded").count();
                ensure!(service.has_ended() && reloads > round);
                Ok(())
            })?;
            service = scene.replace(service, Model::default())?;
            scene.expect_replay(&service, &["amy"])?;
        }
        Ok(())
    })
}

#[test]
fn contract_j1_a4_open_connections_keep_their_joins_when_rejoin_is_turned_off() -> Result<()> {
    simulate!();
    play(1, "standby", |scene| {
        let active = scene.populate(0, &["amy"])?;
        let standby = scene.connect(0, Model::default())?;
        scene.cluster[0].reload(|text| text.replace("rejoin = true", "rejoin = false"))?;
        scene.cluster[0].wait_for_log("Configuration reloaded")?;
        scene.join(&active, "bob", "room")?;
        drop(active);
        scene.expect_replay(&standby, &["amy", "bob"])
    })
}

/// The benchmark fails unless each join is replayed exactly once, and no user is removed.
#[test]
fn contract_j3_the_gateway_benchmark_takes_over_every_join() -> Result<()> {
    let output = Command::new(env!("CARGO_BIN_EXE_load"))
        .args(["--gateway", "500", "--takeover", "--binary"])
        .arg(switchyard()?)
        .output()?;
    let report = String::from_utf8_lossy(&output.stdout);
    ensure!(report.contains("500 joins replayed"), "{output:?}");
    Ok(())
}
