//! The connector's `/readyz` and `/metrics`.

use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::{CommandStage, ConnectorState, ConnectorStatus};

use crate::admin::http::{HttpState, Readiness, ReadinessCheck};
use crate::telemetry::metrics::{MetricsRegistry, Scrape};

const POLL: Duration = Duration::from_millis(20);

pub(super) fn http_state(status: ConnectorStatus) -> HttpState {
    let mut metrics = MetricsRegistry::new();
    metrics.collect_from(&status, |status, it| scrape(&status.snapshot(), it));
    HttpState {
        readiness: Arc::new(move || readiness(&status.snapshot())),
        metrics: Arc::new(metrics),
    }
}

/// Waits for the first check of the nodes, and fails unless the connector is then ready.
pub(super) async fn first_check(status: ConnectorStatus) -> anyhow::Result<()> {
    while status.snapshot().checks.nodes.is_empty() {
        tokio::time::sleep(POLL).await;
    }
    let conditions = status.snapshot().conditions().into_iter();
    let reasons: Vec<_> = conditions.filter_map(|(_, reason)| reason).collect();
    anyhow::ensure!(reasons.is_empty(), "not ready: {}", reasons.join("; "));
    Ok(())
}

fn readiness(state: &ConnectorState) -> Readiness {
    let check = |(name, problem)| match problem {
        None => ReadinessCheck::met(name),
        Some::<String>(reason) => ReadinessCheck::unmet(name, reason),
    };
    Readiness::new(state.conditions().into_iter().map(check).collect())
}

fn scrape(state: &ConnectorState, scrape: &mut Scrape<'_>) {
    let is_ready = readiness(state).is_ready().into();
    scrape.gauge("connector_ready", "1 while /readyz succeeds", is_ready);
    let nodes = state.checks.nodes.iter();
    scrape.gauges(
        "connector_node_up",
        "1 if the node has passed its latest check",
        "node",
        nodes.map(|(node, is_up)| (node, u64::from(*is_up))),
    );
    scrape.gauge(
        "connector_secrets_refused",
        "Password files that a node refuses, while it accepts another",
        state.checks.refused_secrets,
    );
    scrape.gauges(
        "connector_sessions",
        "Instances that have a node, or look for another",
        "state",
        [("connected", state.connected), ("resuming", state.resuming)],
    );
    scrape.counter(
        "connector_resumptions",
        "Instances resumed on a new connection",
        state.resumptions,
    );
    let Some(command) = &state.command else {
        return;
    };
    let role = match command.stage {
        CommandStage::Unregistered => "none",
        CommandStage::Standby => "standby",
        CommandStage::Started | CommandStage::Connected => "active",
    };
    scrape.gauges(
        "connector_role",
        "1 for the current role of the command's instance",
        "role",
        ["active", "standby", "none"].map(|it| (it, u64::from(it == role))),
    );
    scrape.gauge(
        "connector_command_running",
        "1 while the command runs",
        command.is_running.into(),
    );
    scrape.counter(
        "connector_command_starts",
        "Starts of the command",
        command.starts,
    );
    scrape.counter(
        "connector_command_failures",
        "Runs that have exited by themselves, or have not connected in time",
        command.failures,
    );
}
