//! Joins that crash a gateway, and what that costs its other users (contract J7).

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::client::response;
use switchyard_tests::os::{Instant, thread};
use switchyard_tests::simulation::Machine;
use switchyard_tests::{Cluster, Component, Host, HostFailure, SecondConnection, http};

use super::{
    ROOMS, connect, is_removal, join, notice, presence, request_join, start_nodes, wait_for_record,
};

const USERS: usize = 80;
const SECOND: Duration = Duration::from_secs(1);

/// A gateway whose users have been in their room for a while.
fn fill_room(host: &Host, cluster: &Cluster) -> Result<Component> {
    let mut gateway = connect(cluster, 0)?;
    for user in (0..USERS).map(|number| format!("user{number}")) {
        join(host, &mut gateway, &user, &format!("room/{user}"))?;
    }
    thread::sleep(5 * SECOND);
    Ok(gateway)
}

/// Ends `gateway` once it has read the join of `user`.
fn crash_on(mut gateway: Component, user: &str) -> Result<()> {
    while gateway.receive()?.attribute("from") != format!("{user}@host.test/r") {}
    gateway.close_and_receive_rest().map(drop)
}

/// Runs a gateway that takes a second for each join, and expects all users back within `limit`.
fn expect_all_back(host: &Host, mut gateway: Component, limit: Duration) -> Result<()> {
    let (start, mut joining, mut back) = (Instant::now(), VecDeque::new(), BTreeSet::new());
    while back.len() < USERS {
        ensure!(start.elapsed() < limit, "only {} are back", back.len());
        while let Some(request) = gateway.receive_within(SECOND / 100)? {
            let user = request.attribute("from");
            ensure!(user.starts_with("user"), "{request:?}");
            gateway.send(&format!(
                "<message from='{ROOMS}' to='{user}' type='chat'><body>Connecting</body></message>"
            ))?;
            joining.push_back((Instant::now(), request));
        }
        while let Some((_, request)) = joining.pop_front_if(|(at, _)| at.elapsed() >= SECOND) {
            gateway.send(&notice(&request, "", ""))?;
        }
        while let Some(stanza) = host.receive_within(SECOND / 100) {
            if stanza.name == "presence" && stanza.attribute("type").is_empty() {
                back.insert(stanza.attribute("to").to_owned());
            }
        }
    }
    Ok(())
}

#[test]
fn contract_j7_the_other_users_return_together_after_a_crashing_join() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start_nodes(1, &host, "standby", 600_000)?.run(|cluster| {
        let mut gateway = fill_room(&host, cluster)?;
        request_join(&host, &mut gateway, "bad", "room/bad")?;
        gateway.close()?;
        for _ in 0..2 {
            crash_on(connect(cluster, 0)?, "bad")?;
        }
        let gateway = connect(cluster, 0)?;
        ensure!(is_removal(&host.receive()?, "bad"));
        expect_all_back(&host, gateway, 2 * SECOND)
    })
}

#[test]
fn contract_a2_the_events_name_the_user_of_a_dropped_join_and_the_open_port_does_not() -> Result<()>
{
    simulate!();
    let host = Host::start("")?;
    start_nodes(1, &host, "standby", 600_000)?.run(|cluster| {
        let (node, mut gateway) = (&cluster[0], connect(cluster, 0)?);
        request_join(&host, &mut gateway, "mallory", "hideout/mallory")?;
        gateway.close()?;
        for _ in 0..2 {
            crash_on(connect(cluster, 0)?, "mallory")?;
        }
        let _gateway = connect(cluster, 0)?;
        ensure!(is_removal(&host.receive()?, "mallory"));
        crate::events::expect(
            node,
            "join_dropped",
            &["mallory@host.test/r joined hideout@"],
        )?;
        let get = |path: &str| anyhow::Ok(http::get(node.config().http, path)?.1);
        for path in ["/page.json", "/metrics", &format!("/readyz/{ROOMS}")] {
            let text = get(path)?;
            ensure!(
                !text.contains("mallory") && !text.contains("hideout"),
                "{text}"
            );
        }
        ensure!(get("/page.json?search=replayed")?.contains("join_dropped"));
        ensure!(!get("/page.json?search=mallory")?.contains("join_dropped"));
        Ok(())
    })
}

