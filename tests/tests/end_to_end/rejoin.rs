//! Users stay in their rooms when the instance changes (contract J).

mod congestion;
mod crashes;
mod gaps;
mod impaired;
mod late_crashes;
mod logins;
mod moves;
mod reloads;
mod restarts;
mod returned;
mod suspects;
mod transit;

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::{
    Cluster, Component, Element, Host, HostFailure, SECRET, TIMEOUT, eventually, http, switchyard,
};

use crate::resumable::Resumable;

const ROOMS: &str = "muc.host.test";
const MUC: &str = "http://jabber.org/protocol/muc";
const PASSWORD: &str = "open-sesame";

/// Three nodes with an uplink to `host`, and a listener with `rejoin` on their spare ports.
fn start(host: &Host, policy: &str, hold: u32) -> Result<Cluster> {
    start_nodes(3, host, policy, hold)
}

fn start_nodes(count: usize, host: &Host, policy: &str, hold: u32) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(count)?;
    for node in &mut cluster[..] {
        node.configure(|config| {
            config.more = format!(
                "[[listen.component]]\nip_address = '{}'\nport = {}\npassword = '{SECRET}'\nhold = {hold}\n\
                 conflict_behaviour = 'share'\nbalance = '{policy}'\nrejoin = true\n{}",
                config.spare.ip(),
                config.spare.port(),
                host.uplink(ROOMS)
            );
        })?;
    }
    cluster.start_all()?;
    host.wait_for(ROOMS, 1)?;
    Ok(cluster)
}

fn connect(cluster: &Cluster, node: usize) -> Result<Component> {
    Component::connect(cluster[node].config().spare, ROOMS)
}

fn presence(user: &str, occupant: &str, rest: &str) -> String {
    let to = occupant.replace('/', &format!("@{ROOMS}/"));
    format!("<presence from='{user}@host.test/r' to='{to}' {rest}")
}

/// A room's presence for the occupant that `request` is about.
fn notice(request: &Element, kind: &str, details: &str) -> String {
    let [user, occupant] = ["from", "to"].map(|it| request.attribute(it));
    format!(
        "<presence from='{occupant}' to='{user}' {kind}><x xmlns='{MUC}#user'>{details}\
         <status code='110'/></x></presence>"
    )
}

fn absent(request: &Element, code: u32) -> String {
    notice(
        request,
        "type='unavailable'",
        &format!("<status code='{code}'/>"),
    )
}

fn request_join(
    host: &Host,
    service: &mut Component,
    user: &str,
    occupant: &str,
) -> Result<Element> {
    let join = format!(
        "><x xmlns='{MUC}'><history maxstanzas='20'/><password>{PASSWORD}</password></x></presence>"
    );
    host.send(ROOMS, &presence(user, occupant, &join))?;
    service.receive()
}

fn join(host: &Host, service: &mut Component, user: &str, occupant: &str) -> Result<Element> {
    let request = request_join(host, service, user, occupant)?;
    service.send(&notice(&request, "", ""))?;
    ensure!(host.receive()?.attribute("from") == request.attribute("to"));
    Ok(request)
}

/// Waits until every running node has `count` joins in its record.
fn wait_for_record(cluster: &Cluster, count: usize) -> Result<()> {
    for node in cluster.iter().filter(|it| it.is_running()) {
        eventually("the record", TIMEOUT, || {
            let metrics = http::get(node.config().http, "/metrics")?.1;
            let value = metrics
                .lines()
                .find_map(|it| it.strip_prefix("switchyard_room_joins "));
            ensure!(
                value == Some(&*count.to_string()),
                "{}: {value:?}",
                node.name()
            );
            Ok(())
        })?;
    }
    Ok(())
}

