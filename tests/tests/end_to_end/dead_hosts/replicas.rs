//! A silent instance is disconnected early only if another one can take its traffic (contract B3).

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use socket2::SockRef;
use switchyard_tests::os::{Instant, thread};
use switchyard_tests::{Cluster, Component, Cut, Node, SECRET, TIMEOUT, eventually};

use super::relay::{DeadHost, Relay, drop_packets};
use super::{RECEIVER, SENDER, SILENCE};

const SAME_NODE: &str = "same-node.example";
const TWO_NODES: &str = "two-nodes.example";
const DRAINING: &str = "draining.example";
/// Enough that both instances of a domain get some.
const USERS: usize = 40;

fn start(mut cluster: Cluster) -> Result<Cluster> {
    for node in &mut cluster[..] {
        node.configure(|config| {
            config.more = format!(
                "[[listen.component]]\nip_address = '{}'\nport = {}\npassword = '{SECRET}'\n\
                 write_timeout = 600000\nconflict_behaviour = 'share'\nbalance = 'recipient'\n",
                config.spare.ip(),
                config.spare.port()
            );
        })?;
    }
    cluster.start_all()?;
    Ok(cluster)
}

fn dead_instance(node: &Node, domain: &str) -> Result<(Component, DeadHost)> {
    let relay = Relay::to(node.config().spare)?;
    let component = Component::connect(relay.address, domain)?;
    Ok((component, relay.power_off()?))
}