#[test]
fn contract_j7_irregular_crashes_of_a_stable_gateway_end_only_the_new_join() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start_nodes(3, &host, "standby", 600_000)?.run(|cluster| {
        let mut gateway = connect(cluster, 0)?;
        join(&host, &mut gateway, "amy", "one/amy")?;
        thread::sleep(60 * SECOND);
        join(&host, &mut gateway, "bad", "two/bad")?;
        for (seconds, node, expected) in [(3, 1, 2), (20, 2, 2), (8, 0, 1)] {
            thread::sleep(seconds * SECOND);
            drop(gateway);
            gateway = connect(cluster, node)?;
            let mut users = Vec::new();
            while let Some(request) = gateway.receive_within(SECOND)? {
                gateway.send(&notice(&request, "", ""))?;
                users.push(request.attribute("from").to_owned());
            }
            ensure!(
                users == ["amy@host.test/r", "bad@host.test/r"][..expected],
                "{users:?}"
            );
        }
        while !is_removal(&host.receive()?, "bad") {}
        Ok(())
    })
}

#[test]
fn contract_j2_a_replay_that_no_ping_has_confirmed_does_not_bounce_to_its_user() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start_nodes(1, &host, "standby", 600_000)?.run(|cluster| {
        cluster[0]
            .reload(|text| text.replace("rejoin = true", "rejoin = true\nping_timeout = 4000"))?;
        cluster[0].wait_for_log("Configuration reloaded")?;
        let mut gateway = connect(cluster, 0)?;
        let ping = gateway.receive()?;
        gateway.send(&response(&ping, "result", ""))?;
        let mut hung = connect(cluster, 0)?;
        let ping = hung.receive()?;
        hung.send(&response(&ping, "result", ""))?;
        host.send(ROOMS, &super::join_request("amy"))?;
        let request = loop {
            let stanza = gateway.receive()?;
            if stanza.name == "presence" {
                break stanza;
            }
        };
        gateway.send(&notice(&request, "", ""))?;
        host.receive()?;
        drop(gateway);
        cluster[0].wait_for_log("because it hangs")?;
        let stanza = host.receive_within(2 * SECOND);
        ensure!(stanza.is_none(), "{stanza:?}");
        Ok(())
    })
}

#[test]
fn contract_j7_a_node_that_ends_the_gateways_connection_counts_no_crash() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start_nodes(3, &host, "standby", 600_000)?.run(|cluster| {
        let mut gateway = connect(cluster, 0)?;
        request_join(&host, &mut gateway, "amy", "room/amy")?;
        for round in 0..6 {
            let node = &cluster[round % 3];
            let drain = thread::scope(|scope| {
                let closing =
                    scope.spawn(move || gateway.receive_stream_error("system-shutdown").is_ok());
                let drain = node.cluster(&["drain", node.name()]);
                ensure!(matches!(closing.join(), Ok(true)), "{drain:?}");
                drain
            })?;
            gateway = connect(cluster, (round + 1) % 3)?;
            ensure!(
                gateway.receive()?.attribute("from") == "amy@host.test/r",
                "{drain:?}"
            );
            node.cluster(&["undrain", node.name()])?;
        }
        Ok(())
    })
}

#[test]
fn contract_j7_many_suspects_do_not_wait_for_each_others_logins() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start_nodes(1, &host, "standby", 600_000)?.run(|cluster| {
        fill_room(&host, cluster)?.close()?;
        for _ in 0..2 {
            crash_on(connect(cluster, 0)?, "user0")?;
        }
        expect_all_back(&host, connect(cluster, 0)?, 22 * SECOND)
    })
}

#[test]
fn contract_j7_a_join_that_crashes_a_gateway_without_an_uplink_waits_for_one() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start_nodes(1, &host, "standby", 600_000)?.run(|cluster| {
        let (mut active, mut standby) = (connect(cluster, 0)?, connect(cluster, 0)?);
        request_join(&host, &mut active, "bad", "room/bad")?;
        host.fail(HostFailure::Down);
        host.hang_up()?;
        thread::sleep(SECOND);
        active.close()?;
        let early = standby.receive_within(3 * SECOND)?;
        ensure!(early.is_none(), "{early:?}");
        host.fail(HostFailure::None);
        crash_on(standby, "bad")
    })
}

