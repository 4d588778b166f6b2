//! Nodes that run, but cannot do their work (contract R8).

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};
use switchyard_tests::os::{Instant, thread};
use switchyard_tests::simulation::{self, Machine};
use switchyard_tests::{
    Cluster, Component, Cut, Host, Node, SECRET, SHORT_LEASE, StalledDisk, TIMEOUT, eventually,
    http, skipped,
};

use super::super::fixture::{recommended, start, wait_for};
use super::{BOT, Copy};

const USER: &str = "romeo@host.test";
const NOT_JOINED: &str = r#""name":"joined","met":false"#;

/// A command with a user who talks to it.
struct Gateway {
    host: Host,
    copy: Copy,
    bot: Component,
}

impl Gateway {
    /// Puts the uplink and the connector on the node `first`.
    fn on(cluster: &Cluster, first: usize) -> Result<Self> {
        let host = Host::start("")?;
        let nodes: Vec<_> = (first..cluster.len()).chain(0..first).collect();
        for node in &nodes {
            cluster[*node].reload(|text| text + &host.uplink(BOT) + "required = true\n")?;
            ensure!(crate::uplinks::holder(cluster)? == first);
        }
        let mut copy = Copy::start(cluster, &nodes)?;
        let bot = copy.activated()?;
        let mut gateway = Self { host, copy, bot };
        gateway.talk_until(|| Ok(true))?;
        Ok(gateway)
    }

    /// Replies to pings until the command gets another stanza, which must be the message `body`.
    fn receive(&mut self, body: &str) -> Result<()> {
        loop {
            let stanza = self.bot.receive()?;
            if stanza.child("ping").is_none() {
                ensure!(
                    stanza.body() == body && stanza.attribute("type") != "error",
                    "{stanza:?}"
                );
                return Ok(());
            }
            let (id, to) = (stanza.attribute("id"), stanza.attribute("from"));
            self.bot.send(&format!(
                "<iq type='result' id='{id}' from='{BOT}' to='{to}'/>"
            ))?;
        }
    }

    /// Exchanges messages until `is_over`. None may bounce, and the command must keep running.
    fn talk_until(&mut self, mut is_over: impl FnMut() -> Result<bool>) -> Result<()> {
        let deadline = Instant::now() + 2 * TIMEOUT;
        for body in (0..).map(|number: u32| number.to_string()) {
            let is_last = is_over()?;
            self.bot.send_message(USER, &body)?;
            let received = self.host.receive()?;
            ensure!(received.body() == body, "{received:?}");
            self.host.send_message(USER, BOT, &body)?;
            self.receive(&body)?;
            if is_last {
                break;
            }
            ensure!(Instant::now() < deadline, "the condition is not met");
            thread::sleep(Duration::from_millis(100));
        }
        self.copy.has_not_started_again()
    }
}

fn readiness(node: &Node) -> Result<String> {
    Ok(http::get(node.config().http, "/readyz")?.1)
}

fn has_stalled_for(node: &Node, seconds: u64) -> Result<bool> {
    let (_, page) = http::get(node.config().http, "/metrics")?;
    let mut lines = page.lines();
    let value = lines.find_map(|line| line.strip_prefix("switchyard_disk_stall_seconds "));
    Ok(value.context("no metric")?.parse::<u64>()? >= seconds)
}

/// Makes all nodes write to their logs, without waiting for them.
fn cause_write(node: &Node) -> Result<Component> {
    Component::open(node.config().spare, "write.test", "")?.send_digest(SECRET)
}

fn reports(node: &Node, words: &str) -> Result<()> {
    eventually(words, TIMEOUT, || {
        let output = node.cluster(&["status"])?;
        ensure!(format!("{output:?}").contains(words), "{output:?}");
        Ok(())
    })
}

