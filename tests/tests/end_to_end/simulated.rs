//! Runs tests in simulated time (`docs/internals/testing.md`).

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{env, thread};

use anyhow::{Context, Result, ensure};
use switchyard_tests::simulation::{Setup, Simulation, run_test};
use tokio::runtime::{Builder, Runtime};

/// How many lines of its history a failed run prints.
const TAIL: usize = 150;

pub(crate) const SETUP: Setup = Setup {
    main: switchyard::run,
    runtime: paused_runtime,
    skip,
};

/// Runs the rest of the test in simulated time, or on real processes with `SIMULATE=no`.
macro_rules! simulate {
    () => {
        let simulation = switchyard_tests::simulation::Simulation::enter($crate::simulated::SETUP);
        if simulation.is_none() && std::env::var_os("SIMULATE").is_none_or(|value| value != "no") {
            return $crate::simulated::run_seeds(1);
        }
    };
}

/// Runs a test that works only in simulated time.
pub(crate) fn simulated(body: impl FnOnce() -> Result<()>) -> Result<()> {
    simulated_seeds(1, body)
}

/// Like [`simulated`], with `count` seeds by default.
pub(crate) fn simulated_seeds(count: u64, body: impl FnOnce() -> Result<()>) -> Result<()> {
    match Simulation::enter(SETUP) {
        Some(_simulation) => body(),
        None => run_seeds(count),
    }
}

/// Runs the calling test with `SEED`, or with `SIMULATE_SEEDS` seeds from `SIMULATE_FROM`.
pub(crate) fn run_seeds(default_count: u64) -> Result<()> {
    let test = thread::current();
    let name = test.name().context("the test has no name")?;
    if let Some(seed) = setting("SEED")? {
        ensure!(passes(name, seed, true)?, "seed {seed} failed");
        return Ok(());
    }
    let first = setting("SIMULATE_FROM")?.unwrap_or(0);
    let count = setting("SIMULATE_SEEDS")?.unwrap_or(default_count);
    let next = AtomicU64::new(first);
    let work = || {
        let mut failed = Vec::new();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= first + count {
                return Ok(failed);
            }
            if !passes(name, seed, false)? {
                failed.push(seed);
            }
        }
    };
    let failed: Result<Vec<_>> = thread::scope(|scope| {
        let processors = thread::available_parallelism().map_or(1, usize::from);
        let workers: Vec<_> = (0..processors).map(|_| scope.spawn(work)).collect();
        let results = workers.into_iter().map(|worker| worker.join());
        results.map(|result| result.expect("no panic")).collect()
    });
    let mut failed = failed?.concat();
    failed.sort_unstable();
    ensure!(
        failed.is_empty(),
        "{} of {count} seeds failed: {failed:?}",
        failed.len()
    );
    Ok(())
}

fn passes(name: &str, seed: u64, is_replay: bool) -> Result<bool> {
    let outcome = run_test(name, seed)?;
    let lines: Vec<_> = outcome.history.lines().collect();
    let skipped = if is_replay {
        0
    } else {
        lines.len().saturating_sub(TAIL)
    };
    if outcome.has_passed && !is_replay {
        print!("{}", outcome.stdout);
    } else {
        println!(
            "--- seed {seed}\n{}\n{}{}To replay: SEED={seed} cargo test --workspace --test end_to_end {name} -- --nocapture",
            lines[skipped..].join("\n"),
            outcome.stdout,
            outcome.stderr,
        );
    }
    Ok(outcome.has_passed)
}

fn setting(name: &str) -> Result<Option<u64>> {
    let value = env::var(name).ok().map(|value| value.parse()).transpose();
    value.with_context(|| format!("{name} must be a number"))
}

#[cfg_attr(not(tokio_unstable), expect(unused_variables))]
fn paused_runtime(seed: u64) -> Runtime {
    let mut builder = Builder::new_current_thread();
    #[cfg(tokio_unstable)]
    builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
    let runtime = builder.enable_time().start_paused(true).build();
    runtime.expect("cannot build a runtime")
}

fn skip(runtime: &Runtime, time: Duration) {
    runtime.block_on(tokio::time::advance(time));
}

#[test]
#[cfg_attr(not(tokio_unstable), ignore = "RUSTFLAGS overrides .cargo/config.toml")]
fn a_seed_gives_the_same_history_twice() -> Result<()> {
    let history = |seed| {
        let outcome = run_test("campaign::loose_overlapping_faults_are_safe_and_heal", seed)?;
        ensure!(outcome.history.contains("packets: "), "{}", outcome.stderr);
        Ok(outcome.history)
    };
    let seed = setting("SEED")?.unwrap_or(1);
    let (first, second) = (history(seed)?, history(seed)?);
    let difference = first
        .lines()
        .zip(second.lines())
        .find(|(one, other)| one != other);
    ensure!(first == second, "seed {seed}: {difference:#?}");
    Ok(())
}