/// Expects exactly these joins, each as `USER ROOM/NICK`, and accepts them.
fn expect_replay(host: &Host, service: &mut Component, joins: &[&str]) -> Result<()> {
    host.send_message("marker@host.test", &format!("marker@{ROOMS}"), "end")?;
    let mut replayed = Vec::new();
    loop {
        let stanza = service.receive()?;
        if stanza.body() == "end" {
            break;
        }
        let details = stanza.child("x").with_context(|| format!("{stanza:?}"))?;
        ensure!(details.child("password").context("no password")?.text == PASSWORD);
        ensure!(
            details
                .child("history")
                .context("no limit")?
                .attribute("maxstanzas")
                == "0"
        );
        let user = stanza.attribute("from").replace("@host.test/r", "");
        let occupant = stanza.attribute("to").replace(&format!("@{ROOMS}"), "");
        replayed.push(format!("{user} {occupant}"));
        service.send(&notice(&stanza, "", ""))?;
        let confirmation = host.receive()?;
        ensure!(
            confirmation.attribute("type").is_empty(),
            "{confirmation:?}"
        );
    }
    ensure!(replayed == joins, "{replayed:?}");
    Ok(())
}

fn is_removal(stanza: &Element, user: &str) -> bool {
    let details = stanza.children.iter().flat_map(|it| &it.children);
    let codes: BTreeSet<_> = details.map(|it| it.attribute("code")).collect();
    stanza.attribute("type") == "unavailable"
        && stanza.attribute("to") == format!("{user}@host.test/r")
        && codes.is_superset(&["110", "333"].into())
}

#[test]
fn contract_j4_a_full_record_is_reported_until_a_reload_raises_its_limit() -> Result<()> {
    simulate!();
    const SMALL: &str = "max_join_bytes = 1048576";
    let host = Host::start("")?;
    start_nodes(1, &host, "standby", 600_000)?.run(|cluster| {
        let (node, mut service) = (&cluster[0], connect(cluster, 0)?);
        let expect_full = |is_full: bool| {
            eventually("the status", TIMEOUT, || {
                let status = node.switchyard(&["status"])?.stdout;
                ensure!(
                    status.contains("raise node.max_join_bytes") == is_full,
                    "{status}"
                );
                let gauge = http::metric(node.config().http, "switchyard_room_record_full")?;
                ensure!(gauge == u64::from(is_full));
                Ok(())
            })
        };
        node.reload(|text| text.replace("[node]", &format!("[node]\n{SMALL}")))?;
        node.wait_for_log("node.max_join_bytes")?;
        expect_full(false)?;
        for user in 0..800 {
            join(
                &host,
                &mut service,
                &format!("user{user}"),
                &format!("room/{user}"),
            )?;
        }
        expect_full(true)?;
        node.wait_for_log("The record of room joins is full")?;
        let recorded = http::metric(node.config().http, "switchyard_room_joins")?;
        ensure!(recorded < 800);
        node.reload(|text| text.replace(SMALL, ""))?;
        expect_full(false)?;
        for user in 800..850 {
            join(
                &host,
                &mut service,
                &format!("user{user}"),
                &format!("room/{user}"),
            )?;
        }
        wait_for_record(cluster, recorded as usize + 50)
    })
}

/// The benchmark fails unless each join is replayed exactly once, and no user is removed.
#[test]
fn contract_j2_the_gateway_benchmark_takes_over_every_join() -> Result<()> {
    let output = Command::new(env!("CARGO_BIN_EXE_load"))
        .args(["--gateway", "500", "--takeover", "--binary"])
        .arg(switchyard()?)
        .output()?;
    let report = String::from_utf8_lossy(&output.stdout);
    ensure!(report.contains("500 joins replayed"), "{output:?}");
    Ok(())
}

