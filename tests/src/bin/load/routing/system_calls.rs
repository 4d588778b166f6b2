//! Counts system calls with `perf`, which makes each of them slower.

use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};

use crate::args::Load;

const EVENT: &str = "raw_syscalls:sys_enter";

/// A count that is under way.
pub(super) struct SystemCalls {
    perf: Child,
    seconds: f64,
}

impl SystemCalls {
    /// With `--system-calls`, counts for half of the measurement, which leaves `perf` time to start.
    pub(super) fn start(load: &Load, processes: &[u32]) -> Result<Option<Self>> {
        if !load.system_calls {
            return Ok(None);
        }
        let seconds = load.seconds as f64 / 2.0;
        let processes = Vec::from_iter(processes.iter().map(u32::to_string)).join(",");
        let perf = Command::new("perf")
            .args(["stat", "-x", ",", "-e", EVENT, "-p", &processes])
            .args(["--", "sleep", &seconds.to_string()])
            .stderr(Stdio::piped())
            .spawn()
            .context("cannot run perf")?;
        Ok(Some(Self { perf, seconds }))
    }

    pub(super) fn per_second(self) -> Result<f64> {
        let output = String::from_utf8(self.perf.wait_with_output()?.stderr)?;
        let row = output.lines().find(|row| row.contains(EVENT));
        let count: Option<f64> = row.and_then(|row| row.split(',').next()?.parse().ok());
        Ok(count.with_context(|| format!("perf has no count: {output}"))? / self.seconds)
    }
}
