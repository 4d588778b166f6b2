//! Gives each simulation its own operating system process, so that no other test affects its run.

use std::process::{self, Command, Stdio};
use std::time::Duration;
use std::{env, fs, panic, thread};

use anyhow::Result;
use tracing::Dispatch;
use tracing::subscriber::NoSubscriber;

use super::history::{self, note};
use super::machine::Machine;
use super::process::{Entered, Process};
use super::threads::SimulatedThread;
use super::world::{Setup, World, elapsed, network};

/// Passes the seed to the process that simulates.
const SEED_VARIABLE: &str = "SWITCHYARD_SIMULATED_SEED";
/// The last line of a complete history starts with this.
const END: &str = "the simulation ends";
/// A run fails if its clock stands still for this much real time.
const STALL_LIMIT: Duration = Duration::from_secs(120);
/// A run fails after this much simulated time.
const TIME_LIMIT: Duration = Duration::from_secs(2 * 60 * 60);

/// While this exists, the test's thread is a simulated process on the machine `test`.
pub struct Simulation {
    _entered: Entered,
    /// With a single subscriber, `tracing` lets the first process that reaches an event disable it.
    _subscribers: [Dispatch; 2],
}

/// The result of [`run_test`].
#[derive(Debug)]
pub struct Outcome {
    /// The test has run and passed.
    pub has_passed: bool,
    /// What the test has printed to standard output.
    pub stdout: String,
    /// What it has printed to standard error, including its failure.
    pub stderr: String,
    /// The faults and log lines, and finally a digest of all packets.
    pub history: String,
}

impl Simulation {
    /// Starts the simulation, if [`run_test`] has started this process.
    #[must_use]
    pub fn enter(setup: Setup) -> Option<Self> {
        World::create(setup, env::var(SEED_VARIABLE).ok()?.parse().ok()?);
        // Tokio would hide the panic of a task.
        let print_panic = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            print_panic(panic);
            process::exit(1);
        }));
        thread::spawn(end_if_stuck);
        let test = Process::new(Machine::named("test"), "test");
        SimulatedThread::new(test.clone()).attach();
        Some(Self {
            _entered: test.enter(),
            _subscribers: [NoSubscriber::new(); 2].map(Dispatch::new),
        })
    }
}

impl Drop for Simulation {
    fn drop(&mut self) {
        note(format_args!(
            "{END}; packets: {:016x}",
            network().fingerprint()
        ));
    }
}

/// Runs the test `name` of this program in a new process, where [`Simulation::enter`] succeeds.
///
/// # Errors
///
/// When the process does not start.
pub fn run_test(name: &str, seed: u64) -> Result<Outcome> {
    // In memory if possible, because each `fsync` stops the whole simulation.
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
    let output = Command::new(env::current_exe()?)
        .args([
            name,
            "--exact",
            "--include-ignored",
            "--nocapture",
            "--quiet",
        ])
        .env(SEED_VARIABLE, seed.to_string())
        .env("TMPDIR", dir.path())
        // Any thread may run the tasks of a node.
        .env("RUST_MIN_STACK", (8 << 20).to_string())
        .env_remove("SWITCHYARD_API")
        .env("RUST_LOG", env::var_os("SIMULATE_LOG").unwrap_or_default())
        .stdin(Stdio::null())
        .output()?;
    let history = fs::read_to_string(dir.path().join(history::FILE_NAME)).unwrap_or_default();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let is_from_harness = |line: &str| {
        matches!(line.trim(), "" | "." | "running 1 test" | "failures:")
            || line.starts_with("test result:")
            || line.trim().starts_with(name)
    };
    let printed = stdout.split_inclusive('\n');
    Ok(Outcome {
        has_passed: output.status.success() && history.contains(END),
        stdout: printed.filter(|line| !is_from_harness(line)).collect(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        history: history.replace(&*dir.path().to_string_lossy(), "$TMPDIR"),
    })
}

fn end_if_stuck() {
    loop {
        let before = elapsed();
        thread::sleep(STALL_LIMIT);
        assert!(
            elapsed() > before,
            "the clock stands still: a task spins, or a thread blocks outside the simulation"
        );
        assert!(elapsed() < TIME_LIMIT, "the test does not end");
    }
}
