//! Measures the cost of a stanza to a remote server.

use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::args::Load;
use super::pair::Progress;
use super::usage;

/// Measures the CPU time of `servers` per stanza, stops the load, and prints the result.
pub(crate) fn report(load: &Load, what: &str, progress: &Progress, servers: &[u32]) -> Result<()> {
    thread::sleep(Duration::from_secs(1));
    let before = usage::cpu_time(servers)?;
    let delivered_before = progress.delivered();
    thread::sleep(Duration::from_secs(load.seconds));
    let delivered = progress.delivered() - delivered_before;
    let cpu = usage::cpu_time(servers)? - before;
    progress.stop();
    ensure!(delivered > 0, "{what}: nothing has arrived");
    let seconds = load.seconds as f64;
    println!(
        "{what}, {} pairs, body {} B, {}: {:.0} stanzas/s, {:.3} CPU µs/stanza, \
         servers used {:.0} % of one CPU, {} KiB resident",
        load.pairs,
        load.body,
        load.rate.map_or_else(
            || format!("window {}", load.window()),
            |rate| format!("{rate}/s each")
        ),
        delivered as f64 / seconds,
        cpu.as_secs_f64() * 1e6 / delivered as f64,
        cpu.as_secs_f64() / seconds * 100.0,
        usage::memory_kib(servers)?,
    );
    Ok(())
}