#[test]
fn contract_j7_a_crash_that_a_frozen_node_sees_late_does_not_clear_its_join() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start_nodes(1, &host, "standby", 600_000)?.run(|cluster| {
        let mut gateway = connect(cluster, 0)?;
        join(&host, &mut gateway, "bad", "room/bad")?;
        gateway.close()?;
        let mut gateway = connect(cluster, 0)?;
        let request = gateway.receive()?;
        gateway.send(&notice(&request, "", ""))?;
        thread::sleep(SECOND / 10);
        cluster[0].pause()?;
        drop(gateway);
        thread::sleep(20 * SECOND);
        cluster[0].resume()?;
        thread::sleep(5 * SECOND);
        for _ in 0..2 {
            crash_on(connect(cluster, 0)?, "bad")?;
        }
        let replay = connect(cluster, 0)?.receive_within(5 * SECOND)?;
        ensure!(replay.is_none(), "{replay:?}");
        Ok(())
    })
}

#[test]
fn contract_j7_an_uplink_on_an_unreachable_node_is_not_open() -> Result<()> {
    crate::simulated(|| {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start_nodes(3, &host, "standby", 600_000)?.run(|cluster| {
            let holder = crate::uplinks::holder(cluster)?;
            let [node, other] = [1, 2].map(|offset| (holder + offset) % 3);
            let (mut active, mut standby) = (connect(cluster, node)?, connect(cluster, node)?);
            request_join(&host, &mut active, "bad", "room/bad")?;
            thread::sleep(SECOND);
            // When the quorum returns, the holder's row stays for another lease.
            Machine::named(cluster[holder].name()).power_off();
            cluster[other].pause()?;
            thread::sleep(8 * SECOND);
            cluster[other].resume()?;
            thread::sleep(3 * SECOND);
            active.close()?;
            let early = standby.receive_within(3 * SECOND)?;
            ensure!(early.is_none(), "{early:?}");
            crash_on(standby, "bad")
        })
    })
}

#[test]
fn contract_j7_a_suspect_that_is_accepted_after_its_timeout_gets_no_fourth_instance() -> Result<()>
{
    simulate!();
    let host = Host::start("")?;
    start_nodes(1, &host, "standby", 600_000)?.run(|cluster| {
        let mut gateway = connect(cluster, 0)?;
        request_join(&host, &mut gateway, "amy", "room/amy")?;
        gateway.close()?;
        crash_on(connect(cluster, 0)?, "amy")?;

        let mut frozen = connect(cluster, 0)?;
        let request = frozen.receive()?;
        let removal = host.receive()?;
        ensure!(is_removal(&removal, "amy"), "{removal:?}");
        frozen.send(&notice(&request, "", ""))?;
        thread::sleep(SECOND / 10);
        frozen.close_and_receive_rest()?;

        let replay = connect(cluster, 0)?.receive_within(5 * SECOND)?;
        ensure!(replay.is_none(), "{replay:?}");
        Ok(())
    })
}

#[test]
fn contract_j2_a_node_that_missed_an_acceptance_delivers_a_repeated_message() -> Result<()> {
    crate::simulated(|| {
        let host = Host::start("")?;
        start_nodes(3, &host, "standby", 600_000)?.run(|cluster| {
            let (holder, leader) = (crate::uplinks::holder(cluster)?, cluster.leader()?);
            let late = (0..3).find(|node| ![holder, leader].contains(node));
            let late = late.context("no third node")?;
            let write = || host.send_message("amy@host.test/r", &format!("room@{ROOMS}"), "hello");
            let mut gateway = connect(cluster, holder)?;
            join(&host, &mut gateway, "amy", "room/amy")?;
            gateway.close()?;
            let crashing = connect(cluster, holder)?;
            write()?;
            thread::sleep(SECOND / 10);
            crash_on(crashing, "amy")?;
            thread::sleep(SECOND / 2);

            // It knows that the message has left a gate, and next hears of the join's end.
            cluster[late].pause()?;
            let mut gateway = connect(cluster, holder)?;
            let request = gateway.receive()?;
            gateway.send(&notice(&request, "", ""))?;
            host.receive()?;
            gateway.receive_message("hello")?;
            host.send(ROOMS, &presence("amy", "room/amy", "type='unavailable'/>"))?;
            gateway.receive()?;
            cluster[late].resume()?;
            wait_for_record(cluster, 0)?;

            gateway.close()?;
            let mut gateway = connect(cluster, late)?;
            join(&host, &mut gateway, "amy", "room/amy")?;
            write()?;
            gateway.receive_message("hello").map(drop)
        })
    })
}

