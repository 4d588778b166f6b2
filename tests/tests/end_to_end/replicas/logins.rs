//! Many logins at once, and many instances of one name. These tests run in simulated time.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::client::{reason, response};
use switchyard_tests::os::thread;
use switchyard_tests::simulation::{Disk, Machine, Process, elapsed};
use switchyard_tests::{Cluster, Component, Listener, SECRET, TIMEOUT};

use super::{connect, start};
use crate::simulated::simulated;

/// Authenticates `count` names, a hundred at a time, without waiting for the responses.
fn storm(address: SocketAddr, count: usize) -> Result<Vec<Component>> {
    const THREADS: usize = 100;
    let log_in =
        move |number| Component::open(address, &format!("c{number}.test"), "")?.send_digest(SECRET);
    let share = |first| {
        let numbers = (first..count).step_by(THREADS);
        thread::spawn(move || numbers.map(log_in).collect::<Result<Vec<_>>>())
    };
    let mut all = Vec::new();
    for thread in Vec::from_iter((0..THREADS).map(share)) {
        all.extend(thread.join().ok().context("a login has panicked")??);
    }
    Ok(all)
}

#[test]
fn contract_s7_the_queue_of_logins_counts_towards_no_deadline() -> Result<()> {
    simulated(|| {
        let mut cluster = Cluster::prepare_linked(3, "")?;
        cluster.links().set_round_trip(Duration::from_millis(200));
        for node in &mut cluster[..] {
            node.configure(|config| {
                let (ip, port) = (config.spare.ip(), config.spare.port());
                config.more = format!(
                    "[[listen.component]]\nip_address = '{ip}'\nport = {port}\n\
                     password = '{SECRET}'\nstate_timeout = 1500\n"
                );
            })?;
        }
        cluster.start_all()?;
        cluster.run(|cluster| {
            let follower = &cluster[(cluster.leader()? + 1) % 3];
            let began = elapsed();
            let mut components = storm(follower.config().spare, 2000)?;
            for component in &mut components {
                let reply = component.receive()?;
                ensure!(reply.name == "handshake", "{}", reason(&reply));
            }
            let time = elapsed() - began;
            ensure!(time > Duration::from_secs(2), "no long queue: {time:?}");
            Ok(())
        })
    })
}

#[test]
fn contract_s7_a_client_that_is_busy_with_a_crowd_gets_more_time() -> Result<()> {
    simulate!();
    Cluster::start(1)?.run(|cluster| {
        let address = cluster[0].listener(Listener::Disconnect);
        let open = |number| Component::open(address, &format!("c{number}.test"), "");
        let mut crowd = (0..600).map(open).collect::<Result<Vec<_>>>()?;
        cluster[0].connect("prompt.test")?;
        thread::sleep(Duration::from_secs(6));
        crowd.remove(599).authenticate(SECRET)?;
        let mut first = crowd.remove(0).send_digest(SECRET)?;
        first.receive_stream_error("connection-timeout").map(drop)
    })
}

#[test]
fn contract_r6_queued_logins_are_refused_as_soon_as_a_single_one() -> Result<()> {
    simulated(|| {
        Cluster::start(3)?.run(|cluster| {
            let address = cluster[0].listener(Listener::Disconnect);
            let refuse_all = |limit: Duration| {
                let mut components = storm(address, 700)?;
                let sent = elapsed();
                for component in &mut components {
                    let text = component.receive_stream_error("resource-constraint")?;
                    ensure!(text.contains("no cluster quorum"), "{text}");
                }
                let time = elapsed() - sent;
                ensure!(time < limit, "refused after {time:?}");
                Ok(())
            };
            // No node regards the quorum as lost, but nothing is committed.
            let machines = [0, 1, 2].map(|node| Machine::named(cluster[node].name()));
            machines.iter().for_each(|it| it.set_disk(Disk::Stalled));
            refuse_all(Duration::from_millis(4100))?;
            machines.iter().for_each(|it| it.set_disk(Disk::Working));
            cluster[0].connect("after.test")?;

            cluster[1].kill();
            cluster[2].kill();
            thread::sleep(Duration::from_secs(8));
            refuse_all(Duration::from_millis(100))
        })
    })
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS overrides .cargo/config.toml")]
fn contract_g3_a_login_wakes_no_idle_instance_of_its_name() -> Result<()> {
    const LOGINS: usize = 10;
    const IDLE: usize = 200;
    simulated(|| {
        start("recipient", "ping_timeout = 10000")?.run(|cluster| {
            let mut all = Vec::new();
            let mut polls_beside = |count: usize| {
                let new = (0..count).map(|_| connect(cluster, 0));
                let mut new = new.collect::<Result<Vec<_>>>()?;
                for instance in &mut new {
                    let ping = instance.receive_within(TIMEOUT)?.context("no ping")?;
                    instance.send(&response(&ping, "result", ""))?;
                }
                thread::sleep(Duration::from_secs(1));
                let total = || Process::total_polls().context("Tokio counts no polls");
                let before = total()?;
                for _ in 0..LOGINS {
                    new.push(connect(cluster, 0)?);
                }
                let polls = total()? - before;
                all.push(new);
                anyhow::Ok(polls)
            };
            let (few, many) = (polls_beside(2)?, polls_beside(IDLE)?);
            // Their own timers cause a few. A login that woke them would cause one for each.
            ensure!(
                many < few + IDLE as u64,
                "{many} polls, and {few} beside two"
            );
            Ok(())
        })
    })
}
