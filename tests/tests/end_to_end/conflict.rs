//! Several claims to one name (contract R2, R3, R5, R6, S5, S8).

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use switchyard_tests::os::thread;
use switchyard_tests::{
    Cluster, Component, Handshaking, Listener, SECRET, SERVED_HOST, TIMEOUT, eventually,
};

use crate::simulated::simulated_seeds;

#[test]
fn contract_s8_names_are_shared_by_listeners_and_the_newcomers_listener_decides() -> Result<()> {
    simulate!();
    Cluster::start(1)?.run(|cluster| {
        let node = &cluster[0];
        let mut other = node.connect("other.example")?;
        let mut old = Component::connect(node.listener(Listener::KickOld), "a.example")?;
        refused(node.listener(Listener::Disconnect), "a.example", "conflict")?;
        other.send_message("a.example", "1")?;
        old.receive_message("1")?;

        let mut new = Component::connect(node.listener(Listener::KickOld), "a.example")?;
        let text = old.receive_stream_error("conflict")?;
        ensure!(text == "Replaced by new connection", "{text:?}");
        drop(old);
        // The end of the old connection must not take the name from the new one (contract R5).
        for i in 0..100 {
            other.send_message("a.example", &format!("{i}"))?;
            new.receive_message(&format!("{i}"))?;
        }
        let held = node.query(&["components", "--domain", "a.example"])?;
        ensure!(
            held["components"]
                .as_array()
                .is_some_and(|rows| rows.len() == 1),
            "{held}"
        );

        refused(node.listener(Listener::KickOld), SERVED_HOST, "conflict").context("served host")
    })
}

/// A component leaves the first node while that is frozen, and logs in at `node`. The thawed node
/// finds the end of the old connection only behind its last stanzas.
fn reconnect_during_freeze(cluster: &Cluster, listener: Listener, node: usize) -> Result<()> {
    const LAST_STANZAS: usize = 500;
    let mut receiver = cluster[0].connect("other.example")?;
    let mut old = Component::connect(cluster[0].listener(listener), "a.example")?;
    let new = Component::open(cluster[node].listener(listener), "a.example", "")?;
    cluster[0].pause()?;
    (0..LAST_STANZAS).try_for_each(|i| old.send_message("other.example", &format!("{i}")))?;
    drop(old);
    let mut new = new.send_digest(SECRET)?;
    thread::sleep(Duration::from_millis(100));
    cluster[0].resume()?;
    let response = new.receive()?;
    ensure!(response.name == "handshake", "{response:?}");
    (0..LAST_STANZAS).try_for_each(|i| receiver.receive_message(&format!("{i}")).map(drop))?;
    receiver.send_message("a.example", "welcome back")?;
    new.receive_message("welcome back").map(drop)
}

#[test]
fn contract_s8_a_component_does_not_conflict_with_its_closed_connection() -> Result<()> {
    simulated_seeds(10, || {
        Cluster::start(1)?.run(|cluster| reconnect_during_freeze(cluster, Listener::Disconnect, 0))
    })
}

#[test]
fn contract_s8_a_component_does_not_conflict_with_its_closed_connection_on_another_node()
-> Result<()> {
    simulated_seeds(10, || {
        start_exclusive(3)?.run(|cluster| reconnect_during_freeze(cluster, EXCLUSIVE, 1))
    })
}

#[test]
fn contract_s5_a_wrong_password_neither_registers_nor_kicks() -> Result<()> {
    simulate!();
    Cluster::start(1)?.run(|cluster| {
        let node = &cluster[0];
        let mut holder = node.connect("a.example")?;
        let address = node.listener(Listener::KickOld);
        let mut wrong = Component::open(address, "a.example", "")?.send_digest("open")?;
        let text = wrong.receive_stream_error("not-authorized")?;
        ensure!(!text.is_empty(), "not a word about the reason");
        let mut other = node.connect("other.example")?;
        other.send_message("a.example", "still here")?;
        holder.receive_message("still here").map(drop)
    })
}

#[test]
fn contract_r3_of_handshakes_at_the_same_instant_exactly_one_wins_on_each_node() -> Result<()> {
    simulate!();
    const ROUNDS: usize = 10;
    const CLAIMS: usize = 8;
    Cluster::start(2)?.run(|cluster| {
        for round in 0..ROUNDS {
            let domain = format!("race{round}.example");
            let winners = race(cluster, Listener::Disconnect, &domain, CLAIMS)?;
            // Two nodes may hold one name (contract R2), one node only once.
            ensure!(
                winners.len() == 2,
                "{} winners in round {round}",
                winners.len()
            );
            ensure!(
                winners[0].0 != winners[1].0,
                "both winners of round {round} on one node"
            );
        }
        Ok(())
    })
}

