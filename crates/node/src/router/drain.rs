//! Takes one instance out of service for a rolling deploy (contract B5).

use std::time::Duration;

use switchyard_listener::CloseReason;
use switchyard_registry::{InstanceRole, RegistrationError, RegistrationId, Registry};
use tokio::time::{Instant, sleep, timeout};

use super::components::Holder;
use super::switch::Switch;

/// Time for the other nodes to learn of the drain, and for the instance to respond to its last stanzas.
const GRACE: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Switch {
    /// Starts to drain an instance of this node, and closes it within `limit`. False if there is no such instance.
    ///
    /// # Errors
    ///
    /// When the cluster cannot record the drain.
    pub(crate) fn drain(
        &self,
        domain: &str,
        id: RegistrationId,
        limit: Duration,
    ) -> Result<bool, RegistrationError> {
        let Some(holder) = self
            .locals()
            .all_at(domain)
            .into_iter()
            .find(|it| it.registration == id)
        else {
            return Ok(false);
        };
        let registry = self.registry().clone();
        registry.drain_instance(&holder.name, id)?;
        tokio::spawn(async move {
            tokio::select! {
                _ = holder.outbox.closed() => {}
                outcome = timeout(limit, until_idle(&registry, &holder)) => {
                    if outcome.is_err() {
                        tracing::warn!(
                            event = "instance_drain_timeout",
                            domain = %holder.name.domain,
                            "Instance drain timed out: responses that arrive later are dropped"
                        );
                    }
                    holder.outbox.close(CloseReason::Disconnected);
                }
            }
        });
        Ok(true)
    }
}

async fn until_idle(registry: &Registry, holder: &Holder) {
    let has_backlog = || holder.outbox.backlog().stanzas > 0;
    while has_backlog()
        || !matches!(
            registry.instance(&holder.name, holder.registration),
            Some((_, InstanceRole::Draining))
        )
    {
        sleep(POLL_INTERVAL).await;
    }
    // The last response may make the instance send something, so it gets part of the grace period afterwards.
    sleep(GRACE / 2).await;
    loop {
        let is_busy = || {
            has_backlog()
                || holder
                    .replica
                    .requests
                    .lock()
                    .are_outstanding(Instant::now())
        };
        while is_busy() {
            sleep(POLL_INTERVAL).await;
        }
        sleep(GRACE / 2).await;
        if !is_busy() {
            return;
        }
    }
}
