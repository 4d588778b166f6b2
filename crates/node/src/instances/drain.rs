//! Takes one instance out of service for a rolling deploy (contract B5).

use std::time::Duration;

use switchyard_listener::{CloseReason, Delivery, Outbox};
use switchyard_registry::{InstanceRole, RegistrationError, RegistrationId, Registry};
use tokio::time::{Instant, sleep, sleep_until};

use super::context::InstanceContext;
use super::instance::DrainStep;
use super::local_components::LocalComponents;
use super::local_instance::LocalInstance;
use crate::stanzas::stanzas_in;
use crate::task::spawn;
use crate::undeliverable::Undeliverable;

/// How long a closing connection can still produce a response or a bounce for a request that the
/// drain has already bounced.
const CLOSING_PERIOD: Duration = Duration::from_secs(60);

/// Starts to drain an instance of this node, and closes it within `limit`. False if there is no
/// such instance.
///
/// # Errors
///
/// When the cluster cannot record the drain.
pub(super) fn start(
    cx: &InstanceContext,
    domain: &str,
    id: RegistrationId,
    limit: Duration,
) -> Result<bool, RegistrationError> {
    let mut instances = cx.locals().all_at(domain).into_iter();
    let Some(instance) = instances.find(|it| it.registration == id) else {
        return Ok(false);
    };
    let registry = cx.registry.clone();
    registry.drain_instance(&instance.name, id)?;
    instance.state.lock().drain(Instant::now() + limit);
    cx.locals().set_draining(&instance, true);
    let cx = cx.clone();
    spawn(async move {
        tokio::select! {
            _ = instance.outbox.closed() => {}
            () = run(&registry, &instance) => {}
        }
        // Once the outbox has settled, the unwritten requests have gone to another instance.
        instance.outbox.settled().await;
        if !has_moved(&instance) {
            let requests = instance.state.lock().fail_requests();
            if requests.count > 0 {
                cx.router.bounce(&requests, Undeliverable::Drained);
            }
        }
        sleep(CLOSING_PERIOD).await;
        cx.locals().set_draining(&instance, false);
    });
    Ok(true)
}

/// The connection of `outbox` did not write `deliveries`, so its drain must not bounce them.
pub(crate) fn withdraw_unwritten(
    locals: &LocalComponents,
    outbox: &Outbox,
    deliveries: &[Delivery],
) {
    let Some(instance) = locals.draining_with(outbox) else {
        return;
    };
    let mut state = instance.state.lock();
    for Delivery { bytes, .. } in deliveries {
        for stanza in stanzas_in(bytes) {
            state.withdraw_request(bytes, &stanza);
        }
    }
}

/// `delivery` is about to bounce. Removes the requests that a drain has bounced, and keeps it from
/// bouncing the rest.
pub(crate) fn withdraw_unacknowledged(locals: &LocalComponents, delivery: &mut Delivery) {
    let draining = locals.draining().into_iter();
    for instance in draining.filter(|it| it.outbox.close_reason().is_some()) {
        let (mut state, bytes) = (instance.state.lock(), &delivery.bytes);
        let mut kept = stanzas_in(bytes);
        kept.retain(|it| !state.withdraw_request(bytes, it));
        if kept.len() < delivery.count as usize {
            let xml: Vec<_> = kept.iter().map(|it| it.span.of(bytes)).collect();
            (delivery.bytes, delivery.count) = (xml.concat().into(), kept.len() as u32);
        }
    }
}

/// Whether the component can still respond through its next connection.
fn has_moved(instance: &LocalInstance) -> bool {
    let reason = instance.outbox.close_reason();
    instance.token.is_some()
        && matches!(
            reason,
            Some(CloseReason::SystemShutdown | CloseReason::Replaced)
        )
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
