//! Sessions are checked after a gap of the uplink (contract J3).

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::thread;
use switchyard_tests::simulation::{self, Machine};
use switchyard_tests::{Cluster, Host, SecondConnection, TIMEOUT, eventually};

use super::restarts::wait_for_uplink;
use super::{
    MUC, ROOMS, connect, expect_replay, is_removal, join, presence, resumable_room, start,
    start_nodes, wait_for_record,
};
use crate::events;
use crate::resumable::Resumable;
use crate::simulated::simulated;

/// Waits for one session check for each of `users`.
pub(super) fn expect_checks(host: &Host, users: &[&str]) -> Result<()> {
    let mut checked = Vec::new();
    eventually("the session checks", TIMEOUT, || {
        let checks = host.take_session_checks();
        checked.extend(
            checks
                .iter()
                .map(|check| check.attribute("to").replace("@host.test/r", "")),
        );
        ensure!(checked == users, "{checked:?}");
        Ok(())
    })
}

fn bounced_check(user: &str, condition: &str) -> String {
    format!(
        "<message type='error' id='switchyard-rejoin' from='{user}@host.test/r' to='room@{ROOMS}'>\
         <error type='cancel'><{condition} xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error></message>"
    )
}

/// Cuts one of three nodes off from the others.
fn isolate(cluster: &Cluster, node: usize) {
    for other in [(node + 1) % 3, (node + 2) % 3] {
        let [from, to] = [node, other].map(|node| Machine::named(cluster[node].name()));
        simulation::network().cut(from.id(), to.id());
        simulation::network().cut(to.id(), from.id());
    }
}

/// The node that has opened the uplink for the `times`th time.
pub(super) fn holder(cluster: &Cluster, times: usize) -> Result<usize> {
    let opened = events::expect(&cluster[0], "uplink_up", &vec!["is open"; times])?;
    cluster
        .iter()
        .position(|node| opened[times - 1]["node"] == node.name())
        .context("no holder")
}

#[test]
fn contract_j3_after_a_short_gap_only_the_user_who_has_gone_leaves_the_room() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start_nodes(1, &host, "standby", 600_000)?.run(|cluster| {
        let mut service = connect(cluster, 0)?;
        let users = ["amy", "remote", "gone"];
        for user in users {
            join(&host, &mut service, user, &format!("room/{user}"))?;
        }
        host.hang_up()?;
        service.receive_stream_error("reset")?;
        let mut service = connect(cluster, 0)?;
        for _ in users {
            let replayed = service.receive()?;
            service.send(&super::notice(&replayed, "", ""))?;
            host.receive()?;
        }
        expect_checks(&host, &users)?;
        for (user, condition) in [
            ("remote", "remote-server-timeout"),
            ("gone", "service-unavailable"),
        ] {
            host.send(ROOMS, &bounced_check(user, condition))?;
        }
        let received = [service.receive()?, service.receive()?];
        ensure!(
            received
                .iter()
                .all(|stanza| stanza.attribute("from") == "gone@host.test/r"),
            "{received:?}"
        );
        ensure!(
            received
                .iter()
                .any(|stanza| stanza.attribute("type") == "unavailable")
        );
        wait_for_record(cluster, 2)?;
        expect_replay(&host, &mut service, &[])
    })
}

#[test]
fn contract_j3_sessions_are_checked_when_the_holder_dies_but_not_after_its_handover() -> Result<()>
{
    simulate!();
    let host = Host::start_with("", SecondConnection::KickOld)?;
    start(&host, "local", 600_000)?.run(|cluster| {
        let first = holder(cluster, 1)?;
        let (second, other) = ((first + 1) % 3, (first + 2) % 3);
        let mut service = connect(cluster, other)?;
        join(&host, &mut service, "amy", "room/amy")?;
        wait_for_record(cluster, 1)?;
        cluster[first].terminate()?;
        cluster.start_all()?;
        let successor = holder(cluster, 2)?;
        host.wait_for_probes()?;
        ensure!(host.gaps() == 0 && host.take_session_checks().is_empty());
        cluster[successor].kill();
        if successor == other {
            service = eventually("a quorum", TIMEOUT, || connect(cluster, second))?;
            host.wait_for(ROOMS, 3)?;
            let replayed = eventually("the replay", 2 * TIMEOUT, || service.receive())?;
            service.send(&super::notice(&replayed, "", ""))?;
        }
        expect_checks(&host, &["amy"])
    })
}

