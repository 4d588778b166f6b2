//! A disk stalls while stanzas wait or the table changes.

use anyhow::{Result, ensure};
use switchyard_tests::os::thread;
use switchyard_tests::simulation::{self, Disk, Machine};
use switchyard_tests::{Cluster, Component, Host, SECRET, SecondConnection};

use super::{GATEWAY, SECOND, USER, expect_bounce, start_with_hold};
use crate::resumable::Resumable;
use crate::simulated::{simulated, simulated_seeds};
use crate::uplinks::holder;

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
/// never recovers. The first bounces when the uplink moves. Breaks that node's links until its lease has ended. Returns a healthy node.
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
    expect_bounce(host, "waiting", SECOND)?;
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
