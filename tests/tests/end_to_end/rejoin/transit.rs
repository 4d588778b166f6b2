//! A leave outlasts the node that has read it (contract J1).

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::thread;
use switchyard_tests::{Cluster, Host, SecondConnection};

use super::gaps::holder;
use super::{ROOMS, notice, presence, resumable_room, start};
use crate::resumable::Resumable;
use crate::simulated::simulated_seeds;

const SECOND: Duration = Duration::from_secs(1);

/// Runs `test` with Amy in a room, and the indexes of the holder, the room's node and the third.
fn with_room(
    test: fn(&Host, &mut Cluster, &mut Resumable, [usize; 3]) -> Result<()>,
) -> Result<()> {
    simulated_seeds(3, move || {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start(&host, "standby", 600_000)?.run(|cluster| {
            let (mut service, _) = resumable_room(&host, cluster, &["amy"])?;
            let holder = holder(cluster, 1)?;
            let nodes = [0, 1, 2].map(|offset| (holder + offset) % 3);
            service.resume(cluster[nodes[1]].config().spare, &[])?;
            thread::sleep(2 * SECOND);
            test(&host, cluster, &mut service, nodes)?;
            let again = service.receive_within(30 * SECOND)?;
            ensure!(again.is_none(), "{again:?}");
            Ok(())
        })
    })
}

fn leave(host: &Host) -> Result<()> {
    host.send(ROOMS, &presence("amy", "room/amy", "type='unavailable'/>"))?;
    thread::sleep(2 * SECOND);
    Ok(())
}

fn expect_leave(service: &mut Resumable) -> Result<()> {
    let leave = service.receive_within(25 * SECOND)?.context("no leave")?;
    let found = ["type", "from"].map(|name| leave.attribute(name));
    ensure!(found == ["unavailable", "amy@host.test/r"], "{leave:?}");
    Ok(())
}

#[test]
fn contract_j1_a_waiting_leave_outlasts_the_crash_of_its_node() -> Result<()> {
    with_room(|host, cluster, service, [holder, old, new]| {
        cluster[old].terminate()?;
        leave(host)?;
        cluster[holder].kill();
        cluster.start_all()?;
        service.resume(cluster[new].config().spare, &[])?;
        expect_leave(service)
    })
}

#[test]
fn contract_j1_a_waiting_leave_outlasts_the_crash_of_all_nodes() -> Result<()> {
    with_room(|host, cluster, service, [holder, old, new]| {
        cluster[old].terminate()?;
        leave(host)?;
        cluster[holder].kill();
        cluster[new].kill();
        cluster.start_all()?;
        service.resume(cluster[holder].config().spare, &[])?;
        expect_leave(service)
    })
}

#[test]
fn contract_j1_a_delivered_leave_is_not_repeated_after_a_crash() -> Result<()> {
    with_room(|host, cluster, service, [holder, ..]| {
        leave(host)?;
        expect_leave(service)?;
        cluster[holder].kill();
        Ok(())
    })
}

#[test]
fn contract_j1_an_unread_leave_outlasts_a_node_with_both_the_uplink_and_the_instance() -> Result<()>
{
    with_room(|host, cluster, service, [holder, _, new]| {
        service.resume(cluster[holder].config().spare, &[])?;
        leave(host)?;
        cluster[holder].kill();
        service.resume(cluster[new].config().spare, &[])?;
        expect_leave(service)
    })
}

#[test]
fn contract_j1_a_leave_that_the_room_has_confirmed_is_not_repeated_after_a_crash() -> Result<()> {
    with_room(|host, cluster, service, [holder, _, new]| {
        service.resume(cluster[holder].config().spare, &[])?;
        leave(host)?;
        let confirmation = notice(&service.receive()?, "type='unavailable'", "");
        service.send(&[confirmation])?;
        service.wait_for_acknowledgement()?;
        thread::sleep(SECOND);
        cluster[holder].kill();
        service.resume(cluster[new].config().spare, &[])
    })
}

#[test]
fn contract_j1_a_leave_stays_behind_the_messages_on_a_node_that_returns() -> Result<()> {
    with_room(|host, cluster, service, [holder, old, new]| {
        cluster[old].terminate()?;
        cluster.start_all()?;
        host.send_message("amy@host.test/r", &format!("room@{ROOMS}"), "bye")?;
        leave(host)?;
        cluster[holder].pause()?;
        thread::sleep(15 * SECOND);
        service.resume(cluster[new].config().spare, &[])?;
        thread::sleep(3 * SECOND);
        cluster[holder].resume()?;
        let first = service.receive()?;
        ensure!(first.attribute("type") != "unavailable", "{first:?}");
        expect_leave(service)
    })
}