/// Stalls the disk of a node that has all the work, and calls `then` once it has none.
fn stall_one(
    is_leader: bool,
    then: impl FnOnce(&mut Node, StalledDisk) -> Result<()> + Send,
) -> Result<()> {
    start(3, &recommended())?.run(|cluster| {
        let sick = (cluster.leader()? + usize::from(!is_leader)) % 3;
        let mut gateway = Gateway::on(cluster, sick)?;
        let mut plain = cluster[sick].connect("plain.test")?;
        let disk = match StalledDisk::of(&cluster[sick]) {
            Ok(disk) => disk,
            Err(error) => return skipped("stalled disks", &error),
        };
        let _writer = cause_write(&cluster[(sick + 1) % 3])?;
        gateway.talk_until(|| Ok(readiness(&cluster[sick])?.contains(NOT_JOINED)))?;
        let data_dir = cluster[sick].config().data_dir.display().to_string();
        ensure!(readiness(&cluster[sick])?.contains(&data_dir));
        cluster
            .iter()
            .try_for_each(|node| reports(node, &data_dir))?;
        plain.receive_stream_error("system-shutdown")?;
        thread::scope(|scope| {
            let step = scope.spawn(|| then(&mut cluster[sick], disk));
            gateway.talk_until(|| Ok(step.is_finished()))?;
            step.join().map_err(|_| anyhow::anyhow!("it panicked"))?
        })
    })
}

