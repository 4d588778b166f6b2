//! Clusters whose nodes are killed, stopped and cut off at random, while components connect and
//! disconnect (contract D1, R2, R3, R5, R7). See docs/internals/testing.md for longer runs.

mod faults;
mod ledger;
mod observer;
mod visitors;

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use parking_lot::Mutex;
use switchyard_tests::os::thread;
use switchyard_tests::{Cluster, Traffic, eventually};

use self::faults::Faults;
use self::ledger::{Incarnations, Ledger, Row, incarnations, rows};
use self::visitors::Churner;

/// A short lease, so that a node is declared dead within seconds.
const KEYS: &str = "lease = 5000";
const LEASE: Duration = Duration::from_secs(5);
const CHURNERS: usize = 3;
/// The timeout for the cluster to converge after a round. The faults may leave much to catch up on.
const RECOVERY: Duration = Duration::from_secs(60);

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn three_nodes_have_the_right_table_after_any_faults() -> Result<()> {
    run(3, 1, 2)
}

#[test]
#[ignore = "slow: .ci/slow-tests"]
fn five_nodes_have_the_right_table_after_any_faults() -> Result<()> {
    run(5, 2, 1)
}

/// Runs one cluster at a time, because the load of a second one would make leases expire.
static TURN: Mutex<()> = Mutex::new(());

fn run(nodes: usize, seed: u64, rounds: u64) -> Result<()> {
    let _turn = TURN.lock();
    let seed = number("CHAOS_SEED").unwrap_or(seed);
    let rounds = number("CHAOS_ROUNDS").unwrap_or(rounds);
    eprintln!("{nodes} nodes: CHAOS_SEED={seed} CHAOS_ROUNDS={rounds}");
    let cluster = Cluster::prepare_linked(nodes, KEYS)?;
    for node in cluster.iter() {
        for listener in ["hidden_components = true\n", "\"kick_old\"\n"] {
            let option = format!("{listener}conflict_scope = \"cluster\"\n");
            node.edit(|text| text.replace(listener, &option))?;
        }
    }
    cluster.run(|cluster| {
        cluster.start_all()?;
        let mut rng = Rng::with_seed(seed);
        let ledger = Ledger::default();
        let mut churners: Vec<Churner> = (0..CHURNERS)
            .map(|number| Churner::new(number, rng.fork(), cluster))
            .collect();
        for round in 0..rounds {
            eprintln!("--- round {round}");
            run_round(cluster, &ledger, &mut churners, round, &mut rng)
                .with_context(|| format!("round {round} of CHAOS_SEED={seed}, {nodes} nodes"))?;
        }
        Ok(())
    })
}

fn number(variable: &str) -> Option<u64> {
    env::var(variable).ok()?.parse().ok()
}

/// Runs one round: injects faults while components connect, send and disconnect, then heals the
/// cluster and checks that it converges.
fn run_round(
    cluster: &mut Cluster,
    ledger: &Ledger,
    churners: &mut [Churner],
    round: u64,
    rng: &mut Rng,
) -> Result<()> {
    let before = incarnations(&cluster[0])?;
    ledger.faults.end_all();
    let domains: Vec<String> = (0..cluster.len())
        .map(|i| format!("traffic{i}.{round}.example"))
        .collect();
    let senders = cluster.iter().zip(&domains).map(|(node, domain)| {
        let component = node.connect(domain)?;
        Ok((domain.clone(), component))
    });
    let traffic = Traffic::between(senders.collect::<Result<_>>()?);

    let is_over = AtomicBool::new(false);
    let mut faults = Faults::new(rng.fork());
    let apis: Vec<_> = cluster.iter().map(|node| node.config().api).collect();
    thread::scope(|scope| {
        let churning: Vec<_> = churners
            .iter_mut()
            .map(|churner| scope.spawn(|| churner.churn(ledger, &is_over)))
            .collect();
        let observing: Vec<_> = apis
            .iter()
            .map(|api| scope.spawn(|| observer::observe(*api, ledger, &is_over)))
            .collect();
        let played = faults.run_round(cluster, ledger);
        let healed = cluster.heal().and_then(|()| cluster.start_all());
        is_over.store(true, Ordering::Relaxed);
        for thread in churning.into_iter().chain(observing) {
            thread.join().expect("no thread panics")?;
        }
        played?;
        healed
    })?;

    let after = converge(cluster, ledger, churners, &domains)?;
    for node in (0..cluster.len()).filter(|node| !ledger.is_disturbed(*node)) {
        let name = cluster[node].name();
        ensure!(
            before.get(name) == after.get(name),
            "{name} lost its lease without a fault: {before:?}, then {after:?}"
        );
    }
    let killed: Vec<&str> = with(&domains, |node| {
        has_ended(cluster, ledger, node, &domains[node])
    });
    let hung: Vec<&str> = with(&domains, |node| {
        let name = cluster[node].name();
        !ledger.was_killed(node) && before.get(name) != after.get(name)
    });
    eprintln!("killed: {killed:?}, given up meanwhile: {hung:?}");
    for churner in churners {
        churner
            .greet(ledger)
            .context("contract R7, after the faults")?;
    }
    traffic.finish_with(&killed, &hung, &[]).map(drop)
}