#[test]
fn contract_j1_a_leave_that_stopping_nodes_bounce_reaches_the_resumed_instance() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "standby", 600_000)?.run(|cluster| {
        let (mut service, _) = resumable_room(&host, cluster, &["amy"])?;
        cluster[0].terminate()?;
        wait_for_uplink(&host)?;
        host.send(ROOMS, &presence("amy", "room/amy", "type='unavailable'/>"))?;
        wait_for_record(cluster, 0)?;
        cluster[1].terminate()?;
        cluster[2].terminate()?;
        cluster.start_all()?;
        service.resume(cluster[0].config().spare, &[])?;
        let leave = service.receive()?;
        let found = ["type", "from"].map(|name| leave.attribute(name));
        ensure!(found == ["unavailable", "amy@host.test/r"], "{leave:?}");
        wait_for_record(cluster, 0)
    })
}

#[test]
fn contract_j1_a_session_end_that_a_connection_loses_reaches_the_resumed_instance() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "standby", 600_000)?.run(|cluster| {
        let (mut service, _) = resumable_room(&host, cluster, &["amy"])?;
        let bounce = format!(
            "<message type='error' from='amy@host.test/r' to='room@{ROOMS}'><error type='cancel'>\
             <service-unavailable xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error></message>"
        );
        host.send(ROOMS, &bounce)?;
        wait_for_record(cluster, 0)?;
        service.resume(cluster[1].config().spare, &[])?;
        let leave = service.receive()?;
        let found = ["type", "from", "to"].map(|name| leave.attribute(name));
        let occupant = format!("room@{ROOMS}/amy");
        ensure!(
            found == ["unavailable", "amy@host.test/r", &occupant],
            "{leave:?}"
        );
        wait_for_record(cluster, 0)
    })
}

#[test]
fn contract_j1_the_leave_of_an_ended_session_is_repeated_until_it_is_acknowledged() -> Result<()> {
    simulate!();
    for (nodes, crashes) in [(1, true), (3, true), (3, false)] {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start_nodes(nodes, &host, "standby", 600_000)?.run(|cluster| {
            let (mut service, _) = resumable_room(&host, cluster, &["amy"])?;
            host.send(ROOMS, &bounced_check("amy", "service-unavailable"))?;
            let mut lose_connection = |service: &mut Resumable, node: usize| {
                // The nodes save their records once a second.
                thread::sleep(Duration::from_secs(3));
                if crashes {
                    cluster[node % nodes].kill();
                    cluster.start_all()?;
                }
                service.resume(cluster[(node + 1) % nodes].config().spare, &[])
            };
            lose_connection(&mut service, 0)?;
            lose_connection(&mut service, 1)?;
            let leave = service.receive().context("no leave")?;
            let found = ["type", "from"].map(|name| leave.attribute(name));
            ensure!(found == ["unavailable", "amy@host.test/r"], "{leave:?}");
            lose_connection(&mut service, 2)?;
            let again = service.receive_within(Duration::from_secs(5))?;
            ensure!(again.is_none(), "{again:?}");
            wait_for_record(cluster, 0)
        })?;
    }
    Ok(())
}

