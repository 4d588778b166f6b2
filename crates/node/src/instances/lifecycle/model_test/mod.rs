//! A seeded model of the whole lifecycle: up to three nodes, and two or three copies of a component.
//! `docs/internals/testing.md` says which parts are real.
//!
//! `plan` turns a seed into features and faults, `world` runs them with `faults`, and `checks` judges. A node is
//! a `member` of the simulated `raft`, a `driver` of the real machine, and its `stream`s. A `copy`
//! of the component finds a node with a `dialer`. `env` has the clocks and the network.

/// Adds a line to the trace, if there is one.
macro_rules! note {
    ($env:expr, $machine:expr, $($text:tt)*) => {
        if $env.is_tracing {
            $env.print($machine, &format!($($text)*));
        }
    };
}

mod checks;
mod copy;
mod dialer;
mod driver;
mod env;
mod faults;
mod member;
mod node;
mod plan;
mod process;
mod raft;
mod scenarios;
mod stream;
mod world;

use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use plan::Plan;
use world::World;

/// The value of the environment variable `name`.
fn setting(name: &str) -> Option<u64> {
    Some(std::env::var(name).ok()?.parse().unwrap())
}

/// Returns a hash of the run, or why it has failed.
fn run(seed: u64, is_tracing: bool) -> Result<u64, String> {
    let run = || World::new(Plan::new(seed), is_tracing).run();
    catch_unwind(run).unwrap_or_else(|_| Err("it has panicked".to_owned()))
}

/// Runs `LIFECYCLE_SEEDS` seeds (default 1,000) on all processors, starting at `LIFECYCLE_FROM`
/// (default 0). Prints the trace of the first one that fails.
#[test]
fn contract_c7_one_copy_runs_whatever_fails() {
    let from = setting("LIFECYCLE_FROM").unwrap_or(0);
    let end = from + setting("LIFECYCLE_SEEDS").unwrap_or(1000);
    let (next, failures) = (AtomicU64::new(from), Mutex::new(BTreeMap::new()));
    let work = || {
        while let seed = next.fetch_add(1, Ordering::Relaxed)
            && seed < end
        {
            if let Err(failure) = run(seed, false) {
                failures.lock().insert(seed, failure);
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().unwrap().get() {
            scope.spawn(work);
        }
    });
    let failures = failures.into_inner();
    if let Some(seed) = failures.keys().next() {
        run(*seed, true).unwrap_err();
    }
    for (seed, failure) in &failures {
        println!("LIFECYCLE_FROM={seed} LIFECYCLE_SEEDS=1: {failure}");
    }
    assert!(failures.is_empty(), "{} seeds failed", failures.len());
}

#[test]
fn a_seed_fixes_its_run() {
    for seed in 0..10 {
        assert_eq!(run(seed, false), run(seed, false));
    }
}
