//! Measures a node that joins, and one that dies, with a large registry.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use switchyard_registry::registry_api::Component;
use switchyard_tests::{Cluster, eventually};
use tokio::runtime::Runtime;

use super::{FIRST, Layout};
use crate::api::Api;
use crate::{crowd, usage};

/// The timeout for a dead node's rows to be removed: lease, election and a margin.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);

/// A node joins as a learner, is killed, and starts again.
pub(super) fn join(
    cluster: &mut Cluster,
    layout: &Layout,
    domains: usize,
    expected: &[Component],
    runtime: &Runtime,
) -> Result<()> {
    for what in ["a new learner", "the same, killed and started again"] {
        let node = &mut cluster[layout.late()];
        node.kill();
        let start = Instant::now();
        node.start()?;
        node.wait_ready()?;
        let ready = start.elapsed();
        let list_start = Instant::now();
        let rows = runtime.block_on(Api::list_of(node))?;
        let listed = list_start.elapsed();
        ensure!(
            rows == expected,
            "{} rows, not {}",
            rows.len(),
            expected.len()
        );
        let pid = node.pid().context("it does not run")?;
        println!(
            "{what}: ready after {:.2} s with {domains} domains, {:.2} s CPU, {} KiB resident; its List \
             is that of the others, read in {:.2} s",
            ready.as_secs_f64(),
            usage::cpu_time(&[pid])?.as_secs_f64(),
            usage::memory_kib(&[pid])?,
            listed.as_secs_f64()
        );
    }
    Ok(())
}

/// Kills a node that has components, and times the removal of its rows.
pub(super) fn kill_one(
    cluster: &mut Cluster,
    layout: &Layout,
    domains: usize,
    runtime: &Runtime,
) -> Result<()> {
    let leader = cluster.leader()?;
    let victim = (0..layout.holders)
        .find(|index| *index != leader && *index != 0)
        .context("no node to kill")?;
    let first = FIRST + domains * victim / layout.holders;
    let mut api = runtime.block_on(Api::connect(&cluster[layout.observer()]))?;
    let start = Instant::now();
    cluster[victim].kill();
    eventually("the rows of the dead node to go", REMOVAL_TIMEOUT, || {
        let is_there = runtime.block_on(api.has(crowd::domain(first)))?;
        ensure!(!is_there, "still there");
        Ok(())
    })?;
    let gone = start.elapsed();
    let rows = runtime.block_on(api.list())?;
    let name = cluster[victim].name().to_owned();
    ensure!(
        rows.iter().all(|row| row.node != name),
        "rows of {name} are left"
    );
    println!(
        "{name} killed with {} domains: gone from the others after {:.1} s",
        domains / layout.holders,
        gone.as_secs_f64()
    );
    Ok(())
}
