//! Samples the server's resource use and formats the result of a run.

use std::fmt;
use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use switchyard_tests::http;

use super::flow::Pacing;
use super::topology::Topology;
use crate::quantiles::Quantiles;
use crate::usage::{self, CpuSample};

pub(super) struct Sample {
    quorum_reads: Option<u64>,
    resident_kib: u64,
    wake_ups: u64,
    packets: u64,
    load: CpuSample,
    servers: CpuSample,
    delivered: u64,
    time: Instant,
}

pub(super) struct Report {
    pacing: Pacing,
    stanzas: u64,
    rate: f64,
    cpu_us: f64,
    server_percent: f64,
    load_percent: f64,
    resident_kib: u64,
    quorum_reads: Option<u64>,
    wake_ups: u64,
    packets: u64,
    pub(super) system_calls_per_second: Option<f64>,
    pub(super) latency: Option<Quantiles>,
    pub(super) per_instance: Option<Vec<u64>>,
}

impl Sample {
    pub(super) fn take(topology: &Topology, delivered: impl Fn() -> u64) -> Result<Self> {
        let mut quorum_reads = None;
        for address in &topology.metrics {
            *quorum_reads.get_or_insert(0) +=
                http::metric(*address, "switchyard_route_confirmations_total")?;
        }
        Ok(Self {
            quorum_reads,
            resident_kib: usage::memory_kib(&topology.pids)?,
            wake_ups: usage::wake_ups(&topology.pids)?,
            packets: usage::loopback()?.1,
            load: CpuSample::take(&[std::process::id()])?,
            servers: CpuSample::take(&topology.pids)?,
            delivered: delivered(),
            time: Instant::now(),
        })
    }
}

impl Report {
    pub(super) fn between(before: &Sample, after: &Sample, pacing: Pacing) -> Result<Self> {
        let stanzas = after.delivered - before.delivered;
        ensure!(
            stanzas > 0,
            "no stanza arrived during the measurement: raise --seconds"
        );
        let seconds = (after.time - before.time).as_secs_f64();
        let cpu = after.servers.since(&before.servers).as_secs_f64();
        Ok(Self {
            pacing,
            stanzas,
            rate: stanzas as f64 / seconds,
            cpu_us: cpu * 1e6 / stanzas as f64,
            server_percent: cpu / seconds * 100.0,
            load_percent: after.load.since(&before.load).as_secs_f64() / seconds * 100.0,
            resident_kib: after.resident_kib,
            quorum_reads: after
                .quorum_reads
                .zip(before.quorum_reads)
                .map(|(after, before)| after - before),
            wake_ups: after.wake_ups.saturating_sub(before.wake_ups),
            packets: after.packets - before.packets,
            system_calls_per_second: None,
            latency: None,
            per_instance: None,
        })
    }

    pub(super) fn json(&self) -> Value {
        json!({
            "stanzas": self.stanzas,
            "stanzas_per_second": self.rate,
            "cpu_us_per_stanza": self.cpu_us,
            "server_cpu_percent": self.server_percent,
            "load_cpu_percent": self.load_percent,
            "resident_kib": self.resident_kib,
            "quorum_reads": self.quorum_reads,
            "system_calls_per_stanza": self.system_calls_per_second.map(|calls| calls / self.rate),
            "wake_ups_per_stanza": self.wake_ups as f64 / self.stanzas as f64,
            "packets_per_stanza": self.packets as f64 / self.stanzas as f64,
            "latency_p50_us": self.latency_us(50),
            "latency_p99_us": self.latency_us(99),
            "stanzas_per_instance": self.per_instance,
        })
    }

    fn latency_us(&self, percent: usize) -> Option<f64> {
        Some(self.latency.as_ref()?.at(percent).as_secs_f64() * 1e6)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.pacing {
            Pacing::Window(window) => write!(f, "window {window}")?,
            Pacing::Rate(rate) => write!(f, "{rate}/s each")?,
        }
        write!(
            f,
            ": {:.0} stanzas/s, {:.3} CPU µs/stanza, servers used {:.0} % of one CPU, {} KiB resident, load used {:.0} %",
            self.rate, self.cpu_us, self.server_percent, self.resident_kib, self.load_percent
        )?;
        if let Some(reads) = self.quorum_reads {
            write!(f, ", {reads} quorum reads")?;
        }
        if let Some((median, tail)) = self.latency_us(50).zip(self.latency_us(99)) {
            write!(f, ", latency p50 {median:.1} µs, p99 {tail:.1} µs")?;
        }
        if let Some(counts) = &self.per_instance {
            write!(f, ", stanzas per instance {counts:?}")?;
        }
        Ok(())
    }
}
