//! Another event comes while the server is silent.

use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use switchyard_tests::os::{Instant, thread};
use switchyard_tests::simulation::{self, Disk, Machine};
use switchyard_tests::{Cluster, Component, Host, HostFailure, SecondConnection};

use super::{
    GATEWAY, SECOND, USER, expect_bounce, start, start_host_on, start_prepared, start_with_hold,
};
use crate::resumable::Resumable;
use crate::simulated::{simulated, simulated_seeds};
use crate::uplinks::holder;

#[test]
fn contract_u7_two_outages_in_a_row_lose_nothing() -> Result<()> {
    simulated(|| {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start(1, &host)?.run(|cluster| {
            let mut gateway = cluster[0].connect(GATEWAY)?;
            host.wait_for(GATEWAY, 1)?;
            let (node, server) = (Machine::named(cluster[0].name()), Machine::current());
            let outage = |time| {
                simulation::network().cut(node.id(), server.id());
                thread::sleep(time);
                simulation::network().heal_all();
            };
            // TCP retransmits after about 6 and 13 seconds, so it misses the time in between.
            for seconds in [3, 6, 9, 12, 15, 18, 21] {
                gateway.send_message(USER, "out")?;
                outage(Duration::from_millis(7500));
                thread::sleep(5 * SECOND);
                outage(seconds * SECOND);
                ensure!(host.receive_within(60 * SECOND).is_some(), "{seconds} s");
                thread::sleep(10 * SECOND);
                ensure!(host.accepted() == 1, "replaced after {seconds} s");
            }
            Ok(())
        })
    })
}

#[test]
fn contract_u7_the_last_node_bounces_what_it_has_written_to_a_silent_server() -> Result<()> {
    simulated(|| {
        for silence in [1, 2, 4, 5, 6, 20] {
            let server = Machine::named("server");
            let host = start_host_on(server, SecondConnection::Refuse)?;
            start(1, &host)?.run(|cluster| {
                let mut gateway = Resumable::connect(cluster[0].config().spare, GATEWAY)?;
                let message = |id| [format!("<message from='{GATEWAY}' to='{USER}' id='{id}'/>")];
                gateway.send(&message("first"))?;
                host.receive()?;
                host.wait_for_probes()?;
                simulation::network().cut(Machine::named(cluster[0].name()).id(), server.id());
                gateway.send(&message("second"))?;
                // Its packets still arrive, so TCP takes longer to count it as silent.
                for tick in 0..2 * silence + 4 {
                    if tick == 2 * silence {
                        cluster[0].signal(Signal::TERM)?;
                    }
                    host.send(GATEWAY, " ")?;
                    thread::sleep(SECOND / 2);
                }
                let bounce = gateway.receive()?;
                ensure!(
                    bounce.attribute("id") == "second" && bounce.stanza_error().is_some(),
                    "after {silence} s: {bounce:?}"
                );
                Ok(())
            })?;
            simulation::network().heal_all();
        }
        Ok(())
    })
}

#[test]
fn contract_u7_a_bounce_on_a_dead_uplink_is_repeated_on_the_next() -> Result<()> {
    simulated(|| {
        for is_isolated in [false, true] {
            let server = Machine::named("server");
            let host = start_host_on(server, SecondConnection::KickOld)?;
            start_with_hold(3, &host, SECOND)?.run(|cluster| {
                let old = &cluster[holder(cluster)?];
                Component::connect(old.config().spare, GATEWAY)?.close()?;
                host.send_message(USER, GATEWAY, "first")?;
                ensure!(host.receive_within(SECOND / 2).is_none());
                let (network, machine) = (simulation::network(), Machine::named(old.name()).id());
                network.cut(machine, server.id());
                for peer in cluster.iter().filter(|it| it.name() != old.name()) {
                    if is_isolated {
                        network.cut(machine, Machine::named(peer.name()).id());
                    }
                }
                host.wait_for(GATEWAY, 2)?;
                thread::sleep(10 * SECOND);
                network.heal_all();
                expect_bounce(&host, "first", 30 * SECOND)
            })?;
        }
        Ok(())
    })
}

