//! Host names: slow and dead name servers, silent addresses, and one name for all nodes.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Result, ensure};
use switchyard_tests::simulation::dns::{self, NameServers};
use switchyard_tests::simulation::{Machine, elapsed};
use switchyard_tests::{Cluster, Host, Node, TIMEOUT, cli, eventually};

use crate::simulated;
use crate::steering::recover::recover;

const PEER_PORT: u16 = 7371;
const API_PORT: u16 = 7381;
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

fn ip(node: usize) -> IpAddr {
    Ipv4Addr::new(127, 0, 1, node as u8 + 1).into()
}

fn host(node: usize) -> String {
    format!("node{}.test", node + 1)
}

/// Gives a node an address of its own with the same ports as all others, and a host name.
fn place(node: &mut Node, index: usize) -> Result<()> {
    dns::set_addresses(&host(index), [ip(index)]);
    node.configure(|config| {
        config.peers = SocketAddr::new(ip(index), PEER_PORT);
        config.advertise = config.peers;
        config.cluster_keys = "secret_file = \"cluster.secret\"".to_owned();
        config.api = SocketAddr::new(ip(index), API_PORT);
        for (index, member) in config.initial_members.iter_mut().enumerate() {
            member.address = SocketAddr::new(ip(index), PEER_PORT);
        }
    })?;
    let advertise = |host: &str| format!("advertise = \"{host}:");
    node.edit(|text| text.replace(&advertise(&ip(index).to_string()), &advertise(&host(index))))
}

/// Three stopped nodes that know each other only by host name.
fn named_cluster() -> Result<Cluster> {
    let mut cluster = Cluster::prepare(3)?;
    let secret = cli::run(["cluster", "secret"])?.stdout;
    fs::write(cluster.dir().join("cluster.secret"), secret)?;
    for (index, node) in cluster.iter_mut().enumerate() {
        place(node, index)?;
        for member in 0..3 {
            let (by_ip, by_name) = (format!("={}:", ip(member)), format!("={}:", host(member)));
            node.edit(|text| text.replace(&by_ip, &by_name))?;
        }
    }
    Ok(cluster)
}

fn exchange(from: &Node, to: &Node, name: &str) -> Result<()> {
    let mut sender = from.connect(&format!("from.{name}.example"))?;
    let mut receiver = to.connect(&format!("to.{name}.example"))?;
    sender.send_message(&format!("to.{name}.example"), "hello")?;
    receiver.receive_message("hello").map(drop)
}

/// Cuts the power of the leader, and returns it with the time until a login succeeds again.
fn lose_leader(cluster: &mut Cluster) -> Result<(usize, Duration)> {
    let (leader, start) = (cluster.leader()?, elapsed());
    Machine::named(cluster[leader].name()).power_off();
    cluster[leader].kill();
    eventually("a login", TIMEOUT, || {
        cluster[(leader + 1) % 3].connect("after.example")?.close()
    })?;
    Ok((leader, elapsed() - start))
}

/// What the loss of the leader costs at most with working DNS.
const FAILOVER: Duration = Duration::from_millis(4500);

#[test]
fn contract_n1_a_silent_first_name_server_only_delays_the_start() -> Result<()> {
    simulated(|| {
        dns::set_name_servers(NameServers::FirstSilent);
        named_cluster()?.run(|cluster| {
            cluster.start_all()?;
            exchange(&cluster[0], &cluster[1], "formed")?;
            let (lost, took) = lose_leader(cluster)?;
            ensure!(took < FAILOVER, "no leader for {took:?}");
            Machine::named(cluster[lost].name()).power_on();
            cluster.start_all()?;
            exchange(&cluster[lost], &cluster[(lost + 1) % 3], "returned")?;
            let status = cli::run(["cluster", "status", "--api", &host(lost)])?;
            ensure!(status.code == 0, "{status:?}");
            Ok(())
        })
    })
}

#[test]
fn contract_n1_leader_and_uplink_fail_over_without_any_name_server() -> Result<()> {
    simulated(|| {
        let server = Host::start("")?;
        dns::set_addresses("chat.test", [LOOPBACK]);
        named_cluster()?.run(|cluster| {
            let uplink = server.uplink("bot.example");
            let uplink = uplink.replace("127.0.0.1", "chat.test");
            for node in cluster.iter() {
                node.edit(|text| text + &uplink)?;
            }
            cluster.start_all()?;
            server.wait_for("bot.example", 1)?;
            dns::set_name_servers(NameServers::AllSilent);
            // Whichever node holds the uplink, it has to move.
            let (lost, took) = lose_leader(cluster)?;
            ensure!(took < FAILOVER, "no leader for {took:?}");
            let (first, second) = ((lost + 1) % 3, (lost + 2) % 3);
            exchange(&cluster[first], &cluster[second], "survivors")?;
            for node in [first, second] {
                cluster[node].cluster(&["drain", cluster[node].name()])?;
                let before = server.accepted();
                server.hang_up()?;
                server.wait_for("bot.example", before + 1)?;
                cluster[node].cluster(&["undrain", cluster[node].name()])?;
            }
            cluster[first].wait_for_log("DNS lookup failed: using the last addresses")
        })
    })
}