/// Whether a fault has ended the connection of `domain`. A node that was frozen in the middle of a
/// stanza cannot finish it once the sending node has bounced it.
fn has_ended(cluster: &Cluster, ledger: &Ledger, node: usize, domain: &str) -> bool {
    let line =
        format!("domain={domain} reason=\"another node has bounced a stanza that was half written");
    ledger.was_killed(node) || cluster[node].log().contains(&line)
}

fn with(domains: &[String], holds: impl Fn(usize) -> bool) -> Vec<&str> {
    let domains = domains.iter().enumerate();
    let domains = domains.filter(|(node, _)| holds(*node));
    domains.map(|(_, domain)| domain.as_str()).collect()
}

/// Waits until every node lists exactly the connected components. Returns the nodes' incarnations.
fn converge(
    cluster: &Cluster,
    ledger: &Ledger,
    churners: &mut [Churner],
    traffic: &[String],
) -> Result<Incarnations> {
    eventually("every node to list what is connected", RECOVERY, || {
        let mut expected = BTreeSet::new();
        for (node, domain) in traffic.iter().enumerate() {
            if !has_ended(cluster, ledger, node, domain) {
                expected.insert((domain.clone(), cluster[node].name().to_owned()));
            }
        }
        for churner in churners.iter_mut() {
            let connected = churner.connected(ledger)?;
            let named = connected.into_iter();
            expected.extend(named.map(|(domain, node)| (domain, cluster[node].name().to_owned())));
        }
        for node in cluster.iter() {
            compare(&expected, &rows(node.config().api, false)?)
                .with_context(|| format!("on {}", node.name()))?;
        }
        Ok(())
    })?;
    let current = incarnations(&cluster[0])?;
    for node in cluster.iter() {
        let is_current = |row: &Row| current.get(&row.node) == Some(&row.incarnation);
        let rows = rows(node.config().api, false)?;
        let stale: Vec<_> = rows.iter().filter(|row| !is_current(row)).collect();
        ensure!(
            stale.is_empty(),
            "rows of former lives: {stale:?} {current:?}"
        );
    }
    Ok(current)
}

fn compare(expected: &BTreeSet<(String, String)>, listed: &[Row]) -> Result<()> {
    let mut counts: BTreeMap<(String, String), usize> = BTreeMap::new();
    for row in listed {
        *counts
            .entry((row.domain.clone(), row.node.clone()))
            .or_default() += 1;
    }
    let twice: Vec<_> = counts.iter().filter(|(_, count)| **count > 1).collect();
    ensure!(twice.is_empty(), "listed twice: {twice:?}");
    let listed: BTreeSet<_> = counts.into_keys().collect();
    let missing: Vec<_> = expected.difference(&listed).collect();
    let wrong: Vec<_> = listed.difference(expected).collect();
    ensure!(
        missing.is_empty() && wrong.is_empty(),
        "connected and not listed: {missing:?}; listed and not connected: {wrong:?}"
    );
    Ok(())
}
