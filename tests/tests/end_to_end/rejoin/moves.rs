//! Stanzas that cross the move of their join (contract J2).

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use switchyard_tests::os::thread::sleep;
use switchyard_tests::simulation::{Disk, Machine, network};
use switchyard_tests::{Component, Host};

use super::{MUC, ROOMS, connect, notice, start, wait_for_record};
use crate::resumable::Resumable;
use crate::simulated::{simulated, simulated_seeds};

#[test]
fn contract_j2_a_room_message_bounces_at_the_copy_that_its_join_has_just_left() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "local", 600_000)?.run(|cluster| {
        let (mut old, mut new) = (connect(cluster, 0)?, connect(cluster, 1)?);
        let mut near_old = cluster[0].connect("users.test")?;
        let mut near_new = cluster[1].connect("users.test")?;
        let from = "from='amy@users.test/r'";
        let message =
            |id| format!("<message {from} to='room@{ROOMS}' type='groupchat' id='{id}'/>");
        near_old.send(&format!(
            "<presence {from} to='room@{ROOMS}/amy'><x xmlns='{MUC}'/></presence>"
        ))?;
        let request = old.receive()?;
        old.send(&notice(&request, "", ""))?;
        near_old.receive()?;
        wait_for_record(cluster, 1)?;
        near_new.send(&message("first"))?;
        ensure!(new.receive()?.name == "presence");
        ensure!(old.receive()?.attribute("type") == "unavailable");
        near_old.send(&message("late"))?;
        near_old.send_message(ROOMS, "other")?;
        old.receive_message("other")?;
        near_old.receive_error("late", "remote-server-timeout", "wait")?;
        Ok(())
    })
}

#[test]
fn contract_j1_a_leave_that_reaches_another_instance_also_reaches_the_one_with_the_join()
-> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "local", 600_000)?.run(|cluster| {
        let (mut first, mut second) = (connect(cluster, 0)?, connect(cluster, 1)?);
        let (mut near, mut far) = (cluster[0].connect("a.test")?, cluster[1].connect("a.test")?);
        let addresses = format!("from='amy@a.test/r' to='room@{ROOMS}/amy'");
        near.send(&format!(
            "<presence {addresses}><x xmlns='{MUC}'/></presence>"
        ))?;
        let request = first.receive()?;
        first.send(&notice(&request, "", ""))?;
        wait_for_record(cluster, 1)?;
        far.send(&format!("<presence {addresses} type='unavailable'/>"))?;
        for service in [&mut second, &mut first] {
            ensure!(service.receive()?.attribute("type") == "unavailable");
        }
        wait_for_record(cluster, 0)
    })
}

#[test]
fn contract_j2_a_copy_that_resumes_late_is_told_of_the_joins_that_have_moved_away() -> Result<()> {
    simulate!();
    let host = Host::start("")?;
    start(&host, "sender", 500)?.run(|cluster| {
        let mut away = Resumable::connect(cluster[0].config().spare, ROOMS)?;
        let (mut other, mut users) = (connect(cluster, 1)?, cluster[1].connect("a.test")?);
        let presence = |user: usize, rest: &str| {
            format!("<presence from='{user}@a.test/r' to='room@{ROOMS}/{user}' {rest}</presence>")
        };
        let (joining, leaving) = (format!("><x xmlns='{MUC}'/>"), "type='unavailable'>");
        (0..20).try_for_each(|user| users.send(&presence(user, &joining)))?;
        let request = away.receive()?;
        away.send(&[notice(&request, "", "")])?;
        users.receive()?;
        wait_for_record(cluster, 20)?;
        cluster[0].kill();
        let address = request.attribute("from");
        while other.receive()?.attribute("from") != address {}
        let user = address.trim_end_matches("@a.test/r").parse()?;
        users.send(&presence(user, leaving))?;
        sleep(Duration::from_secs(15));
        away.resume(cluster[2].config().spare, &[])?;
        loop {
            let stanza = away.receive()?;
            if stanza.attribute("from") == address {
                ensure!(stanza.attribute("type") == "unavailable");
                return Ok(());
            }
        }
    })
}

#[test]
fn contract_j2_a_late_copy_is_also_told_if_stalled_disks_have_hidden_its_absence() -> Result<()> {
    simulated(|| {
        // The nodes notice the stall after the move, or before it.
        for delay in [1, 15] {
            let host = Host::start("")?;
            start(&host, "sender", 500)?.run(|cluster| {
                let mut away = Resumable::connect(cluster[0].config().spare, ROOMS)?;
                let (mut other, mut users) = (connect(cluster, 1)?, cluster[1].connect("a.test")?);
                for user in 0..20 {
                    users.send(&format!(
                        "<presence from='{user}@a.test/r' to='room@{ROOMS}/{user}'><x xmlns='{MUC}'/></presence>"
                    ))?;
                }
                let request = away.receive()?;
                away.send(&[notice(&request, "", "")])?;
                users.receive()?;
                wait_for_record(cluster, 20)?;
                let idle = cluster[1].connect("idle.test")?;
                let set_disks = |disk| {
                    (0..3).for_each(|node| Machine::named(cluster[node].name()).set_disk(disk));
                };
                set_disks(Disk::Stalled);
                // Its end is a write, which shows the stall.
                drop(idle);
                away.receive_within(Duration::from_secs(delay))?;
                let resume = away.drop_connection();
                let [from, to] = ["from", "to"].map(|name| request.attribute(name));
                sleep(Duration::from_secs(2));
                users.send(&format!("<message from='{from}' to='room@{ROOMS}' type='groupchat'/>"))?;
                while other.receive()?.attribute("from") != from {}
                users.send(&format!("<presence from='{from}' to='{to}' type='unavailable'/>"))?;
                sleep(Duration::from_secs(15));
                set_disks(Disk::Working);
                sleep(Duration::from_secs(15));
                let mut away = resume(cluster[1].config().spare)?;
                loop {
                    let stanza = away.receive()?;
                    if stanza.attribute("from") == from {
                        ensure!(stanza.attribute("type") == "unavailable");
                        return Ok(());
                    }
                }
            })?;
        }
        Ok(())
    })
}