#[test]
fn contract_n1_a_node_that_returns_at_another_address_is_found() -> Result<()> {
    simulated(|| {
        named_cluster()?.run(|cluster| {
            cluster.start_all()?;
            cluster[2].kill();
            let listen = |ip| format!("listen = \"{ip}:{PEER_PORT}");
            cluster[2].edit(|text| text.replace(&listen(ip(2)), &listen(ip(7))))?;
            dns::set_addresses(&host(2), [ip(7)]);
            cluster.start_all()?;
            exchange(&cluster[0], &cluster[2], "moved")
        })
    })
}

#[test]
fn contract_n2_silent_addresses_hide_no_peer_and_no_server() -> Result<()> {
    simulated(|| {
        let server = Host::start("")?;
        let dead = dns::dead_address([PEER_PORT, server.address().port()])?;
        dns::set_addresses("chat.test", [dead, LOOPBACK]);
        named_cluster()?.run(|cluster| {
            let uplink = server.uplink("bot.example");
            let uplink = uplink.replace("127.0.0.1", "chat.test");
            for (index, node) in cluster.iter().enumerate() {
                dns::set_addresses(&host(index), [dead, dead, dead, dead, dead, ip(index)]);
                node.edit(|text| text + &uplink)?;
            }
            cluster.start_all()?;
            server.wait_for("bot.example", 1)?;
            exchange(&cluster[0], &cluster[1], "formed")?;
            let (_, took) = lose_leader(cluster)?;
            ensure!(took < FAILOVER, "no leader for {took:?}");
            Ok(())
        })
    })
}

#[test]
fn contract_n2_seeds_and_api_take_each_address_of_a_name_for_a_node() -> Result<()> {
    simulated(|| {
        let dead = dns::dead_address([PEER_PORT, API_PORT])?;
        // The fourth node accepts connections, but has no cluster at first.
        dns::set_addresses("cluster.test", [dead, ip(3), ip(1), ip(0), ip(2)]);
        named_cluster()?.run(|cluster| {
            let joining = cluster.add_node(&[])?;
            place(&mut cluster[joining], joining)?;
            let seeds = format!("seeds = [\"cluster.test:{PEER_PORT}\"]");
            cluster[joining].edit(|text| text.replace("seeds = []", &seeds))?;
            cluster.start_all()?;
            exchange(&cluster[0], &cluster[joining], "joined")?;
            cluster[joining].pause()?;
            let status = cli::json(["cluster", "status", "--json", "--api", "cluster.test"])?;
            ensure!(status["answered_by"] == "node2", "{status}");
            Ok(())
        })
    })
}

#[test]
fn contract_n2_errors_name_dns_or_the_addresses() -> Result<()> {
    simulated(|| {
        let dead = dns::dead_address([PEER_PORT, API_PORT])?;
        dns::set_addresses("down.test", [dead, ip(8)]);
        let fails_with = |api: &str, words: &str| {
            let output = cli::run(["status", "--api", api])?;
            let says_why = output.stderr.contains(words);
            ensure!(output.code == 1 && says_why, "no {words:?}: {output:?}");
            Ok(())
        };
        fails_with("unknown.test", "DNS has no address for unknown.test")?;
        fails_with("down.test", "127.0.9.9:7381 did not answer")?;
        fails_with("down.test", "127.0.1.9:7381: Connection refused")?;
        named_cluster()?.run(|cluster| {
            dns::set_addresses(&host(1), []);
            dns::set_addresses(&host(2), [ip(8), ip(9)]);
            cluster[0].start()?;
            cluster[0].wait_for_log("DNS has no address for node2.test")?;
            cluster[0].wait_for_log("127.0.1.10: Connection refused")?;
            dns::set_name_servers(NameServers::AllSilent);
            fails_with("down.test", "DNS lookup of down.test failed")
        })
    })
}

#[test]
fn contract_n1_recover_takes_no_member_for_lost_because_of_dns() -> Result<()> {
    simulated(|| {
        named_cluster()?.run(|cluster| {
            cluster.start_all()?;
            cluster[0].kill();
            dns::set_name_servers(NameServers::FirstSilent);
            recover(&cluster[0], &["--yes"], 1, "the majority is not lost")?;
            dns::set_name_servers(NameServers::AllSilent);
            recover(&cluster[0], &["--yes"], 1, "may not be lost: DNS lookup of")?;
            // The names of containers disappear with them.
            dns::set_name_servers(NameServers::FirstSilent);
            for lost in [1, 2] {
                cluster[lost].kill();
                dns::set_addresses(&host(lost), []);
            }
            recover(
                &cluster[0],
                &["--yes"],
                0,
                "DNS has no address for node2.test",
            )
        })
    })
}
