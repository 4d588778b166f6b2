//! A stress test: hundreds of components connect, disconnect and move, some of them send to all
//! others, and the nodes are killed, stopped, restarted and partitioned. Every stanza is accounted
//! for (contract D1, D2). Some domains have several instances, under each `balance` policy, which
//! send iq requests with equal ids (B1 to B3). Some components are behind `switchyard connect`:
//! they must keep their connection, and only failures may bounce their stanzas.
//!
//! ```sh
//! cargo build --release --workspace
//! target/release/siege                                    # five rounds
//! target/release/siege --faults kill,cut,stampede --rounds 50 --seed 17
//! target/release/siege --balance standby --faults crash,isolate
//! ```
//!
//! Exits with 1 after a round in which a stanza had no outcome, two outcomes, the wrong order or an
//! unexplained bounce. It then keeps the nodes' logs, and prints their directory
//! (docs/internals/testing.md).

mod accounts;
mod args;
mod bounces;
mod connectors;
mod faults;
mod people;
mod policy;
mod probes;
mod requests;
mod resumable;
mod wire;

use std::fs;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Parser;
use fastrand::Rng;
use switchyard_tests::{Cluster, Listener, Node, PortBlock, SECRET, TIMEOUT, eventually};
use tokio::runtime::Runtime;

use self::accounts::Accounts;
use self::args::Siege;
use self::connectors::Connectors;
use self::people::{Listeners, Population, SPAMMER};
use self::policy::Policy;

const NODES: usize = 3;
const KEYS: &str = "lease = 5000";
/// Longer than any stanza waits for a component that is away.
const SETTLING: Duration = Duration::from_secs(60);

fn main() -> Result<()> {
    let siege = Siege::parse();
    println!("seed {}", siege.seed);
    let runtime = Runtime::new()?;
    let mut cluster = Cluster::prepare_linked(NODES, KEYS)?;
    let ports = siege
        .balance
        .iter()
        .map(|_| PortBlock::reserve())
        .collect::<Result<Vec<_>>>()?;
    let shared = siege
        .balance
        .iter()
        .zip(&ports)
        .map(|(policy, ports)| Ok((*policy, add_listeners(&cluster, *policy, ports)?)))
        .collect::<Result<Vec<_>>>()?;
    for node in cluster.iter() {
        deny_spam(node)?;
    }
    cluster.start_all()?;
    let connectors = Connectors::start(cluster.dir(), &shared, &runtime)?;
    let mut rng = Rng::with_seed(siege.seed);
    for round in 1..=siege.rounds {
        let outcome = run_round(
            &siege,
            round,
            &mut cluster,
            &shared,
            &connectors,
            &runtime,
            &mut rng,
        );
        if outcome.is_err() {
            keep_logs(&cluster, &connectors)?;
        }
        println!("round {round}: {}", outcome?);
    }
    Ok(())
}

/// Gives every node a shared listener with this policy.
fn add_listeners(cluster: &Cluster, policy: Policy, ports: &PortBlock) -> Result<Listeners> {
    let add = |(node, index): (&Node, u16)| {
        let address = ports.address(index);
        let listener = format!(
            "\n[[listen.component]]\nport = {}\nip_address = \"{}\"\npassword = \"{SECRET}\"\n\
             hold = 5000\nconflict_behaviour = \"share\"\nbalance = \"{}\"\n",
            address.port(),
            address.ip(),
            policy.name()
        );
        node.edit(|text| text + &listener)?;
        Ok(address)
    };
    cluster.iter().zip(0..).map(add).collect()
}

/// Adds an access rule, which splits queued and in-flight batches (contract L2).
fn deny_spam(node: &Node) -> Result<()> {
    let rules = format!(
        "[acl]\nspammers = [{{user = \"{SPAMMER}\"}}]\n[access]\n\
         people = [{{acl = \"spammers\", value = \"deny\"}}, {{acl = \"all\", value = \"allow\"}}]\n"
    );
    node.edit(|text| text.replace("\nhold = ", "\naccess = \"people\"\nhold = ") + &rules)
}

/// Runs one round: injects faults under load, then stops the load and waits until every stanza has
/// an outcome.
fn run_round(
    siege: &Siege,
    round: u64,
    cluster: &mut Cluster,
    shared: &[(Policy, Listeners)],
    connectors: &Connectors,
    runtime: &Runtime,
    rng: &mut Rng,
) -> Result<String> {
    let accounts = Arc::new(Accounts::new(round));
    let listeners: Listeners = cluster
        .iter()
        .map(|node| node.listener(Listener::Disconnect))
        .collect();
    let population = runtime.block_on(async {
        Population::start(siege, &listeners, shared, connectors, &accounts, rng)
    });
    eventually("the components behind connectors", TIMEOUT, || {
        ensure!(
            accounts.resumable() == siege.resumable,
            "only {} are connected",
            accounts.resumable()
        );
        Ok(())
    })?;
    thread::sleep(Duration::from_secs(2));
    for fault in siege.faults.iter().copied() {
        let what = fault.inject(cluster, &population, connectors, &accounts, rng)?;
        println!("{:>7} {what}", accounts.now());
        // Sometimes continue at once, so that the next fault overlaps the recovery.
        let max_delay = if rng.bool() { 50 } else { 2000 };
        thread::sleep(Duration::from_millis(rng.u64(..max_delay)));
    }
    cluster.start_all()?;
    thread::sleep(Duration::from_secs(2));
    population.stop_sending();
    let deadline = Instant::now() + SETTLING;
    while accounts.open() > 0 && Instant::now() < deadline {
        thread::sleep(Duration::from_millis(100));
    }
    let probed = probes::check(cluster, &accounts, &population.replicated);
    population.stop();
    for ((class, cause), count) in accounts.explain_bounces() {
        println!(
            "{count:>7} bounced: {class:?}, {}",
            cause.unwrap_or("UNEXPLAINED")
        );
    }
    let faults = accounts.faults();
    for fault in faults.iter().take(40) {
        println!("{fault}");
    }
    ensure!(
        faults.is_empty(),
        "{} stanzas went wrong: {}",
        faults.len(),
        accounts.summary()
    );
    probed?;
    Ok(accounts.summary())
}

/// Copies the logs, because the cluster's directory is deleted on drop.
fn keep_logs(cluster: &Cluster, connectors: &Connectors) -> Result<()> {
    let dir = tempfile::Builder::new().prefix("siege-").tempdir()?.keep();
    for node in cluster.iter() {
        fs::write(dir.join(format!("{}.log", Node::name(node))), node.log())?;
    }
    for connector in &connectors.all {
        fs::copy(
            &connector.log,
            dir.join(connector.log.file_name().unwrap_or_default()),
        )?;
    }
    println!("logs kept in {}", dir.display());
    Ok(())
}
