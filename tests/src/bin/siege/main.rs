//! A stress test: hundreds of components connect, disconnect and move, some of them send to all
//! others, and the nodes are killed, stopped, restarted and partitioned. Every stanza is accounted
//! for (contract D1, D2). Some domains have several instances, under each `balance` policy, which
//! send iq requests with equal ids (B1 to B3). Some components are behind `switchyard connect`:
//! they must keep their connection, and only failures may bounce their stanzas. Each seed adds a
//! random subset of the features in `features.rs`.
//!
//! ```sh
//! cargo build --release --workspace
//! target/release/siege                                    # five rounds
//! target/release/siege --faults kill,cut,stampede --rounds 50 --seed 17
//! target/release/siege --with commands --without uplink --faults cut-off,drain-awaited
//! target/release/siege --minutes 30 --rounds 1            # seed after seed
//! ```
//!
//! A seed fails after a round that violates the contract. The program then keeps the logs, prints
//! their directory, and finally exits with 1 (docs/internals/testing.md).

mod accounts;
mod args;
mod bounces;
mod command;
mod connectors;
mod faults;
mod features;
mod overlap;
mod people;
mod policy;
mod probes;
mod registry;
mod requests;
mod resumable;
mod rooms;
mod service;
mod stage;
mod stalls;
mod wire;

use std::panic;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Parser;
use fastrand::Rng;
use parking_lot::Mutex;
use switchyard_tests::{TIMEOUT, eventually};

use self::accounts::Accounts;
use self::args::Siege;
use self::faults::Fault;
use self::features::Feature;
use self::people::Population;
use self::registry::RegistryCheck;
use self::stage::Stage;

/// Longer than any stanza waits for a component that is away.
const SETTLING: Duration = Duration::from_secs(60);

/// The runtime would otherwise hide a task that panics, as a reader does on malformed XML.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

fn main() -> Result<()> {
    let siege = Siege::parse();
    if let Some(command) = &siege.command {
        return command.run();
    }
    let print_panic = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        PANICS.lock().push(info.to_string());
        print_panic(info);
    }));
    let end = Instant::now() + Duration::from_secs(60 * siege.minutes);
    let mut failed = Vec::new();
    for seed in siege.seed.. {
        if let Err(error) = run_seed(&siege, seed) {
            println!("seed {seed} failed: {error:#}");
            failed.push(seed);
        }
        if Instant::now() >= end {
            break;
        }
    }
    ensure!(failed.is_empty(), "failed seeds: {failed:?}");
    Ok(())
}

fn run_seed(siege: &Siege, seed: u64) -> Result<()> {
    let mut rng = Rng::with_seed(seed);
    let features = Feature::pick(&mut rng, &siege.with, &siege.without);
    println!("seed {seed}: {features:?}");
    let mut stage = Stage::start(siege, features, &mut rng)?;
    let mut registry = stage
        .churn
        .clone()
        .map(|listeners| RegistryCheck::new(listeners, &mut rng));
    for round in 1..=siege.rounds {
        let outcome = run_round(siege, round, &mut stage, registry.as_mut(), &mut rng);
        if outcome.is_err() {
            println!("logs kept in {}", stage.keep_logs()?.display());
        }
        println!("round {round}: {}", outcome?);
    }
    Ok(())
}

/// Runs one round: injects faults under load, then stops the load and waits until every stanza has
/// an outcome.
fn run_round(
    siege: &Siege,
    round: u64,
    stage: &mut Stage,
    registry: Option<&mut RegistryCheck>,
    rng: &mut Rng,
) -> Result<String> {
    let accounts = Arc::new(Accounts::new(round));
    let population = stage
        .runtime
        .block_on(async { Population::start(siege, stage, &accounts, rng) });
    eventually("the components behind connectors", TIMEOUT, || {
        ensure!(
            accounts.resumable() == siege.resumable,
            "only {} are connected",
            accounts.resumable()
        );
        Ok(())
    })?;
    stage.service.begin_round()?;
    thread::sleep(Duration::from_secs(2));
    let mut inject = |stage: &mut Stage| inject_faults(siege, stage, &population, &accounts, rng);
    match registry {
        Some(registry) => registry.around(stage, &accounts.log, inject)?,
        None => inject(stage)?,
    }
    thread::sleep(Duration::from_secs(2));
    population.stop_sending();
    let deadline = Instant::now() + SETTLING;
    while accounts.open() > 0 && Instant::now() < deadline {
        thread::sleep(Duration::from_millis(100));
    }
    let probed = probes::check(&stage.cluster, &accounts, &population.replicated);
    population.stop();
    let served = stage.service.end_round();
    for ((class, cause), count) in accounts.explain_bounces() {
        println!(
            "{count:>7} bounced: {class:?}, {}",
            cause.unwrap_or("UNEXPLAINED")
        );
    }
    let covered = accounts.check_coverage();
    let errors = [
        probed.as_ref().err(),
        served.as_ref().err(),
        covered.as_ref().err(),
    ];
    let mut faults: Vec<_> = errors
        .iter()
        .flatten()
        .map(|it| format!("{it:#}"))
        .collect();
    faults.append(&mut PANICS.lock());
    faults.extend(stage.service.faults());
    faults.extend(stage.all_connectors().flat_map(|it| it.hung_components()));
    faults.extend(accounts.faults());
    for fault in faults.iter().take(40) {
        println!("{fault}");
    }
    let summary = format!("{}; {}", served.unwrap_or_default(), accounts.summary());
    ensure!(faults.is_empty(), "{} violations: {summary}", faults.len());
    Ok(summary)
}

/// Injects the faults of a round, and waits until all nodes are ready.
fn inject_faults(
    siege: &Siege,
    stage: &mut Stage,
    population: &Population,
    accounts: &Accounts,
    rng: &mut Rng,
) -> Result<()> {
    for fault in Fault::plan(&siege.faults, &stage.features, rng) {
        let what = fault.inject(stage, population, accounts, rng);
        let what = what.unwrap_or_else(|error| {
            accounts.note_fault(format!("{fault:?}: {error:#}"));
            format!("{fault:?} FAILED: {error:#}")
        });
        println!("{:>7} {what}", accounts.now());
        // Sometimes continue at once, so that the next fault overlaps the recovery.
        let max_delay = if rng.bool() { 50 } else { 2000 };
        thread::sleep(Duration::from_millis(rng.u64(..max_delay)));
    }
    stage.cluster.start_all()
}