#[test]
fn contract_j2_the_messages_of_an_ended_join_bounce_although_the_next_node_was_down() -> Result<()>
{
    crate::simulated(|| {
        let host = Host::start("")?;
        start_nodes(3, &host, "standby", 600_000)?.run(|cluster| {
            let holder = crate::uplinks::holder(cluster)?;
            let next = (holder + 1) % 3;
            ensure!(cluster[next].terminate()?.success());
            let mut gateway = connect(cluster, holder)?;
            join(&host, &mut gateway, "amy", "room/amy")?;
            gateway.close()?;
            let crashing = connect(cluster, holder)?;
            let write = || host.send_message("amy@host.test/r", &format!("room@{ROOMS}"), "hello");
            write()?;
            thread::sleep(SECOND / 10);
            crash_on(crashing, "amy")?;
            thread::sleep(SECOND / 2);
            host.send(ROOMS, &presence("amy", "room/amy", "type='unavailable'/>"))?;
            thread::sleep(SECOND);
            write()?;

            cluster[next].start()?;
            cluster[next].wait_ready()?;
            let mut gateway = connect(cluster, next)?;
            let first = gateway.receive()?;
            ensure!(first.attribute("type") == "unavailable", "{first:?}");
            let bounce = host.receive()?;
            ensure!(
                bounce.body() == "hello" && bounce.stanza_error().is_some(),
                "{bounce:?}"
            );
            // The identical message after the join's end has one outcome. A node that has copied
            // the record of the first cannot tell the two apart, and bounces both.
            let arrived = gateway.receive_within(5 * SECOND)?;
            let bounced = host.receive_within(SECOND);
            let bounced = bounced.filter(|it| it.stanza_error().is_some());
            let outcomes = Vec::from_iter(arrived.iter().chain(&bounced).map(|it| it.body()));
            ensure!(outcomes == ["hello"], "{arrived:?} and {bounced:?}");
            Ok(())
        })
    })
}

#[test]
fn contract_j2_d2_waiting_messages_keep_their_order_when_the_next_gateway_crashes_too() -> Result<()>
{
    simulate!();
    let host = Host::start("")?;
    start_nodes(3, &host, "standby", 600_000)?.run(|cluster| {
        let mut gateway = connect(cluster, 0)?;
        join(&host, &mut gateway, "amy", "room/amy")?;
        let write = |bodies: [&str; 2]| {
            for body in bodies {
                host.send_message("amy@host.test/r", &format!("room@{ROOMS}"), body)?;
                thread::sleep(SECOND / 10);
            }
            anyhow::Ok(())
        };
        for (second, third) in (0..9).map(|case| (case / 3, case % 3)) {
            thread::sleep(2 * SECOND);
            gateway.close()?;
            let crashing = connect(cluster, second)?;
            write(["a", "b"])?;
            crash_on(crashing, "amy")?;
            write(["c", "a"])?;
            gateway = connect(cluster, third)?;
            let request = gateway.receive()?;
            thread::sleep(SECOND / 2);
            gateway.send(&notice(&request, "", ""))?;
            host.receive()?;
            let mut bodies = String::new();
            while bodies.len() < 4 {
                bodies += gateway.receive()?.body();
            }
            ensure!(bodies == "abca", "nodes {second} and {third}: {bodies}");
            // A new join starts without crashes.
            host.send(ROOMS, &presence("amy", "room/amy", "type='unavailable'/>"))?;
            gateway.receive()?;
            join(&host, &mut gateway, "amy", "room/amy")?;
        }
        Ok(())
    })
}
