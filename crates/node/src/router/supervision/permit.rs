//! Computes the permits of one connection.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use switchyard_listener::{CloseReason, ConnectionId, Permit, Supervision};
use switchyard_registry::{Name, Policy};
use tokio::time::Instant;

use crate::router::components::LocalInstance;
use crate::router::switch::Switch;

/// Long enough to resume elsewhere when the leader freezes. A standby waits this long for a connector that is cut off.
const LEASE: Duration = Duration::from_secs(10);

/// A connection whose client runs a command.
struct Supervised {
    switch: Switch,
    instance: Arc<LocalInstance>,
}

impl Switch {
    pub(in crate::router) fn supervision(
        &self,
        name: &Name,
        connection: ConnectionId,
    ) -> Option<Arc<dyn Supervision>> {
        let mut present = self.locals().present(name).into_iter();
        Some(Arc::new(Supervised {
            switch: self.clone(),
            instance: present.find(|it| it.connection == connection)?,
        }))
    }
}

impl Supervision for Supervised {
    fn permit(&self, is_moving: bool) -> Permit {
        let (switch, instance) = (&self.switch, &*self.instance);
        // The table is at least as new as the node's lease if it is read afterwards.
        let kept_until = switch.registry().keeps_rows_until(instance.hold);
        let Some(row) = switch.active_row(instance) else {
            return Permit::Denied;
        };
        if row.placement.is_draining && !switch.has_lease(instance.connection) {
            return Permit::Denied;
        }
        if row.placement.policy != Policy::Standby {
            return Permit::Unlimited;
        }
        let now = Instant::now();
        let wanted = if is_moving { instance.hold } else { LEASE };
        let until = kept_until.map(|it| it.min(now + wanted));
        match until.filter(|until| now < *until && !instance.outbox.is_silent()) {
            Some(until)
                if switch
                    .leases
                    .lock()
                    .grant(instance.connection.0, now, until) =>
            {
                Permit::Lease(until - now)
            }
            _ => Permit::Denied,
        }
    }

    fn permitted(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let routes = self.switch.registry().routes();
            loop {
                let seen = routes.generation();
                if self.permit(false) != Permit::Denied {
                    return;
                }
                routes.changed(seen).await;
            }
        })
    }

    fn drain(&self, limit: Duration) {
        let instance = &self.instance;
        let domains = instance.name.domains(self.switch.hosts());
        let started = domains
            .first()
            .map(|it| self.switch.drain(it.as_str(), instance.registration, limit));
        if started != Some(Ok(true)) {
            instance.outbox.close(CloseReason::Disconnected);
        }
    }
}