#[test]
fn contract_r3_with_cluster_scope_exactly_one_wins_in_the_cluster() -> Result<()> {
    simulate!();
    const ROUNDS: usize = 10;
    const CLAIMS: usize = 9;
    start_exclusive(3)?.run(|cluster| {
        for round in 0..ROUNDS {
            let domain = format!("race{round}.example");
            let winners = race(cluster, EXCLUSIVE, &domain, CLAIMS)?;
            ensure!(
                winners.len() == 1,
                "{} winners in round {round}",
                winners.len()
            );
            for node in cluster.iter() {
                // The name is exclusive, whatever the scope of the newcomer's listener.
                refused(node.listener(EXCLUSIVE), &domain, "conflict")?;
                refused(node.listener(Listener::Disconnect), &domain, "conflict")?;
            }
            // A refused claim does not affect routing to the owner from any node.
            let mut winner = winners.into_iter().next().context("a winner")?.1;
            for (number, node) in cluster.iter().enumerate() {
                let mut sender = node.connect(&format!("sender{round}.{number}.example"))?;
                sender.send_message(&domain, "still here")?;
                winner.receive_message("still here")?;
            }
        }
        Ok(())
    })
}

#[test]
fn contract_s8_with_cluster_scope_the_newcomer_kicks_a_connection_on_another_node() -> Result<()> {
    simulate!();
    start_exclusive(3)?.run(|cluster| {
        let mut senders = cluster
            .iter()
            .enumerate()
            .map(|(number, node)| node.connect(&format!("sender{number}.example")))
            .collect::<Result<Vec<_>>>()?;
        let mut old = Component::connect(cluster[0].listener(Listener::KickOld), "a.example")?;
        // Two clients that kick each other from node to node.
        for round in 1..5 {
            let node = &cluster[round % 3];
            let mut new = Component::connect(node.listener(Listener::KickOld), "a.example")?;
            let text = old.receive_stream_error("conflict")?;
            ensure!(text == "Replaced by new connection", "{text:?}");
            drop(old);
            for i in 0..20 {
                for (number, sender) in senders.iter_mut().enumerate() {
                    let body = format!("{round} {number} {i}");
                    sender.send_message("a.example", &body)?;
                    new.receive_message(&body)?;
                }
            }
            let held = node.query(&["components", "--linearizable", "--domain", "a.example"])?;
            let rows = held["components"].as_array().context("no rows")?;
            ensure!(rows.len() == 1 && rows[0]["exclusive"] == true, "{held}");
            ensure!(rows[0]["node"] == node.name(), "{held}");
            old = new;
        }
        let damped = cluster
            .iter()
            .filter(|node| node.log().contains("Connections kick each other"))
            .count();
        ensure!(damped > 0, "nobody was slowed down");
        Ok(())
    })
}

#[test]
fn contract_r4_a_prefix_and_the_domain_under_it_are_one_name_in_both_orders() -> Result<()> {
    simulate!();
    use Spelling::{Domain, Prefix};
    start_exclusive(2)?.run(|cluster| {
        let mut senders = [
            cluster[0].connect("sender0.example")?,
            cluster[1].connect("sender1.example")?,
        ];
        let mut number = 0;
        for (first, second) in [(Prefix, Domain), (Domain, Prefix)] {
            for (node, listener) in [
                (0, Listener::Disconnect),
                (0, Listener::KickOld),
                (1, EXCLUSIVE),
                (1, Listener::KickOld),
            ] {
                number += 1;
                let name = format!("p{number}");
                let case =
                    format!("{name}: {first:?}, then {second:?} at node {node}, {listener:?}");
                let mut old = first
                    .open(cluster[0].listener(Listener::Disconnect), &name)?
                    .authenticate(SECRET)?;
                let newcomer = second.open(cluster[node].listener(listener), &name)?;
                let mut holder = if matches!(listener, Listener::KickOld) {
                    let new = newcomer
                        .authenticate(SECRET)
                        .with_context(|| case.clone())?;
                    let text = old.receive_stream_error("conflict")?;
                    ensure!(text == "Replaced by new connection", "{case}: {text:?}");
                    new
                } else {
                    let mut refused = newcomer.send_digest(SECRET)?;
                    let refusal = refused.receive_stream_error("conflict");
                    refusal.with_context(|| case.clone())?;
                    old
                };
                has_all(cluster, &mut senders, &mut holder, &name).context(case)?;
                holder.close()?;
                eventually("the name to be free in both spellings", TIMEOUT, || {
                    for spelling in [first, second] {
                        let again = spelling.open(cluster[1].listener(EXCLUSIVE), &name)?;
                        again.authenticate(SECRET)?.close()?;
                    }
                    Ok(())
                })?;
            }
        }
        Ok(())
    })
}

