//! Takes one instance out of service for a rolling deploy (contract B5).

use std::time::Duration;

use switchyard_listener::CloseReason;
use switchyard_registry::{InstanceRole, RegistrationError, RegistrationId, Registry};
use tokio::time::{Instant, sleep_until};

use super::components::{DrainStep, LocalInstance};
use super::switch::Switch;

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
        let mut instances = self.locals().all_at(domain).into_iter();
        let Some(instance) = instances.find(|it| it.registration == id) else {
            return Ok(false);
        };
        let registry = self.registry().clone();
        registry.drain_instance(&instance.name, id)?;
        instance.state.lock().drain(Instant::now() + limit);
        tokio::spawn(async move {
            tokio::select! {
                _ = instance.outbox.closed() => {}
                () = run(&registry, &instance) => {}
            }
        });
        Ok(true)
    }
}

async fn run(registry: &Registry, instance: &LocalInstance) {
    loop {
        let seen = registry.routes().generation();
        let listed = registry.instance(&instance.name, instance.registration);
        let is_listed = matches!(listed, Some((_, InstanceRole::Draining)));
        let has_backlog = instance.outbox.backlog().stanzas > 0;
        let step = instance
            .state
            .lock()
            .poll_drain(is_listed, has_backlog, Instant::now());
        match step {
            DrainStep::Wait(until) => tokio::select! {
                () = sleep_until(until) => continue,
                () = registry.routes().changed(seen), if !is_listed => continue,
            },
            DrainStep::Close => {}
            DrainStep::TimedOut => tracing::warn!(
                event = "instance_drain_timeout",
                domain = %instance.name.domain,
                "Instance drain timed out: responses that arrive later are dropped"
            ),
        }
        instance.outbox.close(CloseReason::Disconnected);
        return;
    }
}
