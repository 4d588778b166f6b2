//! Measures the cost of a large registry.

mod coming_and_going;
mod costs;
mod spread;
mod turnover;

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use switchyard_tests::{Cluster, Listener, Node};
use tokio::runtime::Runtime;

use super::api::Api;
use super::args::Load;
use super::fleet::{self, VOTERS};
use super::holder::Holder;
use super::{limits, pids, usage};

/// Components that receive stanzas, in the small table and in the large one.
const RECEIVERS: usize = 100;
/// The number of the first component that is added to grow the table.
const FIRST: usize = RECEIVERS;
/// Ample time for the nodes to finish background work.
const SETTLED: Duration = Duration::from_secs(3);

/// The order of the nodes: those with components, then an observer, then a late joiner.
struct Layout {
    /// The number of nodes with components.
    holders: usize,
}

impl Layout {
    fn new(load: &Load, domains: usize, limit: usize) -> Result<Self> {
        // The receivers, their sender and the short-lived components need connections too.
        let room = limit.saturating_sub(RECEIVERS + 1 + turnover::BATCH);
        ensure!(
            room > 0,
            "a node takes only {limit} components: raise the limit of open files"
        );
        let least = load.nodes.unwrap_or(VOTERS).max(VOTERS);
        Ok(Self {
            holders: least.max(domains.div_ceil(room)),
        })
    }

    /// The node that has the table and no components.
    fn observer(&self) -> usize {
        self.holders
    }

    /// The node that joins once the table is large.
    fn late(&self) -> usize {
        self.holders + 1
    }
}

/// Registers `domains` components and reports what the table costs.
pub(crate) fn measure(load: &Load, domains: usize, runtime: &Runtime) -> Result<()> {
    let limit = limits::components_per_node()?;
    let layout = Layout::new(load, domains, limit)?;
    fleet::prepare(layout.late() + 1)?.run(|cluster| {
        println!(
            "{domains} domains on {} nodes ({VOTERS} voters); a node takes {limit} components here",
            layout.holders
        );
        for index in 0..=layout.observer() {
            cluster[index].start()?;
        }
        for index in 0..=layout.observer() {
            cluster[index].wait_ready()?;
        }
        let mut spread = runtime.block_on(costs::spread(&cluster[0]))?;
        thread::sleep(SETTLED);
        let empty = memory(cluster)?;
        costs::report(cluster, RECEIVERS, &mut spread, runtime)?;

        let holders = register(load, domains, cluster, &layout)?;
        thread::sleep(SETTLED);
        report_memory(cluster, &layout, domains, &empty)?;
        costs::report(cluster, domains, &mut spread, runtime)?;
        let share = usage::share_of_cpu(&pids(cluster), Duration::from_secs(load.seconds.max(10)))?;
        println!(
            "idle: {share:.1} % of one CPU for {} nodes",
            cluster.len() - 1
        );

        turnover::until_snapshots(cluster, &layout, runtime)?;
        turnover::report_disk(cluster)?;
        let expected = runtime.block_on(Api::list_of(&cluster[0]))?;
        ensure!(expected.len() >= domains, "{} rows", expected.len());
        coming_and_going::join(cluster, &layout, domains, &expected, runtime)?;
        coming_and_going::kill_one(cluster, &layout, domains, runtime)?;
        drop(holders);
        Ok(())
    })
}

/// The resident memory of each running node, in KiB.
fn memory(cluster: &Cluster) -> Result<Vec<u64>> {
    let of = |pid: &u32| usage::memory_kib(&[*pid]);
    pids(cluster).iter().map(of).collect()
}

fn register(
    load: &Load,
    domains: usize,
    cluster: &Cluster,
    layout: &Layout,
) -> Result<Vec<Holder>> {
    let start = Instant::now();
    let cpu = usage::cpu_time(&pids(cluster))?;
    let mut holders = Vec::new();
    for index in 0..layout.holders {
        let first = domains * index / layout.holders;
        let next = domains * (index + 1) / layout.holders;
        let address = listener_address(&cluster[index]);
        let (first, count) = (FIRST + first, next - first);
        holders.push(Holder::start(address, first, count, load.parallel)?);
    }
    holders.iter_mut().try_for_each(Holder::wait)?;
    let elapsed = start.elapsed();
    let cpu = usage::cpu_time(&pids(cluster))? - cpu;
    println!(
        "registered in {:.1} s: {:.0}/s, {:.0} CPU µs each, all nodes summed",
        elapsed.as_secs_f64(),
        domains as f64 / elapsed.as_secs_f64(),
        cpu.as_secs_f64() * 1e6 / domains as f64
    );
    Ok(holders)
}

fn report_memory(cluster: &Cluster, layout: &Layout, domains: usize, empty: &[u64]) -> Result<()> {
    let full = memory(cluster)?;
    let more = |index: usize| full[index].saturating_sub(empty[index]) as f64 * 1024.0;
    let observer = layout.observer();
    println!(
        "the table: {:.0} octets for a domain on a node without components, {} KiB resident, {} KiB \
         before",
        more(observer) / domains as f64,
        full[observer],
        empty[observer]
    );
    for index in 0..layout.holders {
        println!(
            "{}: {} KiB resident, {} KiB before, {:.1} KiB for each of its components, table \
             included",
            cluster[index].name(),
            full[index],
            empty[index],
            more(index) / 1024.0 / (domains as f64 / layout.holders as f64)
        );
    }
    Ok(())
}

fn listener_address(node: &Node) -> SocketAddr {
    node.listener(Listener::Disconnect)
}