/// Checks that `holder` alone has the name, in routing, lookups and service discovery.
fn has_all(
    cluster: &Cluster,
    senders: &mut [Component],
    holder: &mut Component,
    name: &str,
) -> Result<()> {
    let domain = format!("{name}.{SERVED_HOST}");
    for (node, sender) in cluster.iter().zip(senders) {
        for i in 0..10 {
            sender.send_message(&domain, &format!("{i}"))?;
            holder.receive_message(&format!("{i}"))?;
        }
        let held = node.query(&["components", "--linearizable", "--domain", &domain])?;
        let rows = held["components"].as_array().context("no rows")?;
        ensure!(rows.len() == 1, "{held}");
        ensure!(rows[0]["domain"] == holder.domain(), "{held}");
        let from = sender.domain().to_owned();
        sender.send(&format!(
            "<iq from='{from}' to='{SERVED_HOST}' type='get' id='i'>\
             <query xmlns='http://jabber.org/protocol/disco#items'/></iq>"
        ))?;
        let response = sender.receive()?;
        let query = response.child("query").context("no query")?;
        let items = query.children.iter();
        let count = items.filter(|item| item.attribute("jid") == domain).count();
        ensure!(count == 1, "{domain} is listed {count} times");
    }
    Ok(())
}

#[test]
fn contract_r4_a_prefix_is_one_name_with_a_domain_under_each_served_host() -> Result<()> {
    simulate!();
    let mut cluster = Cluster::prepare(1)?;
    let hosts = format!("hosts = [\"{SERVED_HOST}\", \"x.{SERVED_HOST}\", \"two.example\"]");
    cluster[0].edit(|text| text.replace(&format!("hosts = [\"{SERVED_HOST}\"]"), &hosts))?;
    cluster.start_all()?;
    cluster.run(|cluster| {
        let node = &cluster[0];
        let (strict, kicking) = (
            node.listener(Listener::Disconnect),
            node.listener(Listener::KickOld),
        );
        let one = format!("p.{SERVED_HOST}");
        let mut sender = node.connect("sender.example")?;
        // Two distinct names, which both conflict with the prefix.
        let mut holders = [node.connect(&one)?, node.connect("p.two.example")?];
        Spelling::Prefix.refused(strict, "p")?;
        let mut prefix = Component::connect_subdomain(kicking, "p")?;
        for holder in &mut holders {
            holder.receive_stream_error("conflict")?;
        }
        for domain in [&one, "p.two.example"] {
            sender.send_message(domain, "hello")?;
            prefix.receive_message("hello")?;
            refused(strict, domain, "conflict")?;
        }
        // `p.x.HOST` is under both.
        Spelling::Prefix.refused(strict, "p.x")?;
        // The router itself has the name x.HOST.
        Spelling::Prefix.refused(kicking, "x")?;

        // Taking one of the domains kicks the prefix, and frees the other domains.
        let mut one = Component::connect(kicking, &one)?;
        prefix.receive_stream_error("conflict")?;
        sender.send_message("p.two.example", "nobody")?;
        sender.receive_error("nobody", "remote-server-timeout", "wait")?;
        let mut two = node.connect("p.two.example")?;
        for holder in [&mut one, &mut two] {
            sender.send_message(holder.domain(), "hello")?;
            holder.receive_message("hello")?;
        }
        Ok(())
    })
}

#[test]
fn contract_r3_of_prefixes_and_domains_at_the_same_instant_exactly_one_wins() -> Result<()> {
    simulate!();
    const ROUNDS: usize = 20;
    const CLAIMS: usize = 8;
    Cluster::start(1)?.run(|cluster| {
        let address = cluster[0].listener(Listener::Disconnect);
        for round in 0..ROUNDS {
            let spellings = [Spelling::Prefix, Spelling::Domain].into_iter().cycle();
            let open = spellings.take(CLAIMS).map(|spelling| {
                let handshaking = spelling.open(address, &format!("race{round}"))?;
                Ok((address, handshaking))
            });
            let winners = authenticate_all(open.collect::<Result<Vec<_>>>()?);
            ensure!(
                winners.len() == 1,
                "{} winners in round {round}",
                winners.len()
            );
        }
        Ok(())
    })
}

