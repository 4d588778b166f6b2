//! A node stops before its stanzas have their outcome.

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use switchyard_tests::os::thread;
use switchyard_tests::simulation::{self, Machine};
use switchyard_tests::{Cluster, Component, Host, SECRET, SecondConnection};

use super::{
    GATEWAY, SECOND, USER, expect_bounce, queue_on_two_nodes, start, start_host_on, start_with_hold,
};
use crate::resumable::Resumable;
use crate::simulated::{simulated, simulated_seeds};
use crate::uplinks::holder;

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

#[test]
fn contract_d1_a_stopping_node_leaves_no_stanza_to_a_peer_that_has_just_died() -> Result<()> {
    simulated(|| {
        let host = start_host_on(Machine::named("server"), SecondConnection::KickOld)?;
        start(3, &host)?.run(|cluster| {
            let stopping = holder(cluster)?;
            let peer = &cluster[(stopping + 1) % 3];
            let mut gateway = peer.connect(GATEWAY)?;
            host.send_message(USER, GATEWAY, "first")?;
            gateway.receive_message("first")?;
            let machine = Machine::named(peer.name());
            simulation::network().cut(machine.id(), Machine::current().id());
            host.send_message(USER, GATEWAY, "second")?;
            thread::sleep(SECOND / 2);
            cluster[stopping].signal(Signal::TERM)?;
            thread::sleep(2 * SECOND);
            machine.power_off();
            ensure!(cluster[stopping].wait_exit()?.success());
            cluster[stopping].start()?;
            expect_bounce(&host, "second", 30 * SECOND)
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
fn contract_c4_bounces_outlast_a_node_also_if_their_awaited_recipient_has_a_standby() -> Result<()>
{
    simulated_seeds(3, || {
        let mut cluster = Cluster::prepare(3)?;
        for node in &mut cluster[..] {
            node.configure(|config| {
                let (ip, port) = (config.spare.ip(), config.spare.port());
                config.more = format!(
                    "[[listen.component]]\nip_address = '{ip}'\nport = {port}\n\
                     password = '{SECRET}'\nhold = 30000\nbalance = 'standby'\n"
                );
            })?;
        }
        cluster.start_all()?;
        cluster.run(|cluster| {
            let addresses = [0, 1, 2].map(|node| cluster[node].config().spare);
            let connect = |node: usize, domain| Component::connect(addresses[node], domain);
            connect(0, GATEWAY)?.close()?;
            let mut sender = connect(0, "bot.test")?;
            let _standby = connect(2, "bot.test")?;
            sender.send_message(GATEWAY, "waiting")?;
            ensure!(sender.receive_within(SECOND)?.is_none());
            ensure!(cluster[0].terminate()?.success());
            let bounce = connect(1, "bot.test")?.receive()?;
            ensure!(
                bounce.body() == "waiting" && bounce.stanza_error().is_some(),
                "{bounce:?}"
            );
            Ok(())
        })
    })
}

#[test]
fn contract_b4_a_stopping_holder_bounces_what_a_link_returns_late() -> Result<()> {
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
            expect_bounce(&host, "second", 5 * SECOND)?;
            let late =
                Component::connect(new.config().spare, GATEWAY)?.receive_within(5 * SECOND)?;
            ensure!(late.is_none(), "{late:?}");
            ensure!(cluster[stopping].wait_exit()?.success());
            Ok(())
        })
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
            expect_bounce(&host, "waiting", 30 * SECOND)?;
            Ok(())
        })
    })
}

#[test]
fn contract_s12_the_last_holder_waits_for_the_bounces_of_a_node_that_stops_slowly() -> Result<()> {
    simulated_seeds(3, || {
        let host = start_host_on(Machine::named("server"), SecondConnection::Refuse)?;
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
            expect_bounce(&host, "first", 30 * SECOND)?;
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
            expect_bounce(&host, "first", 30 * SECOND)?;
            cluster[old].kill();
            cluster.start_all()?;
            let repeated = host.receive_within(15 * SECOND);
            ensure!(repeated.is_none(), "{repeated:?}");
            Ok(())
        })
    })
}