#[test]
fn contract_r8_a_leader_with_a_stalled_disk_hands_over_its_work_and_returns_with_the_disk()
-> Result<()> {
    simulate!();
    stall_one(true, |node, disk| {
        let data_dir = node.config().data_dir.display().to_string();
        for view in [
            node.switchyard(&["status"])?.stdout,
            node.switchyard(&["top"])?.stdout,
            http::get(node.config().http, "/page.json")?.1,
        ] {
            ensure!(
                view.contains(&data_dir) && !view.contains("all is well"),
                "{view}"
            );
        }
        drop(disk);
        node.wait_ready()?;
        wait_for(node, BOT, "role", &["active"])?;
        node.connect("plain.test").map(drop)
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_r8_a_follower_with_a_stalled_disk_hands_over_its_work_and_can_be_stopped() -> Result<()>
{
    stall_one(false, |node, disk| {
        let status = format!("/proc/{}/status", node.pid().context("it does not run")?);
        node.signal(Signal::TERM)?;
        // As with a real disk, the process is a zombie until its last call has returned.
        eventually("the node to exit", TIMEOUT, || {
            ensure!(std::fs::read_to_string(&status)?.contains("zombie"));
            Ok(())
        })?;
        drop(disk);
        ensure!(node.wait_exit()?.success());
        Ok(())
    })
}

/// The bytes that `node` exchanges with the other nodes in ten simulated seconds.
fn traffic_of(cluster: &Cluster, node: usize) -> u64 {
    let machine = |index: usize| Machine::named(cluster[index].name()).id();
    let sent = |from, to| simulation::network().bytes_sent(machine(from), machine(to));
    let peers = || (0..cluster.len()).filter(|peer| *peer != node);
    let total = || -> u64 {
        peers()
            .map(|peer| sent(node, peer) + sent(peer, node))
            .sum()
    };
    let before = total();
    thread::sleep(Duration::from_secs(10));
    total() - before
}

#[test]
fn contract_r8_a_node_that_waits_for_its_disk_causes_little_traffic() -> Result<()> {
    crate::simulated_seeds(1, || {
        Cluster::start(3)?.run(|cluster| {
            for is_leader in [true, false] {
                thread::sleep(Duration::from_secs(5));
                let leader = cluster.leader()?;
                let sick = (leader + usize::from(!is_leader)) % 3;
                let idle = traffic_of(cluster, (leader + 1) % 3);
                let disk = StalledDisk::of(&cluster[sick])?;
                let _writer = cluster[(sick + 1) % 3].connect(&format!("{is_leader}.test"));
                thread::sleep(Duration::from_secs(30));
                ensure!(readiness(&cluster[sick])?.contains(NOT_JOINED));
                let stalled = traffic_of(cluster, sick);
                println!("{stalled} bytes, and {idle} when idle");
                ensure!(stalled < 2 * idle);
                drop(disk);
                cluster[sick].wait_ready()?;
            }
            Ok(())
        })
    })
}

#[test]
fn contract_r8_a_node_that_starts_on_a_stalled_disk_refuses_connections() -> Result<()> {
    crate::simulated_seeds(1, || {
        Cluster::start(3)?.run(|cluster| {
            cluster[0].terminate()?;
            let disk = StalledDisk::of(&cluster[0])?;
            cluster[0].start()?;
            thread::sleep(Duration::from_secs(11));
            let error = cluster[0].connect(BOT).err().context("it has started")?;
            ensure!(format!("{error:#}").contains("refused"), "{error:#}");
            drop(disk);
            cluster[0].wait_ready()?;
            cluster[0].connect(BOT).map(drop)
        })
    })
}

/// Stalls the disks of all `nodes` until one write has outlasted the leases of nodes and commands.
fn stall_all(nodes: usize) -> Result<()> {
    start(nodes, &recommended())?.run(|cluster| {
        let leader = &cluster[cluster.leader()?];
        let mut gateway = Gateway::on(cluster, 0)?;
        let disks: Vec<_> = match cluster.iter().map(StalledDisk::of).collect() {
            Ok(disks) => disks,
            Err(error) => return skipped("stalled disks", &error),
        };
        let _writer = cause_write(leader)?;
        gateway.talk_until(|| has_stalled_for(leader, 14))?;
        drop(disks);
        gateway.talk_until(|| Ok(leader.connect("late.test").is_ok()))?;
        ensure!(gateway.host.accepted() == 1, "the uplink was replaced");
        Ok(())
    })
}

#[test]
fn contract_r8_a_stall_of_all_disks_ends_no_command_and_no_uplink() -> Result<()> {
    simulate!();
    stall_all(3)
}

#[test]
fn contract_r8_the_only_node_keeps_serving_with_a_stalled_disk() -> Result<()> {
    simulate!();
    stall_all(1)
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_r8_a_node_without_descriptors_withdraws_when_it_cannot_reach_a_restarted_one()
-> Result<()> {
    start(3, &recommended())?.run(|cluster| {
        let leader = cluster.leader()?;
        let (sick, restarted) = ((leader + 1) % 3, (leader + 2) % 3);
        let mut gateway = Gateway::on(cluster, sick)?;
        let mut plain = cluster[sick].connect("plain.test")?;
        // This opens the connections on which the nodes later exchange their reports.
        cluster
            .iter()
            .try_for_each(|node| reports(node, "leader"))?;
        let pid = cluster[sick]
            .pid()
            .and_then(|pid| Pid::from_raw(pid.cast_signed()));
        let pid = Some(pid.context("the node does not run")?);
        let limit = |current| Rlimit {
            current: Some(current),
            maximum: Some(1024),
        };
        prlimit(pid, Resource::Nofile, limit(3))?;
        reports(&cluster[leader], "no file descriptors left")?;
        gateway.talk_until(|| Ok(true))?;

        cluster[restarted].terminate()?;
        cluster[restarted].start()?;
        gateway.talk_until(|| Ok(cluster[sick].log().contains("Component disconnected")))?;
        plain.receive_stream_error("system-shutdown")?;
        cluster[restarted]
            .connect("new.test")?
            .send_message(BOT, "from the restarted node")?;
        gateway.receive("from the restarted node")?;

        prlimit(pid, Resource::Nofile, limit(1024))?;
        cluster[sick].wait_ready()
    })
}

#[test]
fn contract_r8_a_node_that_reaches_the_leader_but_gets_no_log_loses_its_lease() -> Result<()> {
    simulate!();
    let mut cluster = Cluster::prepare_linked(3, SHORT_LEASE)?;
    cluster.start_all()?;
    cluster.run(|cluster| {
        let leader = cluster.leader()?;
        let (sick, other) = ((leader + 1) % 3, (leader + 2) % 3);
        let mut plain = cluster[sick].connect("plain.test")?;
        for from in [leader, other] {
            cluster.links().cut(from, sick, Cut::Broken);
        }
        plain.receive_stream_error("system-shutdown")?;
        cluster[other].wait_until_forgotten("plain.test", TIMEOUT)?;
        ensure!(readiness(&cluster[sick])?.contains("cannot keep up"));
        cluster.links().heal_all();
        cluster[sick].wait_ready()?;
        cluster[sick].connect("plain.test").map(drop)
    })
}
