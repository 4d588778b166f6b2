//! CPU affinity.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

/// `taskset` fails if a thread ends while it runs, as those that save the joins do.
const ATTEMPTS: usize = 3;

/// Pins the servers to the first CPU and the load generator to the second.
pub(crate) fn pin(servers: &[u32]) -> Result<()> {
    servers.iter().try_for_each(|pid| taskset("0", *pid))?;
    taskset("1", std::process::id())
}

/// Confines this process, and the servers that it starts afterwards, to the first two CPUs.
pub(crate) fn share_two_cpus() -> Result<()> {
    taskset("0,1", std::process::id())
}

fn taskset(cpu: &str, pid: u32) -> Result<()> {
    for _ in 0..ATTEMPTS {
        let status = Command::new("taskset")
            .args(["-a", "-p", "-c", cpu, &pid.to_string()])
            .stdout(Stdio::null())
            .status()
            .context("cannot run taskset; --no-pin does without")?;
        if status.success() {
            return Ok(());
        }
    }
    bail!("taskset failed; --no-pin does without")
}