#[test]
fn contract_j1_j2_a_new_copy_gets_the_joins_that_are_in_force_in_order() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "standby", 600_000)?.run(|cluster| {
        let mut old = connect(cluster, 0)?;
        let mut joins = Vec::new();
        for user in ["zoe", "left", "kicked", "bob", "late", "amy"] {
            joins.push(join(&host, &mut old, user, &format!("room/{user}"))?);
        }
        host.send(ROOMS, &presence("left", "room/left", "type='unavailable'/>"))?;
        old.receive()?;
        host.send(ROOMS, &presence("bob", "room/robert", "/>"))?;
        let renaming = old.receive()?;
        let refused = request_join(&host, &mut old, "banned", "room/banned")?;
        for stanza in [
            absent(&joins[2], 307),
            notice(&joins[3], "type='unavailable'", "<item nick='robert'/><status code='303'/>"),
            notice(&renaming, "", ""),
            notice(&refused, "type='error'", ""),
        ] {
            old.send(&stanza)?;
            host.receive()?;
        }
        // No user gets these: the server's next stanzas are for the refused replay.
        let occupants = [&joins[0], &renaming, &joins[5]];
        old.send(&occupants.map(|it| absent(it, 332)).concat())?;
        old.close()?;
        cluster[1].wait_until_forgotten(ROOMS, TIMEOUT)?;
        host.send(ROOMS, &presence("late", "room/late", "type='unavailable'/>"))?;
        // The refused join is still recorded, in case the room accepts it after all.
        wait_for_record(cluster, 4)?;

        let mut new = connect(cluster, 1)?;
        let mut received = Vec::new();
        for _ in 0..4 {
            received.push(new.receive()?);
        }
        // The queued leave is another user's stanza, so it can arrive before or after the joins.
        let position = received.iter().position(|it| it.attribute("type") == "unavailable");
        let leave = received.remove(position.context("no leave")?);
        ensure!(leave.attribute("from") == "late@host.test/r", "{leave:?}");
        ensure!(leave.attribute("to") == format!("room@{ROOMS}/late"), "{leave:?}");
        ensure!(received.iter().all(|it| it.attribute("type").is_empty()), "{received:?}");
        let nicks = received
            .iter()
            .filter_map(|it| it.attribute("to").split('/').nth(1));
        ensure!(nicks.eq(["zoe", "robert", "amy"]), "{received:?}");

        // A refused replay ends the join, and its user is told.
        let refusal = "<error type='auth'><forbidden xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error>";
        new.send(&format!(
            "<presence type='error' from='room@{ROOMS}/zoe' to='zoe@host.test/r'>{refusal}</presence>"
        ))?;
        let told = [host.receive()?, host.receive()?];
        ensure!(told.iter().any(|it| is_removal(it, "zoe")), "{told:?}");
        let mut standby = connect(cluster, 1)?;
        drop(new);
        let first = standby.receive()?;
        ensure!(first.attribute("from") == "bob@host.test/r", "{first:?}");
        expect_replay(&host, &mut standby, &["amy room/amy"])?;
        ensure!(cluster.iter().all(|it| !it.log().contains(PASSWORD)));
        Ok(())
    })
}

#[test]
fn contract_j2_a_room_whose_share_moves_is_left_at_the_old_copy() -> Result<()> {
    simulate!();
    const COUNT: usize = 24;
    let host = Host::start("")?;
    start(&host, "recipient", 600_000)?.run(|cluster| {
        let mut old = connect(cluster, 0)?;
        for room in 0..COUNT {
            // The new copy never responds, so it would get no message for a room with a password.
            let open = format!("><x xmlns='{MUC}'/></presence>");
            host.send(ROOMS, &presence("amy", &format!("r{room}/amy"), &open))?;
            let request = old.receive()?;
            old.send(&notice(&request, "", ""))?;
            host.receive()?;
        }
        wait_for_record(cluster, COUNT)?;
        let mut new = connect(cluster, 1)?;
        let mut moved = vec![new.receive()?];
        // Each room's message must find its occupant, so it comes after the join.
        for room in 0..COUNT {
            host.send_message("amy@host.test/r", &format!("r{room}@{ROOMS}"), "hello")?;
        }
        let (mut left, mut messages) = (Vec::new(), 0);
        let room = |it: &Element| it.attribute("to").split('/').next().map(str::to_owned);
        eventually("the messages and the leaves", TIMEOUT, || {
            let pause = Duration::from_millis(10);
            while let Some(stanza) = new.receive_within(pause)? {
                match &*stanza.name {
                    "presence" => moved.push(stanza),
                    _ => messages += usize::from(moved.iter().any(|it| room(it) == room(&stanza))),
                }
            }
            while let Some(stanza) = old.receive_within(pause)? {
                match stanza.attribute("type") {
                    "unavailable" => left.push(stanza),
                    _ => messages += 1,
                }
            }
            ensure!(messages == COUNT && left.len() == moved.len(), "{messages}");
            Ok(())
        })?;
        let rooms = |all: &[Element]| all.iter().map(room).collect::<BTreeSet<_>>();
        ensure!(moved.len() < COUNT && rooms(&left) == rooms(&moved));
        for request in &left {
            old.send(&notice(request, "type='unavailable'", ""))?;
        }
        old.send_message("amy@host.test/r", "nothing before this")?;
        ensure!(host.receive()?.body() == "nothing before this");
        wait_for_record(cluster, COUNT)
    })
}

