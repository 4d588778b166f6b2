//! CPU time and latency per routed stanza, for fixed pairs and for room traffic.

mod endpoint;
mod flow;
pub(crate) mod gateway;
mod mock_server;
pub(crate) mod relay;
mod report;
mod system_calls;
mod topology;
mod workload;

use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::runtime::Runtime;

use self::flow::{Flow, Pacing};
use self::report::{Report, Sample};
use self::system_calls::SystemCalls;
use self::topology::Topology;
use self::workload::Workload;
use super::args::Load;
use super::pinning;

const WARM_UP: Duration = Duration::from_millis(500);

/// Runs the workload that `load` selects and prints the result.
pub(crate) fn measure(load: &Load, runtime: &Runtime) -> Result<()> {
    let workload = Workload::new(load)?;
    topology::with(load, &workload, runtime, |topology| {
        if !load.no_pin {
            pinning::pin(&topology.pids)?;
        }
        let report = if load.latency {
            latency(load, &workload, topology)?
        } else {
            throughput(load, &workload, topology)?
        };
        if load.json {
            println!("{}", report.json());
        } else {
            println!("{}, {}, {report}", topology.name, workload.name);
        }
        Ok(())
    })
}

fn throughput(load: &Load, workload: &Workload, topology: &Topology) -> Result<Report> {
    let pacing = load
        .rate
        .map_or_else(|| Pacing::Window(load.window()), Pacing::Rate);
    let flow = Flow::start(workload, topology, pacing)?;
    // Every destination should be in use before the measurement begins.
    flow.wait_for(8 * load.mode.room.unwrap_or(1) as u64)?;
    thread::sleep(WARM_UP);
    let before = Sample::take(topology, || flow.delivered())?;
    let calls = SystemCalls::start(load, &topology.pids)?;
    thread::sleep(Duration::from_secs(load.seconds));
    let after = Sample::take(topology, || flow.delivered())?;
    let received = flow.finish(workload)?;
    let mut report = Report::between(&before, &after, pacing)?;
    report.system_calls_per_second = calls.map(SystemCalls::per_second).transpose()?;
    report.per_instance = load.instances.map(|_| received);
    Ok(report)
}

fn latency(load: &Load, workload: &Workload, topology: &Topology) -> Result<Report> {
    ensure!(
        topology.receivers.len() == 1,
        "--latency needs a single receiver: use --pairs 1, --room 1 or --uplink"
    );
    let (sender, receiver) = (&topology.senders[0], &topology.receivers[0]);
    let run = |period| flow::one_at_a_time(&workload.senders[0], sender, receiver, period);
    run(WARM_UP)?;
    let before = Sample::take(topology, || 0)?;
    let times = run(Duration::from_secs(load.seconds))?;
    let after = Sample::take(topology, || times.len() as u64)?;
    let mut report = Report::between(&before, &after, Pacing::Window(1))?;
    report.latency = Some(super::quantiles::Quantiles::new(times));
    Ok(report)
}
