//! Deterministic simulation of a cluster. One seed fixes the workload, message delays, link faults,
//! power cuts and what survives on disk. `docs/internals/testing.md` lists the invariants and
//! explains how to replay a seed.
//!
//! Owns the simulated network (turmoil), disks and workload. Calls the real `Registry`, each on its
//! own runtime with its own clock. Start at `Run` in `run.rs`; `plan.rs` has the faults.

mod checks;
mod components;
mod contenders;
mod disk;
mod history;
mod linearizability;
mod network;
mod node;
mod operators;
mod plan;
mod record;
mod rng;
mod run;

use std::ops::Range;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use self::plan::Plan;
use self::run::Outcome;

/// The default length of the fault phase.
const FAULT_DURATION: Duration = Duration::from_secs(15);

/// A number from the environment.
fn setting(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().expect("a number"))
}

fn plan(seed: u64) -> Plan {
    let faulty = setting("SIMULATE_SECONDS").map_or(FAULT_DURATION, Duration::from_secs);
    Plan::new(seed, faulty)
}

/// Runs one seed on a new thread, because thread-local random state would affect the run.
fn run(seed: u64) -> Outcome {
    let thread = std::thread::spawn(move || run::run(plan(seed), true));
    thread.join().unwrap_or_else(|panic| Outcome {
        failure: Some(format!("panicked: {:?}", panic.downcast_ref::<String>())),
        fingerprint: (0, 0),
        recovery: Duration::ZERO,
    })
}

/// Runs one seed in its own process, so that it matches [`replay`]: concurrent runs in one process
/// are not always reproducible. Returns the outcome, which includes the run's fingerprint.
fn replay_in_subprocess(seed: u64) -> Result<String, String> {
    let program = std::env::current_exe().expect("this program has a path");
    let replay = Command::new(program)
        .args(["simulation::replay", "--exact", "--ignored", "--nocapture"])
        .env("SEED", seed.to_string())
        .output()
        .expect("this program runs once more");
    let stderr = String::from_utf8_lossy(&replay.stderr);
    let outcome = stderr.lines().find(|line| line.starts_with("Outcome"));
    match outcome {
        Some(outcome) if replay.status.success() => Ok(outcome.to_owned()),
        Some(outcome) => Err(outcome.to_owned()),
        None => Err(format!("{}: {:.2000}", replay.status, stderr)),
    }
}

/// Runs many seeds on all processors. Returns those that failed.
fn run_all(seeds: Range<u64>) -> Vec<u64> {
    let next = AtomicU64::new(seeds.start);
    let failures = Mutex::new(Vec::new());
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    if let Err(failure) = replay_in_subprocess(seed) {
                        eprintln!(
                            "seed {seed}: {failure}\n\
                             REPRODUCE WITH: SEED={seed} cargo simulate replay -- --ignored --nocapture"
                        );
                        failures.lock().push(seed);
                    }
                }
            });
        }
    });
    failures.into_inner()
}

/// Runs `SIMULATE_SEEDS` seeds (default 6), starting at `SIMULATE_FROM` (default 0).
#[test]
fn clusters_that_fail_come_right_and_never_go_wrong() {
    let from = setting("SIMULATE_FROM").unwrap_or(0);
    let seeds = from..from + setting("SIMULATE_SEEDS").unwrap_or(6);
    let count = seeds.end - seeds.start;
    let failures = run_all(seeds);
    assert!(
        failures.is_empty(),
        "{} of {count} seeds failed: {failures:?}",
        failures.len()
    );
}

/// Runs the seed `SEED`, and prints every event.
#[test]
#[ignore = "needs SEED"]
fn replay() {
    let seed = setting("SEED").expect("SEED names the seed to replay");
    let plan = plan(seed);
    eprintln!("{plan:#?}");
    let outcome = run(seed);
    eprintln!("{outcome:?}");
    assert_eq!(outcome.failure, None);
    assert!(outcome.fingerprint.0 > 0, "the run recorded nothing");
}

/// This needs `tokio_unstable`. Without it, tokio orders ready tasks by a random source of its own.
#[test]
#[ignore = "slow: .ci/slow-tests"]
fn a_seed_fixes_its_run() {
    let seed = setting("SEED").unwrap_or(1);
    assert_eq!(
        replay_in_subprocess(seed).unwrap(),
        replay_in_subprocess(seed).unwrap()
    );
}