#[test]
fn contract_j2_a_users_messages_wait_until_the_room_has_accepted_the_replayed_join() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "standby", 600_000)?.run(|cluster| {
        let mut service = connect(cluster, 0)?;
        join(&host, &mut service, "amy", "room/amy")?;
        wait_for_record(cluster, 1)?;
        // The uplink is on one node, so the messages come both locally and over a link.
        for node in [1, 2] {
            service.close()?;
            cluster[0].wait_until_forgotten(ROOMS, TIMEOUT)?;
            for (user, body) in [("amy", "one"), ("bob", "other"), ("amy", "two")] {
                host.send_message(
                    &format!("{user}@host.test/r"),
                    &format!("room@{ROOMS}"),
                    body,
                )?;
            }
            service = connect(cluster, node)?;
            // Bob's message does not wait for Amy's join, so either can be first.
            let mut first_two = [service.receive()?, service.receive()?];
            first_two.sort_by_key(|stanza| stanza.name == "presence");
            let [other, replayed] = first_two;
            ensure!(other.body() == "other", "{other:?}");
            ensure!(replayed.name == "presence", "{replayed:?}");
            service.send_message("amy@host.test/r", "connecting")?;
            let early = service.receive_within(Duration::from_millis(200))?;
            ensure!(early.is_none(), "{early:?}");
            service.send(&notice(&replayed, "", ""))?;
            service.receive_message("one")?;
            service.receive_message("two")?;
        }
        Ok(())
    })
}

#[test]
fn contract_j1_a_join_ends_when_the_server_no_longer_has_the_users_session() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "standby", 600_000)?.run(|cluster| {
        let mut service = connect(cluster, 0)?;
        for (user, condition) in [("amy", "remote-server-timeout"), ("bob", "service-unavailable")] {
            join(&host, &mut service, user, &format!("room/{user}"))?;
            let bounce = format!(
                "<message type='error' from='{user}@host.test/r' to='room@{ROOMS}/zoe'><error type='cancel'>\
                 <{condition} xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error></message>"
            );
            host.send(ROOMS, &bounce)?;
            ensure!(service.receive()?.attribute("type") == "error");
        }
        service.close()?;
        wait_for_record(cluster, 1)?;
        let mut service = connect(cluster, 0)?;
        let replayed = service.receive()?;
        ensure!(replayed.attribute("from") == "amy@host.test/r", "{replayed:?}");
        expect_replay(&host, &mut service, &[])
    })
}

#[test]
fn contract_j3_occupants_are_told_when_no_instance_returns_or_a_running_one_drops_them()
-> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "local", 500)?.run(|cluster| {
        let mut service = connect(cluster, 0)?;
        let dropped = join(&host, &mut service, "bob", "room/bob")?;
        join(&host, &mut service, "amy", "room/amy")?;
        service.send(&absent(&dropped, 332))?;
        let told = host.receive()?;
        ensure!(told.attribute("to") == "bob@host.test/r" && !is_removal(&told, "bob"));
        drop(service);
        let told = host.receive()?;
        ensure!(is_removal(&told, "amy"), "{told:?}");
        ensure!(told.attribute("from") == format!("room@{ROOMS}/amy"));
        wait_for_record(cluster, 0)?;
        expect_replay(&host, &mut connect(cluster, 1)?, &[])
    })
}

