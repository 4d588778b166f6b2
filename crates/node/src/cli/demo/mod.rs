//! `switchyard demo`: a cluster of three nodes on this machine, and two components on different
//! nodes that exchange numbered messages through connectors while one node is killed.
//!
//! The nodes are child processes of this executable, in temporary directories. The components use
//! plain XEP-0114. Each message must arrive once and in order, or bounce after the kill.

#![allow(clippy::disallowed_methods, reason = "this command is not simulated")]

mod component;
mod exchange;
mod flow;
mod nodes;
mod screen;

use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use switchyard_registry::registry_api::ListRequest;
use tokio::runtime::Builder;
use tokio::time::{Instant, interval_at, sleep_until, timeout};

use super::api_client::{ApiClient, ApiTarget};
use super::args::DemoArgs;
use super::exit::CommandError;
use super::output::print;
use crate::serve::Signals;
use exchange::{ALPHA, DemoTraffic};
use nodes::{DemoCluster, NodePlan, plan, ready};
use screen::{DemoStatus, Screen};

/// How long to wait at the end for messages that are still in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);

/// When a node is killed, unless a third of `--seconds` is earlier.
const KILL_AFTER: Duration = Duration::from_secs(3);

/// How often the screen is redrawn.
const REFRESH: Duration = Duration::from_secs(1);

/// The progress of killing and restarting the first node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DemoStage {
    Healthy,
    Killed,
    Restarting,
    Restarted,
}

/// Runs three nodes on this machine and two components that exchange messages, and kills a node.
pub(crate) fn run(args: &DemoArgs) -> Result<(), CommandError> {
    let runtime = Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    Ok(runtime.block_on(run_demo(args.seconds))?)
}

/// Runs the demo for `seconds`, or until a signal arrives.
///
/// # Errors
///
/// Fails if a node dies unexpectedly, a component is disconnected, or a message is lost, duplicated
/// or reordered.
async fn run_demo(seconds: Option<u64>) -> anyhow::Result<()> {
    let mut signals = Signals::install().context("cannot catch signals")?;
    let plan = plan().context("cannot find free ports")?;
    print("Starting three nodes ...\n")?;
    let mut nodes = DemoCluster::start(&plan)?;
    let outcome = exchange(&plan, &mut nodes, seconds, &mut signals).await;
    let stopped = nodes.stop().await;
    // The demo's own error takes precedence over an error from stopping the nodes.
    outcome.and(stopped)
}

async fn exchange(
    plan: &[NodePlan],
    nodes: &mut DemoCluster,
    seconds: Option<u64>,
    signals: &mut Signals,
) -> anyhow::Result<()> {
    let exchange = tokio::select! {
        started = async { ready(plan).await?; DemoTraffic::start(plan).await } => started?,
        death = nodes.died() => return Err(death),
        () = signals.received() => bail!("interrupted before the cluster was ready"),
    };
    tokio::select! {
        shown = show(plan, nodes, &exchange, seconds.map(Duration::from_secs)) => shown?,
        fault = exchange.failed() => return Err(anyhow!(fault)),
        () = signals.received() => print("\n")?,
    }
    // The summary reports anything that is still missing after this timeout.
    let _ = timeout(DRAIN_TIMEOUT, exchange.drain()).await;
    print_summary(&exchange)
}

/// Shows the status for `duration`, or indefinitely. Meanwhile kills the first node and restarts
/// it.
async fn show(
    plan: &[NodePlan],
    nodes: &mut DemoCluster,
    exchange: &DemoTraffic,
    duration: Option<Duration>,
) -> anyhow::Result<()> {
    let [victim, _, third] = plan else {
        bail!("the demo has three nodes");
    };
    let api = ApiClient::connect(ApiTarget::plain(third.ports.api.into())).await?;
    let mut screen = Screen::new();
    // A quorum read, so that the queried node lists both components.
    let current = ListRequest {
        linearizable: true,
        ..ListRequest::default()
    };
    screen.print_intro(plan, &api.list(current).await?)?;
    let start = Instant::now();
    let kill_at = start + duration.map_or(KILL_AFTER, |it| KILL_AFTER.min(it / 3));
    let end_at = start + duration.unwrap_or_default();
    let mut ticks = interval_at(start + REFRESH, REFRESH);
    let (mut stage, mut received_before, name) = (DemoStage::Healthy, 0, &victim.name);
    loop {
        tokio::select! {
            biased;
            death = nodes.died() => return Err(death),
            () = sleep_until(kill_at), if stage == DemoStage::Healthy => {
                exchange.flows.iter().for_each(|flow| flow.allow_bounces());
                nodes.kill_first().await?;
                screen.note(&format!("Killed {name}, the node of {ALPHA}, with SIGKILL."))?;
                stage = DemoStage::Killed;
                continue;
            }
            () = sleep_until(end_at), if duration.is_some() => return Ok(()),
            _ = ticks.tick() => {}
        }
        let received = exchange.received();
        let status = DemoStatus {
            listing: api.list(ListRequest::default()).await?,
            received,
            rate: received - received_before,
            seconds: start.elapsed().as_secs(),
        };
        let mut components = status.listing.components.iter();
        let moved = components.find(|it| it.domain == ALPHA && it.node != *name);
        if let Some(moved) = moved.filter(|_| stage == DemoStage::Killed) {
            screen.note(&format!("{ALPHA} has resumed on {}.", moved.node))?;
            stage = DemoStage::Restarting;
        }
        if stage == DemoStage::Restarting && nodes.restart(victim, plan).await? {
            screen.note(&format!("Restarted {name}."))?;
            stage = DemoStage::Restarted;
        }
        screen.show(&status)?;
        received_before = received;
    }
}

fn print_summary(exchange: &DemoTraffic) -> anyhow::Result<()> {
    let mut pause = Duration::ZERO;
    for flow in &exchange.flows {
        print(&flow.result().map_err(anyhow::Error::msg)?)?;
        pause = pause.max(flow.longest_pause());
    }
    print(&format!(
        "Both components stayed connected. The longest pause between deliveries was {:.2} s.\n",
        pause.as_secs_f64()
    ))
}