/// Waits until `node` lists instances with these roles. Returns the id of the last.
fn wait_for_roles(node: &Node, domain: &str, roles: &[&str]) -> Result<String> {
    eventually("the roles", TIMEOUT, || {
        let listed = node.query(&["components", "--domain", domain])?;
        let rows = listed["components"].as_array().context("no rows")?;
        ensure!(rows.iter().map(|it| &it["role"]).eq(roles), "{rows:?}");
        let id = rows.last().and_then(|it| it["instance"].as_str());
        Ok(id.context("no id")?.to_owned())
    })
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn contract_b3_a_silent_or_draining_instance_replaces_no_other() -> Result<()> {
    start(Cluster::prepare(2)?)?.run(|cluster| {
        let (one, two) = (&cluster[0], &cluster[1]);
        let mut sender = one.connect(SENDER)?;
        let _dead = [
            dead_instance(one, SAME_NODE)?,
            dead_instance(one, SAME_NODE)?,
            dead_instance(one, TWO_NODES)?,
            dead_instance(two, TWO_NODES)?,
            dead_instance(one, DRAINING)?,
        ];
        // An instance is silent only once it is written to, so each must get its share at once. A
        // pending successor (contract C2) gets none, and a link that is not open delays it.
        wait_for_roles(one, TWO_NODES, &["active"; 2])?;
        let mut receiver = two.connect(RECEIVER)?;
        sender.send_message(RECEIVER, "linked")?;
        receiver.receive_message("linked")?;
        // Its open request keeps it draining.
        let mut draining = Component::connect(two.config().spare, DRAINING)?;
        let id = wait_for_roles(one, DRAINING, &["active"; 2])?;
        draining.send(&format!(
            "<iq type='get' id='open' from='{DRAINING}' to='{SENDER}'><ping xmlns='urn:xmpp:ping'/></iq>"
        ))?;
        sender.receive()?;
        thread::scope(|scope| {
            let drain = scope.spawn(|| two.query(&["components", "drain", DRAINING, "--instance", &id]));
            wait_for_roles(one, DRAINING, &["active", "draining"])?;
            let messages = (0..USERS).flat_map(|user| {
                [SAME_NODE, TWO_NODES, DRAINING]
                    .map(|to| format!("<message from='{SENDER}' to='u{user}@{to}' id='{user}'/>"))
            });
            sender.send(&messages.collect::<String>())?;
            let bounce = sender.receive_within(SILENCE)?;
            draining.close()?;
            ensure!(bounce.is_none(), "an instance was disconnected: {bounce:?}");
            drain.join().expect("no thread panics").map(drop)
        })?;

        for (node, domain) in [(one, SAME_NODE), (two, TWO_NODES), (two, DRAINING)] {
            let _responsive = Component::connect(node.config().spare, domain)?;
            wait_for_roles(node, domain, &["active"])?;
        }
        Ok(())
    })
}

#[test]
fn contract_b3_the_bounces_for_a_silent_instance_do_not_wait_for_its_close() -> Result<()> {
    crate::simulated(|| {
        start(Cluster::prepare(3)?)?.run(|cluster| {
            let leader = cluster.leader()?;
            let crashing = (leader + 1) % 3;
            let mut sender = cluster[leader].connect(SENDER)?;
            let mut working = Component::connect(cluster[leader].config().spare, TWO_NODES)?;
            let _dead = dead_instance(&cluster[crashing], TWO_NODES)?;
            wait_for_roles(&cluster[leader], TWO_NODES, &["active"; 2])?;
            for user in 0..USERS {
                sender.send_message(&format!("u{user}@{TWO_NODES}"), "hello")?;
            }
            wait_for_roles(&cluster[leader], TWO_NODES, &["active"])?;
            thread::sleep(Duration::from_millis(200));
            cluster[crashing].kill();

            let mut counts = [0; 2];
            for (count, component) in counts.iter_mut().zip([&mut working, &mut sender]) {
                while component.receive_within(TIMEOUT)?.is_some() {
                    *count += 1;
                }
            }
            let [delivered, bounced] = counts;
            ensure!(bounced > 0 && delivered + bounced == USERS, "{counts:?}");
            Ok(())
        })
    })
}

#[test]
fn contract_c2_a_node_whose_link_opens_during_a_handshake_is_not_silent() -> Result<()> {
    const ATTEMPTS: usize = 10;
    for _ in 0..ATTEMPTS {
        if open_link_during_handshake()? {
            return Ok(());
        }
    }
    bail!("each of {ATTEMPTS} handshakes took as long as with a silent node")
}

/// Returns whether the handshake ended in time. A late one proves nothing, because on a busy
/// machine the other node can really be silent.
fn open_link_during_handshake() -> Result<bool> {
    /// How long a node may take to respond, and a link to reconnect.
    const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
    const LINK_GRACE: Duration = Duration::from_secs(3);
    let mut is_in_time = false;
    start(Cluster::prepare_linked(3, "")?)?.run(|cluster| {
        let (links, new) = (cluster.links(), cluster.leader()?);
        let old = (new + 1) % 3;
        let _first = Component::connect(cluster[old].config().spare, TWO_NODES)?;
        let second = Component::open(cluster[new].config().spare, TWO_NODES, "")?;
        // The link dials again, and its hello waits in the network.
        let broken = Instant::now();
        links.cut(new, old, Cut::Broken);
        links.cut(new, old, Cut::Silent);
        thread::sleep(PROBE_TIMEOUT / 2);
        // It opens while the probe of the peer port hangs.
        drop_packets(links.listener(old))?;
        let sent = Instant::now();
        let second = second.send_digest(SECRET);
        thread::sleep(PROBE_TIMEOUT / 5);
        links.heal(new, old);
        SockRef::from(links.listener(old)).detach_filter()?;

        let mut second = second?;
        ensure!(second.receive()?.name == "handshake");
        is_in_time = sent.elapsed() < PROBE_TIMEOUT && broken.elapsed() < LINK_GRACE;
        eprintln!("the handshake took {:?}", sent.elapsed());
        let listed = cluster[new].query(&["components", "--domain", TWO_NODES])?;
        let rows = listed["components"].as_array().context("no rows")?;
        let is_active = rows.iter().map(|it| &it["role"]).eq(&["active"; 2]);
        ensure!(is_active || !is_in_time, "{rows:?}");
        wait_for_roles(&cluster[new], TWO_NODES, &["active"; 2]).map(drop)
    })?;
    Ok(is_in_time)
}