#[test]
fn contract_j4_the_record_survives_a_rolling_restart_and_the_loss_of_a_node() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "standby", 600_000)?.run(|cluster| {
        let mut service = connect(cluster, 0)?;
        join(&host, &mut service, "bob", "one/bob")?;
        join(&host, &mut service, "amy", "two/amy")?;
        service.close()?;
        for node in 0..3 {
            ensure!(cluster[node].terminate()?.success());
            cluster.start_all()?;
        }
        wait_for_record(cluster, 2)?;
        // This leaves the uplink to the other two.
        cluster[0].terminate()?;
        cluster.start_all()?;
        let joins = ["bob one/bob", "amy two/amy"];
        let mut service = connect(cluster, 0)?;
        let first = service.receive()?;
        ensure!(first.attribute("from") == "bob@host.test/r", "{first:?}");
        expect_replay(&host, &mut service, &joins[1..])?;
        cluster[0].kill();
        let mut service = eventually("a quorum", TIMEOUT, || connect(cluster, 1))?;
        let replayed = [service.receive()?, service.receive()?];
        let users = replayed.each_ref().map(|it| it.attribute("from"));
        ensure!(
            users == ["bob@host.test/r", "amy@host.test/r"],
            "{replayed:?}"
        );
        Ok(())
    })
}

/// A resumable room service on the first node, with `users` in its room.
fn resumable_room(
    host: &Host,
    cluster: &Cluster,
    users: &[&str],
) -> Result<(Resumable, Vec<Element>)> {
    let mut service = Resumable::connect(cluster[0].config().spare, ROOMS)?;
    let mut joins = Vec::new();
    for user in users {
        host.send(ROOMS, &join_request(user))?;
        let request = service.receive()?;
        service.send(&[notice(&request, "", "")])?;
        host.receive()?;
        joins.push(request);
    }
    service.wait_for_acknowledgement()?;
    wait_for_record(cluster, users.len())?;
    Ok((service, joins))
}

fn join_request(user: &str) -> String {
    let rest = format!("><x xmlns='{MUC}'><password>{PASSWORD}</password></x></presence>");
    presence(user, &format!("room/{user}"), &rest)
}

/// Connects a new copy, and expects the join with the nickname `first`, and then exactly `rest`.
fn expect_takeover(host: &Host, cluster: &Cluster, first: &str, rest: &[&str]) -> Result<()> {
    let mut new = connect(cluster, 2)?;
    let replayed = new.receive()?;
    ensure!(
        replayed.attribute("to") == format!("room@{ROOMS}/{first}"),
        "{replayed:?}"
    );
    expect_replay(host, &mut new, rest)
}

#[test]
fn contract_j1_j3_a_rooms_uncertain_presence_counts_and_removed_users_are_told() -> Result<()> {
    simulate!();
    for node in [0, 1] {
        let host = Host::start("")?;
        start(&host, "standby", 600_000)?.run(|cluster| {
            let users = ["banned", "kicked", "destroyed", "dropped", "bob", "amy"];
            let (mut service, joins) = resumable_room(&host, cluster, &users)?;
            let gone = |join, details| notice(join, "type='unavailable'", details);
            // Amy is kicked and joins again, and the node acknowledges none of it.
            let mut uncertain = vec![absent(&joins[5], 307), notice(&joins[5], "", "")];
            service.send(&uncertain[..1])?;
            host.receive()?;
            host.send(ROOMS, &join_request("amy"))?;
            service.receive()?;
            service.send(&uncertain[1..])?;
            host.receive()?;
            wait_for_record(cluster, users.len())?;
            uncertain.extend([
                absent(&joins[0], 301),
                absent(&joins[1], 307),
                gone(&joins[2], "<destroy/>"),
                gone(&joins[3], ""),
                gone(&joins[4], "<item nick='robert'/><status code='303'/>"),
            ]);
            service.resume(cluster[node].config().spare, &uncertain)?;
            let told = [(); 4].map(|()| host.receive());
            let told = told.into_iter().collect::<Result<Vec<_>>>()?;
            let is_told = |user: &&str| told.iter().any(|it| is_removal(it, user));
            ensure!(users[..4].iter().all(is_told), "{told:?}");
            wait_for_record(cluster, 2)?;
            service.close()?;
            expect_takeover(&host, cluster, "robert", &["amy room/amy"])
        })?;
    }
    Ok(())
}

