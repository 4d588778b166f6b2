//! Ends connections whose instances are expected back, and resumes instances by their tokens
//! (contract C1, C3).

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::{CloseReason, ConnectionId, RegisterError, RegisterRequest, Suspension};
use switchyard_registry::{
    Hold, InstanceRequest, Name, RegistrationError, Succession, TokenDigest,
};

use super::context::{InstanceContext, claim, millis};
use super::local_instance::LocalInstance;
use super::supervision::CommandLeases;

/// How long the instance of a broken connection is awaited. A client that is alive resumes much
/// sooner.
const BROKEN_HOLD: Duration = Duration::from_secs(1);

/// Releases the name of `connection`, and waits until the table lists its instance as awaited. A
/// client that reconnected any sooner would find its old connection listed.
pub(super) async fn suspend(
    cx: &InstanceContext,
    leases: &CommandLeases,
    name: &Name,
    connection: ConnectionId,
    why: Suspension,
) {
    // The command may still run, and an awaited row would not protect it: the table drops a
    // draining one, and any copy can continue one without a token.
    if leases.has_lease(connection)
        && (why == Suspension::Reset || is_draining(cx, name, connection))
    {
        return leases.end_instance(name, connection).await;
    }
    let lease = leases.close_lease(connection);
    let Some(instance) = cx.locals().release(name, connection) else {
        return;
    };
    let (registry, id) = (&cx.registry, instance.registration);
    let mut hold = instance.hold;
    if why == Suspension::Broken {
        cx.cluster.fenced.insert(&instance.outbox);
        hold = hold.min(BROKEN_HOLD).max(lease);
    }
    registry.unregister_with_hold(name, id, Hold::new(millis(hold), why != Suspension::Reset));
    cx.until_committed(|| registry.instance_record(name, id).is_none())
        .await;
}

fn is_draining(cx: &InstanceContext, name: &Name, connection: ConnectionId) -> bool {
    cx.locals().present(name).iter().any(|it| {
        let listed = cx.registry.instance(name, it.registration);
        it.connection == connection && listed.is_some_and(|(row, _)| row.placement.is_draining)
    })
}

/// Registers `request` as the next connection of the instance that has `token`.
pub(super) async fn resume_instance(
    cx: &InstanceContext,
    leases: &CommandLeases,
    name: &Name,
    request: &RegisterRequest,
    source: IpAddr,
    token: TokenDigest,
) -> Result<Arc<LocalInstance>, RegisterError> {
    let registry = &cx.registry;
    let unavailable = |error: RegistrationError| RegisterError::Unavailable(error.to_string());
    for is_confirmed in [false, true] {
        if leases.is_lingering(&token) {
            break;
        }
        // Only a current table may refuse the token, because that ends the component's stream.
        if is_confirmed && registry.confirm().await.is_err() {
            return Err(unavailable(RegistrationError::NoQuorum));
        }
        let Some(previous) = registry.find_token(name, &token) else {
            continue;
        };
        fence(cx, name, &token);
        let record = InstanceRequest::new(source, Some(token), Succession::Resumes(previous));
        let instance = cx.local_instance(name, request, Some(&record));
        // A resumption never replaces another instance. Another node may still accept it.
        if cx.locals().take(&instance).is_err() {
            return Err(RegisterError::Unavailable(format!(
                "another instance of {} is connected to this node",
                name.domain
            )));
        }
        let committed = cx
            .register_row(
                &instance,
                request,
                claim(request).for_reregistration(),
                Some(record),
            )
            .await;
        if committed.is_ok()
            && registry
                .instance_record(name, instance.registration)
                .is_some()
        {
            return Ok(instance);
        }
        cx.locals().release(name, request.connection);
        registry.unregister(name, instance.registration);
        match committed {
            Ok(()) | Err(RegistrationError::Taken) => {}
            Err(error) => return Err(unavailable(error)),
        }
    }
    Err(RegisterError::Conflict(format!(
        "this instance of {} cannot be resumed: it has ended, or another copy has its role",
        name.domain
    )))
}

/// Ends this node's connection that has `token`. One on another node ends when that node reads the
/// table.
fn fence(cx: &InstanceContext, name: &Name, token: &TokenDigest) {
    for old in cx.locals().present(name) {
        if old.token.as_deref() == Some(token)
            && cx.locals().release(&old.name, old.connection).is_some()
        {
            cx.cluster.fenced.insert(&old.outbox);
            let hold = Hold::new(millis(old.hold), true);
            cx.registry
                .unregister_with_hold(&old.name, old.registration, hold);
            old.outbox.close(CloseReason::Replaced);
        }
    }
}
