//! Reads the resource use of other processes from `/proc`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

/// A reading of CPU time that is precise enough for short runs at low rates.
pub(crate) struct CpuSample {
    coarse: Duration,
    /// The rounding error of `coarse`: two ticks per process.
    tolerance: Duration,
    /// The scheduler's nanosecond counts. They omit threads that have ended, and some kernels lack them.
    fine: Duration,
}

impl CpuSample {
    pub(crate) fn take(processes: &[u32]) -> Result<Self> {
        let mut fine = Duration::ZERO;
        for pid in processes {
            for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
                let stat = fs::read_to_string(thread?.path().join("schedstat")).ok();
                let nanos = stat.and_then(|it| it.split(' ').next()?.parse().ok());
                fine += Duration::from_nanos(nanos.unwrap_or(0));
            }
        }
        Ok(Self {
            coarse: cpu_time(processes)?,
            tolerance: Duration::from_millis(20 * processes.len() as u64),
            fine,
        })
    }

    /// CPU time since `earlier`: the scheduler's count if the tick count confirms it, otherwise the tick count.
    pub(crate) fn since(&self, earlier: &Self) -> Duration {
        let coarse = self.coarse.saturating_sub(earlier.coarse);
        let fine = self.fine.saturating_sub(earlier.fine);
        if !fine.is_zero() && fine.abs_diff(coarse) <= self.tolerance {
            fine
        } else {
            coarse
        }
    }
}

/// The CPU time of `processes` so far, including threads that have ended.
pub(crate) fn cpu_time(processes: &[u32]) -> Result<Duration> {
    processes.iter().map(|pid| of_process(*pid)).sum()
}

/// Resident memory of `processes`, in KiB.
pub(crate) fn memory_kib(processes: &[u32]) -> Result<u64> {
    processes.iter().map(|pid| status(*pid, "VmRSS:")).sum()
}

/// The most resident memory that a process has had, in KiB.
pub(crate) fn peak_kib(pid: u32) -> Result<u64> {
    status(pid, "VmHWM:")
}

/// Measures the CPU use of `processes` for `period`, in percent of one CPU.
pub(crate) fn share_of_cpu(processes: &[u32], period: Duration) -> Result<f64> {
    let before = cpu_time(processes)?;
    let start = Instant::now();
    thread::sleep(period);
    let used = cpu_time(processes)?.saturating_sub(before);
    Ok(used.as_secs_f64() / start.elapsed().as_secs_f64() * 100.0)
}

/// How often the present threads of `processes` have slept, and so were woken.
pub(crate) fn wake_ups(processes: &[u32]) -> Result<u64> {
    let mut count = 0;
    for pid in processes {
        for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
            let id = thread?.file_name().to_string_lossy().parse()?;
            // The thread may have ended.
            count += status(id, "voluntary_ctxt_switches:").unwrap_or(0);
        }
    }
    Ok(count)
}

/// The bytes and packets that all processes of this network namespace have sent on loopback.
pub(crate) fn loopback() -> Result<(u64, u64)> {
    let table = fs::read_to_string("/proc/net/dev")?;
    let row = table
        .lines()
        .find_map(|row| row.trim_start().strip_prefix("lo:"));
    let mut fields = row.context("no loopback interface")?.split_whitespace();
    let (bytes, packets) = fields.next().zip(fields.next()).context("short row")?;
    Ok((bytes.parse()?, packets.parse()?))
}

/// The disk space that the files in `directory` use, in KiB.
pub(crate) fn disk_kib(directory: &Path) -> Result<u64> {
    let mut blocks = 0;
    for entry in fs::read_dir(directory)? {
        blocks += entry?.metadata()?.blocks();
    }
    // `blocks` counts 512 bytes, whatever the file system's block size.
    Ok(blocks / 2)
}

/// `utime` plus `stime` of proc(5). Linux reports 100 ticks per second on every platform.
fn of_process(pid: u32) -> Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The command name, in parentheses, may contain any character.
    let (_, fields) = stat.rsplit_once(')').context("malformed stat")?;
    let fields: Vec<&str> = fields.split_whitespace().collect();
    let ticks: u64 = [11, 12]
        .into_iter()
        .map(|field| Ok(fields.get(field).context("short stat")?.parse::<u64>()?))
        .sum::<Result<u64>>()?;
    Ok(Duration::from_millis(ticks * 10))
}

fn status(pid: u32, field: &str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status
        .lines()
        .find(|line| line.starts_with(field))
        .with_context(|| format!("no {field}"))?;
    Ok(line
        .split_whitespace()
        .nth(1)
        .context("no number")?
        .parse()?)
}
