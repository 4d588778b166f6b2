//! `switchyard connect -- COMMAND` (contract C7).
//!
//! The command is a shell script that only holds a lock. The tests connect in its name.

mod declared;
mod defaults;
mod endings;
mod events;
mod fencing;
mod fitness;
mod heartbeats;
mod lifecycle;
mod outages;
mod pings;
mod refusals;
#[cfg(target_os = "linux")]
mod sick_nodes;
mod starting;
#[cfg(target_os = "linux")]
mod survivors;
#[cfg(target_os = "linux")]
mod systemd;
mod upgrade;
mod uplink_loops;
mod uplink_losses;
mod verdict;

use std::ffi::OsString;
use std::fs::File;
use std::task::Poll;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal};
use switchyard_listener::system::Simulator;
use switchyard_tests::simulation::{self, Process};
use switchyard_tests::{Cluster, Component, TIMEOUT, eventually, os};

use super::fixture::Connector;

const BOT: &str = "bot.host.test";

/// SIGTERM does not end it, nor its child. SIGALRM makes it fail.
const SCRIPT: &str = r#"
exec 9>>"$0"
flock -n 9 || echo "two copies run"
trap '' TERM
sleep 600 &
trap 'echo "got SIGTERM" >&2' TERM
trap 'kill -9 $!; exit 1' ALRM
echo "running as $$"
while :; do wait; done
"#;

/// Acts as `sh -c SCRIPT LOCK` in a simulation.
fn simulated_script(arguments: Vec<OsString>) -> u8 {
    assert_eq!(arguments[2], SCRIPT, "no other script is simulated");
    let process = Process::current();
    let lock = File::create(&arguments[3]).expect("cannot create the lock");
    if lock.try_lock().is_err() {
        process.write_stderr("two copies run\n");
    }
    process.write_stderr(&format!("running as {}\n", process.id()));
    loop {
        let fails = simulation::wait(None, |cx| {
            match process.poll_signal(Signal::ALARM.as_raw(), cx) {
                Poll::Ready(()) => Poll::Ready(true),
                Poll::Pending => (process.poll_signal(Signal::TERM.as_raw(), cx)).map(|()| false),
            }
        });
        if fails == Some(true) {
            return 1;
        }
        process.write_stderr("got SIGTERM\n");
    }
}

/// A connector that runs [`SCRIPT`].
struct Copy {
    connector: Connector,
    /// How many runs the test has seen.
    runs: usize,
}

impl Copy {
    fn start(cluster: &Cluster, nodes: &[usize]) -> Result<Self> {
        let nodes = nodes.iter().map(|it| cluster[*it].config().spare);
        Self::start_with(cluster, nodes, "600")
    }

    /// Returns once the instance is registered or refused.
    fn start_with(
        cluster: &Cluster,
        nodes: impl IntoIterator<Item = impl ToString>,
        timeout: &str,
    ) -> Result<Self> {
        simulation::install("sh", simulated_script);
        let lock = cluster.dir().join("lock").display().to_string();
        let options = [
            "--timeout",
            timeout,
            "--domain",
            BOT,
            "--",
            "sh",
            "-c",
            SCRIPT,
            &lock,
        ];
        let connector = Connector::start(nodes, &options)?;
        eventually("a registration", TIMEOUT, || {
            let log = connector.log();
            ensure!(log.contains("Instance registered") || log.contains("was refused"));
            Ok(())
        })?;
        Ok(Self { connector, runs: 0 })
    }

    fn pids(&self) -> Vec<Pid> {
        let log = self.connector.log();
        let pids = log.lines().filter_map(|it| it.strip_prefix("running as "));
        pids.filter_map(|it| Pid::from_raw(it.parse().ok()?))
            .collect()
    }

    /// Waits for the next run, which must be alone if `is_alone`.
    fn next_run(&mut self, is_alone: bool) -> Result<()> {
        eventually("the command to start", 2 * TIMEOUT, || {
            ensure!(self.pids().len() > self.runs, "it has not");
            Ok(())
        })?;
        self.runs += 1;
        ensure!(!is_alone || !self.connector.log().contains("two copies run\n"));
        self.has_not_started_again()
    }

    /// Waits for the next run, and connects for it.
    fn activated(&mut self) -> Result<Component> {
        self.next_run(true)?;
        self.connector.connect(BOT)
    }

    fn has_not_started_again(&self) -> Result<()> {
        ensure!(self.pids().len() == self.runs, "the command has started");
        Ok(())
    }

    /// Signals the first process only.
    fn signal_command(&self, signal: Signal) -> Result<()> {
        os::signal(self.pids().pop().context("no run")?, signal)
    }
}

/// Waits until no process of any copy is left.
fn wait_until_none_runs(cluster: &Cluster) -> Result<()> {
    eventually("the command and its child to end", TIMEOUT, || {
        Ok(File::open(cluster.dir().join("lock"))?.try_lock()?)
    })
}
