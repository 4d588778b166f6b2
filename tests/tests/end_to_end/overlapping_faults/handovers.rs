//! An uplink moves while stanzas wait.

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use switchyard_tests::os::{Instant, thread};
use switchyard_tests::simulation::{Disk, Machine};
use switchyard_tests::{Component, Host, SecondConnection};

use super::{GATEWAY, SECOND, USER, expect_bounce, queue_on_two_nodes, start, start_with_hold};
use crate::simulated::{simulated, simulated_seeds};
use crate::uplinks::holder;

#[test]
fn contract_b4_waiting_stanzas_stay_in_order_when_the_uplink_moves() -> Result<()> {
    simulated(|| {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start(3, &host)?.run(|cluster| {
            let (_, new) = queue_on_two_nodes(cluster, &host)?;
            let (mut gateway, since) = (cluster[new].connect(GATEWAY)?, Instant::now());
            gateway.receive_message("first")?;
            gateway.receive_message("second")?;
            ensure!(since.elapsed() < SECOND, "{:?}", since.elapsed());
            Ok(())
        })
    })
}

#[test]
fn contract_b4_stanzas_on_a_broken_link_stay_in_order_when_the_uplink_moves() -> Result<()> {
    simulated_seeds(3, || {
        for absence in [SECOND / 2, 5 * SECOND] {
            let host = Host::start_with("", SecondConnection::KickOld)?;
            start(3, &host)?.run(|cluster| {
                let old = holder(cluster)?;
                let [mut dead, mut new] = [1, 2].map(|offset| (old + offset) % 3);
                if dead == cluster.leader()? {
                    (dead, new) = (new, dead);
                }
                let _lost = Component::connect(cluster[dead].config().spare, GATEWAY)?;
                thread::sleep(SECOND);
                cluster[dead].kill();
                thread::sleep(SECOND / 10);
                host.send_message(USER, GATEWAY, "first")?;
                cluster[old].signal(Signal::TERM)?;
                host.wait_for(GATEWAY, 2)?;
                host.send_message(USER, GATEWAY, "second")?;
                thread::sleep(absence);
                let mut gateway = Component::connect(cluster[new].config().spare, GATEWAY)?;
                gateway.receive_message("first")?;
                gateway.receive_message("second")?;
                ensure!(cluster[old].wait_exit()?.success());
                Ok(())
            })?;
        }
        Ok(())
    })
}

#[test]
fn contract_b4_waiting_stanzas_bounce_when_the_former_holders_lease_ends() -> Result<()> {
    simulated_seeds(3, || {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start_with_hold(3, &host, 60 * SECOND)?.run(|cluster| {
            let stalled = holder(cluster)?;
            let healthy = cluster[(stalled + 1) % 3].config().spare;
            Component::connect(healthy, GATEWAY)?.close()?;
            host.send_message(USER, GATEWAY, "first")?;
            Machine::named(cluster[stalled].name()).set_disk(Disk::Stalled);
            let bounce = host.receive_within(40 * SECOND).context("no bounce")?;
            ensure!(bounce.attribute("id") == "first" && host.accepted() == 2);
            host.send_message(USER, GATEWAY, "second")?;
            let mut gateway = Component::connect(healthy, GATEWAY)?;
            gateway.receive_message("second")?;
            let late = gateway.receive_within(10 * SECOND)?;
            ensure!(late.is_none(), "{late:?}");
            Ok(())
        })
    })
}

#[test]
fn contract_b4_a_frozen_predecessor_delays_newer_stanzas_only_briefly() -> Result<()> {
    simulated(|| {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start(3, &host)?.run(|cluster| {
            let (old, new) = queue_on_two_nodes(cluster, &host)?;
            cluster[old].pause()?;
            let (mut gateway, since) = (cluster[new].connect(GATEWAY)?, Instant::now());
            gateway.receive_message("second")?;
            ensure!(since.elapsed() < 3 * SECOND, "{:?}", since.elapsed());
            cluster[old].resume()
        })
    })
}

#[test]
fn contract_u13_a_bounce_on_the_link_to_a_lost_holder_goes_to_its_successor() -> Result<()> {
    simulated_seeds(3, || {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start_with_hold(3, &host, 5 * SECOND)?.run(|cluster| {
            holder(cluster)?;
            let since = Instant::now();
            let (_, new) = queue_on_two_nodes(cluster, &host)?;
            // The link still counts as open when the hold ends.
            thread::sleep(SECOND * 9 / 2 - since.elapsed());
            ensure!(host.receive_within(SECOND / 10).is_none());
            Machine::named(cluster[new].name()).power_off();
            expect_bounce(&host, "first", 30 * SECOND)?;
            Ok(())
        })
    })
}

#[test]
fn contract_d4_what_backpressure_has_left_in_a_closing_uplink_arrives_or_bounces() -> Result<()> {
    simulated(|| {
        for second in [SecondConnection::KickOld, SecondConnection::Refuse] {
            let host = Host::start_with("", second)?;
            start(3, &host)?.run(|cluster| {
                let old = &cluster[holder(cluster)?];
                let mut gateway = cluster[(holder(cluster)? + 1) % 3].connect(GATEWAY)?;
                let reader = thread::spawn(move || {
                    let (since, mut ids) = (Instant::now(), Vec::new());
                    while let Ok(Some(message)) = gateway.receive_within(20 * SECOND) {
                        ids.push(message.attribute("id").to_owned());
                        thread::sleep(SECOND / 10 * u32::from(since.elapsed() < 60 * SECOND));
                    }
                    ids
                });
                let (since, body, mut sent) = (Instant::now(), "x".repeat(8000), 0);
                while since.elapsed() < 2 * SECOND {
                    sent += 1;
                    let start = format!("<message from='{USER}' to='{GATEWAY}' id='{sent}'>");
                    host.send(GATEWAY, &format!("{start}<body>{body}</body></message>"))?;
                }
                old.cluster(&["drain", old.name()])?;
                let mut ids = reader.join().ok().context("the gateway has panicked")?;
                while let Some(bounce) = host.receive_within(SECOND) {
                    ids.push(bounce.attribute("id").to_owned());
                }
                let outcomes = ids.len();
                ids.sort();
                ids.dedup();
                ensure!(
                    [outcomes, ids.len()] == [sent; 2],
                    "{outcomes} of {sent}, {} distinct",
                    ids.len()
                );
                Ok(())
            })?;
        }
        Ok(())
    })
}