#[test]
fn contract_j1_a_thawed_node_delivers_no_join_that_a_leave_may_have_overtaken() -> Result<()> {
    simulate!();
    for policy in ["standby", "sender", "local"] {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start(&host, policy, 600_000)?.run(|cluster| {
            let frozen = holder(cluster, 1)?;
            let mut service = connect(cluster, (frozen + 1) % 3)?;
            join(&host, &mut service, "amy", "room/amy")?;
            wait_for_record(cluster, 1)?;
            cluster[frozen].pause()?;
            for user in ["back", "left"] {
                let rest = format!("><x xmlns='{MUC}'/></presence>");
                host.send(ROOMS, &presence(user, &format!("room/{user}"), &rest))?;
            }
            host.send_message("amy@host.test/r", ROOMS, "late")?;
            host.wait_for(ROOMS, 2)?;
            join(&host, &mut service, "back", "room/back")?;
            host.send(
                ROOMS,
                &presence("left", "room/left", "type='unavailable'/>"),
            )?;
            service.receive()?;
            cluster[frozen].resume()?;
            let first = service.receive()?;
            ensure!(first.body() == "late", "{policy}: {first:?}");
            let notice = host.receive()?;
            ensure!(is_removal(&notice, "left"), "{policy}: {notice:?}");
            wait_for_record(cluster, 2)
        })?;
    }
    Ok(())
}

#[test]
fn contract_j1_a_leave_that_precedes_the_restored_record_ends_its_join() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "standby", 600_000)?.run(|cluster| {
        let (leader, holder) = (cluster.leader()?, holder(cluster, 1)?);
        let silent = (0..3)
            .find(|node| ![leader, holder].contains(node))
            .context("no third node")?;
        let mut service = connect(cluster, holder)?;
        for user in ["amy", "left"] {
            join(&host, &mut service, user, &format!("room/{user}"))?;
        }
        // The nodes save their records once a second.
        thread::sleep(Duration::from_secs(2));
        // A member that does not respond delays the choice of a file.
        cluster[silent].pause()?;
        let others = [(silent + 1) % 3, (silent + 2) % 3];
        for node in others {
            cluster[node].kill();
        }
        for node in others {
            cluster[node].start()?;
        }
        let mut service = eventually("a quorum", TIMEOUT, || connect(cluster, holder))?;
        host.wait_for(ROOMS, 2)?;
        host.send(
            ROOMS,
            &presence("left", "room/left", "type='unavailable'/>"),
        )?;
        while service.receive()?.attribute("type") != "unavailable" {}
        cluster[silent].kill();
        wait_for_record(cluster, 1)
    })
}

#[test]
fn contract_j1_a_replaced_uplink_delivers_no_join_that_a_leave_may_have_overtaken() -> Result<()> {
    simulated(|| {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start(&host, "standby", 600_000)?.run(|cluster| {
            let old = holder(cluster, 1)?;
            let mut service = connect(cluster, (old + 1) % 3)?;
            join(&host, &mut service, "amy", "room/amy")?;
            wait_for_record(cluster, 1)?;
            let (server, node) = (Machine::current(), Machine::named(cluster[old].name()));
            simulation::network().cut(server.id(), node.id());
            host.send(ROOMS, &super::join_request("left"))?;
            host.send_message("amy@host.test/r", ROOMS, "late")?;
            eventually("a successor", 3 * TIMEOUT, || host.wait_for(ROOMS, 2))?;
            host.send(
                ROOMS,
                &presence("left", "room/left", "type='unavailable'/>"),
            )?;
            service.receive()?;
            simulation::network().heal_all();
            let first = service
                .receive_within(3 * TIMEOUT)?
                .context("no late input")?;
            ensure!(first.body() == "late", "{first:?}");
            let notice = host.receive()?;
            ensure!(is_removal(&notice, "left"), "{notice:?}");
            wait_for_record(cluster, 1)
        })
    })
}