#[test]
fn contract_j2_a_late_copy_is_also_told_if_its_loss_was_noticed_after_the_move() -> Result<()> {
    simulated(|| {
        let host = Host::start("")?;
        start(&host, "sender", 500)?.run(|cluster| {
            let mut away = Resumable::connect(cluster[0].config().spare, ROOMS)?;
            let mut users = cluster[1].connect("a.test")?;
            for user in 0..20 {
                users.send(&format!(
                    "<presence from='{user}@a.test/r' to='room@{ROOMS}/{user}'><x xmlns='{MUC}'/></presence>"
                ))?;
                let request = away.receive()?;
                away.send(&[notice(&request, "", "")])?;
            }
            wait_for_record(cluster, 20)?;
            let mut other = connect(cluster, 1)?;
            let moved = other.receive()?;
            sleep(Duration::from_secs(2));
            let resume = away.drop_connection();
            other.send(&notice(&moved, "", ""))?;
            sleep(Duration::from_secs(30));
            let mut away = resume(cluster[2].config().spare)?;
            loop {
                let stanza = away.receive()?;
                if stanza.attribute("from") == moved.attribute("from") {
                    ensure!(stanza.attribute("type") == "unavailable");
                    return Ok(());
                }
            }
        })
    })
}

#[test]
fn contract_j1_a_late_copy_gets_the_leave_of_a_bounced_join_although_its_user_has_joined_again()
-> Result<()> {
    simulated(|| {
        // The second of these has not recorded the new join itself.
        for node in [1, 2] {
            let host = Host::start("")?;
            start(&host, "sender", 500)?.run(|cluster| {
                let away = Resumable::connect(cluster[0].config().spare, ROOMS)?;
                let mut users = cluster[1].connect("a.test")?;
                let join = format!(
                    "<presence from='amy@a.test/r' to='room@{ROOMS}/amy'><x xmlns='{MUC}'/></presence>"
                );
                users.send(&join)?;
                wait_for_record(cluster, 1)?;
                let resume = away.drop_connection();
                ensure!(users.receive()?.attribute("type") == "error");
                let mut other = connect(cluster, 1)?;
                sleep(Duration::from_secs(3));
                users.send(&join)?;
                ensure!(serve_room(&mut other)?[0].len() == 1);
                users.send(&format!(
                    "<presence from='amy@a.test/r' to='room@{ROOMS}/amy' type='unavailable'/>"
                ))?;
                sleep(Duration::from_secs(30));
                let leave = resume(cluster[node].config().spare)?.receive()?;
                let found = ["type", "from"].map(|name| leave.attribute(name));
                ensure!(found == ["unavailable", "amy@a.test/r"], "{leave:?}");
                Ok(())
            })?;
        }
        Ok(())
    })
}

/// Serves the room until `service` is idle. Returns the users who have joined, and those who have left.
fn serve_room(service: &mut Component) -> Result<[BTreeSet<String>; 2]> {
    let [mut joined, mut left] = [BTreeSet::new(), BTreeSet::new()];
    while let Some(request) = service.receive_within(Duration::from_secs(2))? {
        let user = request.attribute("from").to_owned();
        if request.attribute("type") == "unavailable" {
            left.insert(user);
        } else if request.name == "presence" {
            service.send(&notice(&request, "", ""))?;
            joined.insert(user);
        }
    }
    Ok([joined, left])
}

#[test]
fn contract_b1_j2_a_node_that_returns_before_its_links_takes_only_its_own_share() -> Result<()> {
    simulated_seeds(3, || {
        let host = Host::start("")?;
        start(&host, "sender", 500)?.run(|cluster| {
            let (mut isolated, mut other) = (connect(cluster, 0)?, connect(cluster, 1)?);
            let mut users = cluster[1].connect("a.test")?;
            for user in 0..20 {
                users.send(&format!(
                    "<presence from='{user}@a.test/r' to='room@{ROOMS}/{user}'><x xmlns='{MUC}'/></presence>"
                ))?;
            }
            let [share, _] = serve_room(&mut isolated)?;
            serve_room(&mut other)?;
            ensure!((1..20).contains(&share.len()), "{share:?}");
            for peer in [1, 2] {
                let [from, to] = [0, peer].map(|node| Machine::named(cluster[node].name()).id());
                network().cut(from, to);
                network().cut(to, from);
            }
            sleep(Duration::from_secs(15));
            let [taken, _] = serve_room(&mut other)?;
            ensure!(taken == share, "{taken:?}");
            // Its lease returns well after its contact with the leader.
            let machine = Machine::named(cluster[0].name());
            machine.set_disk(Disk::Stalled);
            network().heal_all();
            sleep(Duration::from_secs(5));
            machine.set_disk(Disk::Working);
            sleep(Duration::from_secs(10));
            let [_, returned] = serve_room(&mut other)?;
            ensure!(returned == share, "{returned:?} instead of {share:?}");
            Ok(())
        })
    })
}
