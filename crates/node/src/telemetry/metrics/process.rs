//! The standard `process_` metrics of Prometheus client libraries.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
#[cfg(target_os = "linux")]
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use rustix::process::{Resource, getrlimit};

/// Reads them from `/proc`, and omits those that are unavailable.
#[derive(Debug)]
pub(super) struct ProcessCollector;

impl Collector for ProcessCollector {
    #[cfg(not(target_os = "linux"))]
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        encode_max_fds(encoder)
    }

    #[cfg(target_os = "linux")]
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let process = procfs::process::Process::myself();
        let Ok((stat, files)) = process.and_then(|it| Ok((it.stat()?, it.fd_count()))) else {
            return Ok(());
        };
        let mut encode = |name, help, metric: &dyn EncodeMetric| {
            metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)
        };
        let ticks = procfs::ticks_per_second().max(1);
        let cpu = ConstCounter::new((stat.utime + stat.stime) as f64 / ticks as f64);
        encode("process_cpu_seconds", "User and system CPU time", &cpu)?;
        let started = procfs::boot_time_secs().map(|boot| boot + stat.starttime / ticks);
        for (name, help, value) in [
            (
                "process_start_time_seconds",
                "Unix time at which the process started",
                started.ok(),
            ),
            (
                "process_resident_memory_bytes",
                "Resident memory",
                Some(stat.rss * procfs::page_size()),
            ),
            (
                "process_virtual_memory_bytes",
                "Virtual memory",
                Some(stat.vsize),
            ),
            (
                "process_threads",
                "Threads",
                stat.num_threads.try_into().ok(),
            ),
            (
                "process_open_fds",
                "Open file descriptors",
                files.ok().map(|files| files as u64),
            ),
        ] {
            if let Some(value) = value {
                encode(name, help, &ConstGauge::new(value))?;
            }
        }
        encode_max_fds(encoder)
    }
}

/// The only metric that does not need `/proc`.
fn encode_max_fds(mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
    let Some(limit) = getrlimit(Resource::Nofile).current else {
        return Ok(());
    };
    let (metric, help) = (ConstGauge::new(limit), "Limit of open file descriptors");
    metric.encode(encoder.encode_descriptor("process_max_fds", help, None, metric.metric_type())?)
}
