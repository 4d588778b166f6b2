//! A second event comes before the cluster has recovered from the first.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use switchyard_tests::os::{Instant, mpsc, thread};
use switchyard_tests::simulation::{self, Disk, Machine};
use switchyard_tests::{Cluster, Component, Host, HostFailure, SECRET, SecondConnection};

use crate::resumable::Resumable;
use crate::simulated::{simulated, simulated_seeds};
use crate::uplinks::holder;

const GATEWAY: &str = "gateway.host.test";
const USER: &str = "romeo@host.test";
const SECOND: Duration = Duration::from_secs(1);

fn start(nodes: usize, host: &Host) -> Result<Cluster> {
    start_with_hold(nodes, host, 15 * SECOND)
}

fn start_with_hold(nodes: usize, host: &Host, hold: Duration) -> Result<Cluster> {
    start_prepared(Cluster::prepare(nodes)?, host, hold)
}

fn start_prepared(mut cluster: Cluster, host: &Host, hold: Duration) -> Result<Cluster> {
    for node in &mut cluster[..] {
        node.configure(|config| {
            let (ip, port) = (config.spare.ip(), config.spare.port());
            config.more = format!(
                "[[listen.component]]\nip_address = '{ip}'\nport = {port}\n\
                 password = '{SECRET}'\nhold = {}\n",
                hold.as_millis()
            ) + &host.uplink(GATEWAY);
        })?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

/// Drains the holder between two messages for an absent gateway. Returns the old and the new holder.
fn queue_on_two_nodes(cluster: &Cluster, host: &Host) -> Result<(usize, usize)> {
    let old = holder(cluster)?;
    Component::connect(cluster[old].config().spare, GATEWAY)?.close()?;
    host.send_message(USER, GATEWAY, "first")?;
    let drained = cluster[old].cluster(&["drain", cluster[old].name()])?;
    ensure!(drained.code == 0, "{drained:?}");
    host.wait_for(GATEWAY, 2)?;
    host.send_message(USER, GATEWAY, "second")?;
    let bounce = host.receive_within(SECOND / 2);
    ensure!(bounce.is_none(), "{bounce:?}");
    Ok((old, holder(cluster)?))
}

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
fn contract_d1_a_stopping_node_bounces_what_it_has_sent_to_a_dead_one() -> Result<()> {
    simulated(|| {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start(3, &host)?.run(|cluster| {
            let stopping = holder(cluster)?;
            let dead = &cluster[(stopping + 1) % 3];
            let mut gateway = dead.connect(GATEWAY)?;
            host.send_message(USER, GATEWAY, "first")?;
            gateway.receive_message("first")?;
            thread::sleep(2 * SECOND);
            Machine::named(dead.name()).power_off();
            host.send_message(USER, GATEWAY, "second")?;
            ensure!(cluster[stopping].terminate()?.success());
            let bounce = host.receive()?;
            ensure!(
                bounce.attribute("id") == "second" && bounce.stanza_error().is_some(),
                "{bounce:?}"
            );
            Ok(())
        })
    })
}

/// A failure before the acknowledgement would bounce a stanza that has arrived.
#[test]
fn contract_c5_a_stanza_for_a_local_uplink_is_acknowledged_soon_after_its_arrival() -> Result<()> {
    simulated(|| {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start(3, &host)?.run(|cluster| {
            let address = cluster[holder(cluster)?].config().spare;
            let mut gateway = Resumable::connect(address, GATEWAY)?;
            for _ in 0..5 {
                thread::sleep(SECOND * 13 / 10);
                gateway.send(&[format!("<message from='{GATEWAY}' to='{USER}'/>")])?;
                let since = Instant::now();
                gateway.wait_for_acknowledgement()?;
                ensure!(since.elapsed() < SECOND / 10, "{:?}", since.elapsed());
                host.receive_within(SECOND).context("nothing arrived")?;
            }
            Ok(())
        })
    })
}

#[test]
fn contract_c4_bounces_outlast_a_node_that_exits_before_their_recipient_is_back() -> Result<()> {
    simulated_seeds(3, || {
        let host = Host::start("")?;
        start(3, &host)?.run(|cluster| {
            Component::connect(cluster[0].config().spare, GATEWAY)?.close()?;
            let mut sender = cluster[0].connect("bot.test")?;
            sender.send_message(GATEWAY, "waiting")?;
            ensure!(sender.receive_within(SECOND)?.is_none());
            ensure!(cluster[0].terminate()?.success());
            let mut sender = cluster[1].connect("bot.test")?;
            let bounce = sender.receive()?;
            ensure!(
                bounce.body() == "waiting" && bounce.stanza_error().is_some(),
                "{bounce:?}"
            );
            ensure!(sender.receive_within(10 * SECOND)?.is_none());
            Ok(())
        })
    })
}

#[test]
fn contract_p2_a_stopping_node_holds_what_a_link_returns_late() -> Result<()> {
    simulated_seeds(4, || {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start(3, &host)?.run(|cluster| {
            let stopping = holder(cluster)?;
            let [old, new] = [1, 2].map(|offset| &cluster[(stopping + offset) % 3]);
            let mut gateway = Component::connect(old.config().spare, GATEWAY)?;
            host.send_message(USER, GATEWAY, "first")?;
            gateway.receive_message("first")?;
            thread::sleep(SECOND);
            let [from, to] = [&cluster[stopping], old].map(|node| Machine::named(node.name()));
            simulation::network().cut(from.id(), to.id());
            host.send_message(USER, GATEWAY, "second")?;
            thread::sleep(SECOND / 20);
            gateway.close()?;
            cluster[stopping].signal(Signal::TERM)?;
            thread::sleep(SECOND);
            simulation::network().heal_all();
            let bounce = host.receive_within(5 * SECOND);
            ensure!(bounce.is_none(), "{bounce:?}");
            Component::connect(new.config().spare, GATEWAY)?.receive_message("second")?;
            ensure!(cluster[stopping].wait_exit()?.success());
            Ok(())
        })
    })
}

#[test]
fn contract_c3_a_standby_gets_nothing_while_a_stalled_table_may_await_the_active_copy() -> Result<()>
{
    simulated(|| {
        let mut cluster = Cluster::prepare(1)?;
        cluster[0].configure(|config| {
            let (ip, port) = (config.spare.ip(), config.spare.port());
            config.more = format!(
                "[[listen.component]]\nip_address = '{ip}'\nport = {port}\npassword = '{SECRET}'\n\
                 hold = 15000\nconflict_behaviour = 'share'\nbalance = 'standby'\n"
            );
        })?;
        cluster.start_all()?;
        cluster.run(|cluster| {
            let (address, machine) = (cluster[0].config().spare, Machine::named(cluster[0].name()));
            let active = Resumable::connect(address, GATEWAY)?;
            let mut standby = Component::connect(address, GATEWAY)?;
            let mut users = cluster[0].connect("users.test")?;
            machine.set_disk(Disk::Stalled);
            drop(active);
            thread::sleep(SECOND / 10);
            users.send_message(GATEWAY, "waiting")?;
            let early = standby.receive_within(5 * SECOND)?;
            machine.set_disk(Disk::Working);
            ensure!(early.is_none(), "{early:?}");
            standby.receive_message("waiting").map(drop)
        })
    })
}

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
fn contract_r8_the_traffic_to_a_stalled_node_does_not_grow_with_the_log() -> Result<()> {
    simulated(|| {
        Cluster::start(3)?.run(|cluster| {
            let leader = cluster.leader()?;
            let stalled = (leader + 1) % 3;
            let [from, to] = [leader, stalled].map(|node| Machine::named(cluster[node].name()));
            let traffic_after = |components: std::ops::Range<u32>| -> Result<u64> {
                for number in components {
                    cluster[leader]
                        .connect(&format!("c{number}.test"))?
                        .close()?;
                }
                thread::sleep(40 * SECOND);
                let before = simulation::network().bytes_sent(from.id(), to.id());
                thread::sleep(10 * SECOND);
                Ok(simulation::network().bytes_sent(from.id(), to.id()) - before)
            };
            to.set_disk(Disk::Stalled);
            let (short, long) = (traffic_after(0..1)?, traffic_after(1..50)?);
            ensure!(long < short * 3 / 2, "{short} bytes, and then {long}");
            to.set_disk(Disk::Working);
            cluster[stalled].wait_ready()
        })
    })
}

/// Leaves a message from the server and one from a component for an absent gateway on a node whose disk
/// never recovers. Breaks that node's links until its lease has ended. Returns a healthy node.
fn queue_on_a_stalled_node(cluster: &Cluster, host: &Host) -> Result<usize> {
    let stalled = holder(cluster)?;
    let healthy = [1, 2].map(|offset| (stalled + offset) % 3);
    let machine = |node: usize| Machine::named(cluster[node].name());
    let gateway = Component::connect(cluster[healthy[0]].config().spare, GATEWAY)?;
    let mut bot = cluster[stalled].connect("bot.test")?;
    machine(stalled).set_disk(Disk::Stalled);
    gateway.close()?;
    host.send_message(USER, GATEWAY, "waiting")?;
    bot.send_message(GATEWAY, "from the bot")?;
    thread::sleep(16 * SECOND);
    ensure!(host.accepted() == 2, "the uplink has not moved");
    for node in healthy {
        simulation::network().cut(machine(stalled).id(), machine(node).id());
    }
    let early = host.receive_within(24 * SECOND);
    ensure!(early.is_none(), "{early:?}");
    simulation::network().heal_all();
    Ok(healthy[0])
}

#[test]
fn contract_r8_a_node_that_cannot_rejoin_still_delivers_what_it_has_read() -> Result<()> {
    simulated_seeds(3, || {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start_with_hold(3, &host, 60 * SECOND)?.run(|cluster| {
            let healthy = &cluster[queue_on_a_stalled_node(cluster, &host)?];
            let mut gateway = Component::connect(healthy.config().spare, GATEWAY)?;
            gateway.receive_message("from the bot").map(drop)
        })
    })
}

#[test]
fn contract_r8_a_node_that_cannot_rejoin_still_bounces_what_it_has_read() -> Result<()> {
    simulated_seeds(3, || {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start_with_hold(3, &host, 60 * SECOND)?.run(|cluster| {
            queue_on_a_stalled_node(cluster, &host)?;
            let bounce = host.receive_within(40 * SECOND).context("no bounce")?;
            ensure!(
                bounce.attribute("id") == "waiting" && bounce.stanza_error().is_some(),
                "{bounce:?}"
            );
            Ok(())
        })
    })
}

/// A server that does not share its machine with the test's components.
fn start_host_on(machine: Machine) -> Result<Host> {
    let (started, host) = mpsc::channel();
    machine.spawn("server", move || {
        let _ = started.send(Host::start(""));
        loop {
            thread::sleep(3600 * SECOND);
        }
    });
    host.recv_timeout(SECOND)?
}

#[test]
fn contract_u7_the_last_node_bounces_what_it_has_written_to_a_silent_server() -> Result<()> {
    simulated(|| {
        for silence in [1, 2, 4, 5, 6, 20] {
            let server = Machine::named("server");
            let host = start_host_on(server)?;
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
fn contract_p2_a_stopping_node_reaches_a_peer_again_after_it_has_given_up_their_batches()
-> Result<()> {
    simulated_seeds(3, || {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start(3, &host)?.run(|cluster| {
            let [stopping, peer, other] = [0, 1, 2].map(|node| &cluster[node]);
            let (mut sender, mut bot) =
                (stopping.connect("sender.test")?, peer.connect("bot.test")?);
            Component::connect(other.config().spare, GATEWAY)?.close()?;
            sender.send_message("bot.test", "first")?;
            bot.receive_message("first")?;
            for node in [stopping, other] {
                let [from, to] = [node, peer].map(|node| Machine::named(node.name()).id());
                simulation::network().cut(from, to);
            }
            sender.send_message("bot.test", "uncertain")?;
            sender.send_message(GATEWAY, "waiting")?;
            thread::sleep(3 * SECOND);
            stopping.signal(Signal::TERM)?;
            thread::sleep(7 * SECOND / 2);
            simulation::network().heal_all();
            thread::sleep(3 * SECOND);
            Component::connect(peer.config().spare, GATEWAY)?.receive_message("waiting")?;
            Ok(())
        })
    })
}

#[test]
fn contract_d1_waiting_stanzas_bounce_if_all_nodes_stop_but_one_that_cannot_serve() -> Result<()> {
    simulated_seeds(3, || {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start(3, &host)?.run(|cluster| {
            let holder = holder(cluster)?;
            let [first, second, drained] = [0, 1, 2].map(|offset| &cluster[(holder + offset) % 3]);
            ensure!(first.cluster(&["drain", drained.name()])?.code == 0);
            Component::connect(first.config().spare, GATEWAY)?.close()?;
            host.send_message(USER, GATEWAY, "waiting")?;
            for node in [first, second] {
                thread::sleep(SECOND);
                node.signal(Signal::TERM)?;
            }
            let bounce = host.receive_within(30 * SECOND).context("no bounce")?;
            ensure!(bounce.attribute("id") == "waiting", "{bounce:?}");
            Ok(())
        })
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
fn contract_r7_a_first_stanza_for_the_uplinks_server_needs_no_quorum() -> Result<()> {
    simulated_seeds(3, || {
        let host = Host::start("")?;
        start(3, &host)?.run(|cluster| {
            let holder = holder(cluster)?;
            let mut gateway = cluster[holder].connect(GATEWAY)?;
            for offset in [1, 2] {
                cluster[(holder + offset) % 3].kill();
            }
            gateway.send_message(USER, "first")?;
            let received = host.receive_within(6 * SECOND).context("nothing arrived")?;
            ensure!(received.body() == "first", "{received:?}");
            gateway.send_message("unknown.test", "second")?;
            ensure!(gateway.receive()?.stanza_error().is_some());
            Ok(())
        })
    })
}

#[test]
fn contract_s12_the_last_holder_waits_for_the_bounces_of_a_node_that_stops_slowly() -> Result<()> {
    simulated_seeds(3, || {
        let host = start_host_on(Machine::named("server"))?;
        start(3, &host)?.run(|cluster| {
            let first = holder(cluster)?;
            let mut gateway = Resumable::connect(cluster[first].config().spare, GATEWAY)?;
            host.send_message(USER, GATEWAY, "first")?;
            gateway.receive()?;
            let node = Machine::named(cluster[first].name());
            simulation::network().cut(node.id(), Machine::current().id());
            host.send_message(USER, GATEWAY, "second")?;
            for offset in 0..3 {
                thread::sleep(SECOND / 20);
                cluster[(first + offset) % 3].signal(Signal::TERM)?;
            }
            loop {
                let bounce = host.receive_within(30 * SECOND).context("no bounce")?;
                if bounce.attribute("id") == "second" {
                    return Ok(());
                }
            }
        })
    })
}

#[test]
fn contract_d1_a_stopping_node_that_cannot_reach_the_holder_leaves_its_bounces_to_another()
-> Result<()> {
    simulated_seeds(3, || {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start_with_hold(3, &host, 60 * SECOND)?.run(|cluster| {
            let (old, new) = queue_on_two_nodes(cluster, &host)?;
            cluster[old].signal(Signal::TERM)?;
            thread::sleep(SECOND / 2);
            Machine::named(cluster[new].name()).power_off();
            ensure!(cluster[old].wait_exit()?.success());
            cluster[old].start()?;
            let bounce = host.receive_within(30 * SECOND).context("no bounce")?;
            ensure!(
                bounce.attribute("id") == "first" && bounce.stanza_error().is_some(),
                "{bounce:?}"
            );
            Ok(())
        })
    })
}

#[test]
fn contract_c4_bounces_that_no_other_node_takes_are_sent_once_after_the_next_start() -> Result<()> {
    simulated_seeds(3, || {
        let host = Host::start_with("", SecondConnection::KickOld)?;
        start_with_hold(3, &host, 60 * SECOND)?.run(|cluster| {
            let (old, _) = queue_on_two_nodes(cluster, &host)?;
            for offset in [1, 2] {
                cluster[(old + offset) % 3].kill();
            }
            ensure!(cluster[old].terminate()?.success());
            // A run without a quorum must keep them.
            cluster[old].start()?;
            thread::sleep(10 * SECOND);
            ensure!(cluster[old].terminate()?.success());
            cluster.start_all()?;
            let bounce = host.receive_within(30 * SECOND).context("no bounce")?;
            ensure!(
                bounce.attribute("id") == "first" && bounce.stanza_error().is_some(),
                "{bounce:?}"
            );
            cluster[old].kill();
            cluster.start_all()?;
            let repeated = host.receive_within(15 * SECOND);
            ensure!(repeated.is_none(), "{repeated:?}");
            Ok(())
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
            let bounce = host.receive_within(30 * SECOND).context("no bounce")?;
            ensure!(
                bounce.attribute("id") == "first" && bounce.stanza_error().is_some(),
                "{bounce:?}"
            );
            Ok(())
        })
    })
}

#[test]
fn contract_u14_a_node_with_a_revoked_secret_does_not_displace_a_cut_off_holder() -> Result<()> {
    simulated_seeds(2, || {
        let server = Machine::named("server");
        let (host, mut cluster) = (start_host_on(server)?, Cluster::prepare(3)?);
        for (node, secret) in cluster.iter().zip([SECRET, SECRET, "an old secret"]) {
            let table = format!(
                "\n[[component]]\ndomain = '{GATEWAY}'\npassword = '{secret}'\nserver = '{}'\n\
                 ping_timeout = 'infinity'\n",
                host.address()
            );
            node.edit(|text| text + &table)?;
        }
        cluster.start_all()?;
        cluster.run(|cluster| {
            host.wait_for(GATEWAY, 1)?;
            let mut gateway = cluster[0].connect(GATEWAY)?;
            cluster[2].wait_for_log("following them")?;
            host.wait_for_probes()?;
            for node in &cluster[..2] {
                simulation::network().cut(server.id(), Machine::named(node.name()).id());
            }
            host.send_message(USER, GATEWAY, "waiting")?;
            thread::sleep(40 * SECOND);
            simulation::network().heal_all();
            let received = gateway
                .receive_within(60 * SECOND)?
                .context("it was lost")?;
            ensure!(received.body() == "waiting", "{received:?}");
            thread::sleep(10 * SECOND);
            ensure!(host.accepted() == 1, "the connection was replaced");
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