#[test]
fn contract_r6_components_are_accepted_for_this_node_only_and_published_later() -> Result<()> {
    simulate!();
    let mut cluster = Cluster::prepare(2)?;
    for node in cluster.iter() {
        let option = "\n[registry]\non_no_quorum = \"accept_local\"\n";
        node.edit(|text| text + option)?;
    }
    cluster.start_all()?;
    cluster.run(|cluster| {
        cluster[1].kill();
        let (mut a, mut b) = (
            cluster[0].connect("a.example")?,
            cluster[0].connect("b.example")?,
        );
        a.send_message("b.example", "on one node")?;
        b.receive_message("on one node")?;
        cluster[1].start()?;
        cluster[1].wait_ready()?;
        let node = &cluster[1];
        eventually(
            "the components to be known on the other node",
            TIMEOUT,
            || {
                let held = node.query(&["components", "--node", "node1"])?;
                let rows = held["components"].as_array().map_or(0, Vec::len);
                ensure!(rows == 2, "{held}");
                Ok(())
            },
        )?;
        let mut there = cluster[1].connect("there.example")?;
        there.send_message("a.example", "across")?;
        a.receive_message("across").map(drop)
    })
}

/// The listener that has `conflict_scope = "cluster"` in [`start_exclusive`].
const EXCLUSIVE: Listener = Listener::Hidden;

/// Starts nodes whose listeners [`EXCLUSIVE`] and [`Listener::KickOld`] have cluster scope.
fn start_exclusive(count: usize) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(count)?;
    for node in cluster.iter() {
        for listener in ["hidden_components = true\n", "\"kick_old\"\n"] {
            let option = format!("{listener}conflict_scope = \"cluster\"\n");
            node.edit(|text| text.replace(listener, &option))?;
        }
    }
    cluster.start_all()?;
    Ok(cluster)
}

/// Runs concurrent handshakes for `domain`, spread over the nodes. Returns the accepted ones with
/// their listener addresses.
fn race(
    cluster: &Cluster,
    listener: Listener,
    domain: &str,
    claims: usize,
) -> Result<Vec<(SocketAddr, Component)>> {
    let addresses = cluster.iter().map(|node| node.listener(listener));
    let open = addresses.cycle().take(claims).map(|address| {
        Component::open(address, domain, "").map(|handshaking| (address, handshaking))
    });
    Ok(authenticate_all(open.collect::<Result<Vec<_>>>()?))
}

/// Sends the digests concurrently. Returns the accepted components.
fn authenticate_all(open: Vec<(SocketAddr, Handshaking)>) -> Vec<(SocketAddr, Component)> {
    thread::scope(|scope| {
        let threads: Vec<_> = open
            .into_iter()
            .map(|(address, handshaking)| {
                scope.spawn(move || (address, handshaking.authenticate(SECRET)))
            })
            .collect();
        let responses = threads
            .into_iter()
            .map(|t| t.join().expect("no thread panics"));
        responses
            .filter_map(|(address, response)| Some((address, response.ok()?)))
            .collect()
    })
}

/// How a component asks for `p.HOST`.
#[derive(Debug, Clone, Copy)]
enum Spelling {
    /// As the prefix `p` of an `is_subdomain` component.
    Prefix,
    /// In full.
    Domain,
}

impl Spelling {
    fn open(self, address: SocketAddr, prefix: &str) -> Result<Handshaking> {
        match self {
            Self::Prefix => Component::open(address, prefix, " is_subdomain='true'"),
            Self::Domain => Component::open(address, &format!("{prefix}.{SERVED_HOST}"), ""),
        }
    }

    fn refused(self, address: SocketAddr, prefix: &str) -> Result<()> {
        let mut component = self.open(address, prefix)?.send_digest(SECRET)?;
        let refusal = component.receive_stream_error("conflict");
        refusal
            .map(drop)
            .with_context(|| format!("{prefix} as {self:?}"))
    }
}

/// Connects with the right password and expects that stream error.
fn refused(address: SocketAddr, domain: &str, condition: &str) -> Result<()> {
    let mut component = Component::open(address, domain, "")?.send_digest(SECRET)?;
    component.receive_stream_error(condition).map(drop)
}