#[test]
fn contract_j3_a_join_that_a_frozen_holder_reads_after_the_gap_is_checked() -> Result<()> {
    simulated(|| {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start(&host, "sender", 600_000)?.run(|cluster| {
            let frozen = holder(cluster, 1)?;
            let mut service = connect(cluster, frozen)?;
            join(&host, &mut service, "amy", "room/amy")?;
            wait_for_record(cluster, 1)?;
            cluster[frozen].pause()?;
            host.send(ROOMS, &super::join_request("late"))?;
            let mut next = connect(cluster, (frozen + 1) % 3)?;
            drop(service);
            let replay = next.receive_within(3 * TIMEOUT)?.context("no replay")?;
            next.send(&super::notice(&replay, "", ""))?;
            expect_checks(&host, &["amy"])?;
            cluster[frozen].resume()?;
            let replay = next.receive()?;
            next.send(&super::notice(&replay, "", ""))?;
            expect_checks(&host, &["late"])
        })
    })
}

#[test]
fn contract_j3_a_late_join_is_checked_if_it_is_the_only_one_of_its_domain() -> Result<()> {
    simulated(|| {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start(&host, "sender", 600_000)?.run(|cluster| {
            let frozen = holder(cluster, 1)?;
            let service = connect(cluster, frozen)?;
            cluster[frozen].pause()?;
            host.send(ROOMS, &super::join_request("late"))?;
            let mut next = connect(cluster, (frozen + 1) % 3)?;
            drop(service);
            eventually("a successor", 3 * TIMEOUT, || host.wait_for(ROOMS, 2))?;
            thread::sleep(TIMEOUT);
            cluster[frozen].resume()?;
            let replay = next.receive()?;
            next.send(&super::notice(&replay, "", ""))?;
            expect_checks(&host, &["late"])
        })
    })
}

#[test]
fn contract_j3_a_user_is_told_if_the_return_of_a_bounced_join_ends_the_next() -> Result<()> {
    simulated(|| {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start(&host, "standby", 600_000)?.run(|cluster| {
            let isolated = holder(cluster, 1)?;
            let mut service = connect(cluster, (isolated + 1) % 3)?;
            join(&host, &mut service, "amy", "room/amy")?;
            wait_for_record(cluster, 1)?;
            isolate(cluster, isolated);
            host.send(ROOMS, &super::join_request("bob"))?;
            eventually("a successor", 3 * TIMEOUT, || host.wait_for(ROOMS, 2))?;
            ensure!(host.receive()?.stanza_error().is_some());
            host.send(ROOMS, &super::join_request("bob"))?;
            service.receive()?;
            // It learns of the second join before the link that had the first has reconnected.
            simulation::network().heal_all();
            let [from, to] =
                [isolated, (isolated + 1) % 3].map(|node| Machine::named(cluster[node].name()));
            simulation::network().cut(from.id(), to.id());
            if let Some(leave) = service.receive_within(3 * TIMEOUT)? {
                let notice = host.receive()?;
                ensure!(is_removal(&notice, "bob"), "{leave:?}, {notice:?}");
            }
            Ok(())
        })
    })
}

#[test]
fn contract_j1_a_link_does_not_resend_a_join_after_its_node_was_declared_dead() -> Result<()> {
    simulated(|| {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start(&host, "standby", 600_000)?.run(|cluster| {
            let old = holder(cluster, 1)?;
            let other = (old + 1) % 3;
            let mut service = connect(cluster, other)?;
            join(&host, &mut service, "amy", "room/amy")?;
            wait_for_record(cluster, 1)?;
            let [from, to] = [old, other].map(|node| Machine::named(cluster[node].name()));
            simulation::network().cut(from.id(), to.id());
            host.send(ROOMS, &super::join_request("left"))?;
            host.send_message("amy@host.test/r", ROOMS, "late")?;
            thread::sleep(Duration::from_millis(100));
            cluster[old].pause()?;
            eventually("a successor", 3 * TIMEOUT, || host.wait_for(ROOMS, 2))?;
            host.send(
                ROOMS,
                &presence("left", "room/left", "type='unavailable'/>"),
            )?;
            service.receive()?;
            simulation::network().heal_all();
            cluster[old].resume()?;
            let first = service.receive()?;
            ensure!(first.body() == "late", "{first:?}");
            let notice = host.receive()?;
            ensure!(is_removal(&notice, "left"), "{notice:?}");
            wait_for_record(cluster, 1)
        })
    })
}

