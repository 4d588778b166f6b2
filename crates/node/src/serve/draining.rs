//! Takes a running node out of service and back: for an operator, or because it has a fault. The
//! node stays a member.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::BindError;
use switchyard_registry::Registry;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::ports::ComponentPorts;
use crate::events::EventKind;
use crate::router::Switch;
use crate::timers::UPLINK_HEAD_START;
use crate::uplink::UplinkManager;

/// The pause after a recovered node has failed to open its ports.
const REOPEN_DELAY: Duration = Duration::from_secs(5);

pub(super) struct Drainer {
    pub(super) registry: Registry,
    pub(super) switch: Switch,
    pub(super) components: Arc<ComponentPorts>,
    pub(super) uplinks: Arc<UplinkManager>,
}

impl Drainer {
    /// Never returns.
    pub(super) async fn run(self, mut must_withdraw: watch::Receiver<bool>) {
        loop {
            let fault = tokio::select! {
                () = self.registry.drain().until_drained() => None,
                Ok(_) = must_withdraw.wait_for(|must| *must) => self.registry.fitness().fault(),
            };
            self.close(&fault.map(|fault| fault.reason).unwrap_or_default())
                .await;
            while !self.try_reopen(&mut must_withdraw).await {}
        }
    }

    async fn close(&self, fault: &str) {
        (self.switch.meters().events()).record_node(EventKind::NodeDrained, fault);
        let cause = match fault {
            "" => "its node was drained",
            _ => "its node has a fault",
        };
        for instance in self.switch.locals().all() {
            instance.outbox.explain(cause);
        }
        self.registry.transfer_leadership().await;
        self.switch.stop();
        stop_connections(&self.switch, &self.components, &self.uplinks).await;
    }

    /// Opens the ports if neither an operator nor a fault keeps them closed. Otherwise waits for a
    /// change, and returns false.
    async fn try_reopen(&self, must_withdraw: &mut watch::Receiver<bool>) -> bool {
        let (drain, fitness) = (self.registry.drain(), self.registry.fitness());
        let has_fault = *must_withdraw.borrow_and_update();
        if !has_fault && !drain.is_drained() {
            let Err(error) = self.open() else { return true };
            let cause = &error.source;
            tracing::error!(event = "reopen_failed", %error, %cause, "Cannot return to service");
            sleep(REOPEN_DELAY).await;
            return false;
        }
        fitness.set_withdrawn(has_fault);
        let mut is_open = false;
        let undrain = || {
            if !has_fault {
                self.open().map_err(|error| {
                    let cause = &error.source;
                    format!("{error}: {cause}; free the port, and repeat the command")
                })?;
                is_open = true;
            }
            Ok(())
        };
        tokio::select! {
            () = drain.serve_undrain(undrain) => {}
            Ok(()) = must_withdraw.changed() => {}
        }
        is_open
    }

    fn open(&self) -> Result<(), BindError> {
        self.components.resume()?;
        self.registry.fitness().set_withdrawn(false);
        self.switch.resume();
        self.uplinks.resume();
        (self.switch.meters().events()).record_node(EventKind::NodeUndrained, "");
        Ok(())
    }
}

/// Closes components and uplinks. Uplinks move first, so that only one node queues the server's
/// stanzas while a component reconnects. The last node closes components first, so that its uplinks
/// carry their final stanzas and the bounces of its queues.
pub(super) async fn stop_connections(
    switch: &Switch,
    components: &ComponentPorts,
    uplinks: &UplinkManager,
) {
    if switch.is_last_node() {
        // The stanzas that wait for a silent server must bounce while their senders are connected.
        let _ = timeout(UPLINK_HEAD_START, uplinks.stop_silent()).await;
        components.stop().await;
        switch.drain_queues(ready(())).await;
    } else {
        let _ = timeout(UPLINK_HEAD_START, uplinks.stop()).await;
    }
    tokio::join!(components.stop(), uplinks.stop());
}