#[test]
fn contract_j2_a_join_is_repeated_if_its_acceptance_was_uncertain() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "standby", 600_000)?.run(|cluster| {
        let (mut service, _) = resumable_room(&host, cluster, &["amy"])?;
        host.send(ROOMS, &(join_request("eve") + &join_request("bob")))?;
        let (banned, waiting) = (service.receive()?, service.receive()?);
        service.wait_for_acknowledgement()?;
        wait_for_record(cluster, 3)?;
        let uncertain = [
            notice(&banned, "", ""),
            notice(&waiting, "", ""),
            absent(&banned, 301),
        ];
        service.resume(cluster[1].config().spare, &uncertain)?;
        let repeated = service.receive()?;
        let seen = ["from", "type"].map(|name| repeated.attribute(name));
        ensure!(seen == ["bob@host.test/r", ""], "{repeated:?}");
        Ok(())
    })
}

#[test]
fn contract_j1_a_users_uncertain_leave_ends_the_join_unless_a_join_follows() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "standby", 600_000)?.run(|cluster| {
        let mut service = connect(cluster, 0)?;
        let mut users = Resumable::connect(cluster[1].config().spare, "bots.test")?;
        let own = |xml: String| xml.replace("@host.test", "@bots.test");
        let leave = |user| {
            own(presence(
                user,
                &format!("room/{user}"),
                "type='unavailable'/>",
            ))
        };
        for user in ["amy", "bob"] {
            users.send(&[own(join_request(user))])?;
            let request = service.receive()?;
            service.send(&notice(&request, "", ""))?;
            users.receive()?;
        }
        users.wait_for_acknowledgement()?;
        wait_for_record(cluster, 2)?;
        let uncertain = [leave("amy"), leave("bob"), own(join_request("amy"))];
        users.resume(cluster[2].config().spare, &uncertain)?;
        wait_for_record(cluster, 1)?;
        let left = service.receive()?;
        let seen = ["from", "type"].map(|it| left.attribute(it));
        ensure!(seen == ["bob@bots.test/r", "unavailable"], "{left:?}");
        service.close()?;
        expect_takeover(&host, cluster, "amy", &[])
    })
}

#[test]
fn contract_j3_a_user_is_told_of_a_ban_that_was_fenced_or_has_bounced() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "standby", 600_000)?.run(|cluster| {
        let (mut service, joins) = resumable_room(&host, cluster, &["bob", "eve", "amy"])?;
        host.wait_for_probes()?;
        host.fail(HostFailure::Discarding);
        service.send(&[absent(&joins[0], 301)])?;
        service.wait_for_acknowledgement()?;
        host.fail(HostFailure::Down);
        host.hang_up()?;
        ensure!(service.receive()?.attribute("from") == "bob@host.test/r");
        // This one waits for the server, and the service does not resend it.
        service.send(&[absent(&joins[1], 301)])?;
        wait_for_record(cluster, 1)?;
        service.resume(cluster[1].config().spare, &[])?;
        host.fail(HostFailure::None);
        let mut waiting = vec!["bob", "eve"];
        while !waiting.is_empty() {
            let told = host.receive().with_context(|| format!("{waiting:?}"))?;
            waiting.retain(|user| !is_removal(&told, user));
        }
        Ok(())
    })
}