#[test]
fn contract_j1_a_join_that_only_an_isolated_node_has_is_not_replayed_after_its_leave() -> Result<()>
{
    simulated(|| {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start(&host, "standby", 600_000)?.run(|cluster| {
            let isolated = holder(cluster, 1)?;
            let others = [(isolated + 1) % 3, (isolated + 2) % 3];
            let mut service = Resumable::connect(cluster[isolated].config().spare, ROOMS)?;
            isolate(cluster, isolated);
            host.send(ROOMS, &super::join_request("left"))?;
            let request = service.receive()?;
            service.send(&[super::notice(&request, "", "")])?;
            host.receive()?;
            eventually("a successor", 3 * TIMEOUT, || host.wait_for(ROOMS, 2))?;
            service.resume(cluster[others[0]].config().spare, &[])?;
            host.send(
                ROOMS,
                &presence("left", "room/left", "type='unavailable'/>"),
            )?;
            while service.receive()?.attribute("type") != "unavailable" {}
            thread::sleep(Duration::from_secs(10));
            simulation::network().heal_all();
            thread::sleep(Duration::from_secs(30));
            wait_for_record(cluster, 0)
        })
    })
}

#[test]
fn contract_j1_a_leave_that_only_a_restarted_node_knows_reaches_the_instance() -> Result<()> {
    simulated(|| {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start(&host, "standby", 600_000)?.run(|cluster| {
            let isolated = holder(cluster, 1)?;
            let others = [(isolated + 1) % 3, (isolated + 2) % 3];
            let mut service = connect(cluster, others[0])?;
            join(&host, &mut service, "amy", "room/amy")?;
            wait_for_record(cluster, 1)?;
            for other in others {
                let [from, to] = [isolated, other].map(|node| Machine::named(cluster[node].name()));
                simulation::network().cut(from.id(), to.id());
            }
            host.send(ROOMS, &presence("amy", "room/amy", "type='unavailable'/>"))?;
            thread::sleep(Duration::from_secs(2));
            cluster[isolated].terminate()?;
            host.wait_for(ROOMS, 2)?;
            thread::sleep(Duration::from_secs(30));
            simulation::network().heal_all();
            cluster.start_all()?;
            let leave = service.receive().context("no leave")?;
            ensure!(leave.attribute("type") == "unavailable", "{leave:?}");
            wait_for_record(cluster, 0)
        })
    })
}

#[test]
fn contract_j4_a_holder_ends_its_uncopied_joins_only_if_it_may_be_replaced() -> Result<()> {
    simulated(|| {
        for is_partition in [true, false] {
            let host = Host::start_with("", SecondConnection::KickOld)?;
            start(&host, "sender", 600_000)?.run(|cluster| {
                let alone = holder(cluster, 1)?;
                let mut service = connect(cluster, alone)?;
                join(&host, &mut service, "copied", "room/copied")?;
                wait_for_record(cluster, 1)?;
                for other in [(alone + 1) % 3, (alone + 2) % 3] {
                    let [from, to] =
                        [alone, other].map(|node| Machine::named(cluster[node].name()));
                    match is_partition {
                        true => simulation::network().cut(from.id(), to.id()),
                        false => cluster[other].kill(),
                    }
                }
                join(&host, &mut service, "late", "hall/late")?;
                if is_partition {
                    let notice = host
                        .receive_within(Duration::from_secs(20))
                        .context("no notice")?;
                    ensure!(is_removal(&notice, "late"), "{notice:?}");
                }
                let more = host.receive_within(Duration::from_secs(25));
                ensure!(more.is_none(), "{more:?}");
                simulation::network().heal_all();
                Ok(())
            })?;
        }
        Ok(())
    })
}