#[test]
fn contract_a9_a_silent_uplink_is_not_ok_when_its_holder_cannot_remove_the_row() -> Result<()> {
    simulated_seeds(3, || {
        let host = Host::start("")?;
        // The row outlasts the connection by several seconds.
        let cluster = Cluster::prepare_linked(3, "lease = 20000")?;
        start_prepared(cluster, &host, 15 * SECOND)?.run(|cluster| {
            let holder = holder(cluster)?;
            let (holder, asked) = (&cluster[holder], &cluster[(holder + 1) % 3]);
            let _gateway = asked.connect(GATEWAY)?;
            let is_ok = || {
                let status = asked.switchyard(&["status"])?.stdout;
                let is_ok = |row: &str| row.split_whitespace().take(2).eq([GATEWAY, "ok"]);
                anyhow::Ok(status.lines().any(is_ok))
            };
            ensure!(is_ok()?);
            host.fail(HostFailure::Frozen);
            thread::sleep(14 * SECOND);
            // A waiting stanza keeps the holder from exiting as soon as it has closed the uplink.
            Component::connect(asked.config().spare, "away.test")?.close()?;
            let mut sender = holder.connect("sender.test")?;
            sender.send_message("away.test", "waiting")?;
            thread::sleep(SECOND / 5);
            Machine::named(holder.name()).set_disk(Disk::Full);
            let _causes_a_write = asked.connect("bot.test");
            for _ in 0..100 {
                ensure!(!is_ok()?);
                thread::sleep(SECOND / 5);
            }
            Ok(())
        })
    })
}

#[test]
fn contract_u7_a_node_that_is_drained_while_its_server_is_frozen_still_reads_from_it() -> Result<()>
{
    simulated_seeds(2, || {
        let host = Host::start("")?;
        start(3, &host)?.run(|cluster| {
            let holder = holder(cluster)?;
            let (holder, other) = (&cluster[holder], &cluster[(holder + 1) % 3]);
            let mut gateway = other.connect(GATEWAY)?;
            host.wait_for_probes()?;
            host.fail(HostFailure::Frozen);
            thread::sleep(8 * SECOND);
            ensure!(holder.cluster(&["drain", holder.name()])?.code == 0);
            holder.wait_for_log("Uplink has been closed")?;
            thread::sleep(5 * SECOND);
            host.send_message(USER, GATEWAY, "late")?;
            gateway.receive_message("late").map(drop)
        })
    })
}

#[test]
fn contract_u7_a_join_on_a_replaced_connection_bounces_and_a_message_arrives() -> Result<()> {
    simulated(|| {
        // This server is slow to close the old connection, and writes to it until then.
        let host = Host::start_with("", SecondConnection::Share)?;
        start(1, &host)?.run(|cluster| {
            host.wait_for_probes()?;
            host.fail(HostFailure::Discarding);
            let began = Instant::now();
            while host.accepted() < 2 && began.elapsed() < 60 * SECOND {
                thread::sleep(SECOND / 10);
            }
            host.fail(HostFailure::None);
            thread::sleep(SECOND / 5);
            let mut gateway = cluster[0].connect(GATEWAY)?;
            ensure!(host.connections(GATEWAY) == 2);
            let join = format!(
                "<presence from='{USER}/r' to='room@{GATEWAY}/romeo' id='join'>\
                 <x xmlns='http://jabber.org/protocol/muc'/></presence>"
            );
            host.send(GATEWAY, &join)?;
            host.send_message(USER, GATEWAY, "late")?;
            gateway.receive_message("late")?;
            expect_bounce(&host, "join", SECOND)
        })
    })
}

#[test]
fn contract_p2_stanzas_that_wait_for_a_gateway_keep_their_order_if_the_uplink_reconnects()
-> Result<()> {
    simulated(|| {
        let host = Host::start("")?;
        start(1, &host)?.run(|cluster| {
            let address = cluster[0].config().spare;
            Component::connect(address, GATEWAY)?.close()?;
            // Bodies of this size are not merged in the queue.
            let bodies = Vec::from_iter((0..6).map(|it| it.to_string().repeat(9000)));
            for (connection, bodies) in (1..).zip(bodies.chunks(2)) {
                host.wait_for(GATEWAY, connection)?;
                for body in bodies {
                    host.send(
                        GATEWAY,
                        &format!(
                            "<message from='{USER}' to='{GATEWAY}'><body>{body}</body></message>"
                        ),
                    )?;
                    thread::sleep(SECOND / 10);
                }
                host.hang_up()?;
            }
            let mut gateway = Component::connect(address, GATEWAY)?;
            let mut order = String::new();
            for _ in &bodies {
                order.extend(gateway.receive()?.body().chars().next());
            }
            ensure!(order == "012345", "{order}");
            Ok(())
        })
    })
}
