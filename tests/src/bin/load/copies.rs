//! What many instances of one name cost, at login and when idle.

use std::thread;
use std::time::Duration;

use anyhow::Result;
use serde_json::json;
use switchyard_tests::{Cluster, Listener, SECRET};
use tokio::runtime::Runtime;

use super::args::Load;
use super::crowd::Listeners;
use super::pids;
use super::usage::CpuSample;

const NAME: &str = "copies.load.example";
/// By then, each instance has had its first ping and counts as silent.
const SETTLED: Duration = Duration::from_secs(22);

/// Connects `count` instances of a declared name, which reply to no ping, and prints their cost.
pub(crate) fn measure(load: &Load, count: usize, runtime: &Runtime) -> Result<()> {
    let mut cluster = Cluster::prepare(load.nodes.unwrap_or(1))?;
    let policy = &load.policy;
    for node in &mut cluster[..] {
        node.configure(|config| {
            config.more = format!(
                "[[component]]\ndomain = '{NAME}'\npassword = '{SECRET}'\nbalance = '{policy}'\n"
            );
        })?;
    }
    cluster.start_all()?;
    cluster.run(|cluster| {
        let addresses = cluster
            .iter()
            .map(|node| node.listener(Listener::Disconnect));
        let listeners = Listeners::new(addresses, None);
        // Warm up, so that one-time costs are not counted.
        let _warm = runtime.block_on(listeners.connect_all(0..cluster.len(), 1))?;
        let sample = || CpuSample::take(&pids(cluster));
        let (listeners, before) = (listeners.for_name(NAME), sample()?);
        let _copies = runtime.block_on(listeners.connect_all(0..count, load.parallel))?;
        let login = sample()?.since(&before).as_secs_f64() * 1000.0;
        thread::sleep(SETTLED);
        let before = sample()?;
        thread::sleep(Duration::from_secs(load.seconds));
        let idle = sample()?.since(&before).as_secs_f64() / load.seconds as f64 * 100.0;
        match load.json {
            true => println!("{}", json!({"login_cpu_ms": login, "idle_cpu_percent": idle})),
            false => println!(
                "{count} instances under {policy} on {} node(s), {} at once: {login:.0} CPU ms for all logins; \
                 idle: {idle:.2} % of one CPU",
                cluster.len(),
                load.parallel
            ),
        }
        Ok(())
    })
}
