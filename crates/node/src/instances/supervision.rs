//! Tells a connector when it may run its command, so that two copies never run at once under
//! `standby` (contract C7).
//!
//! Only the oldest instance in the table gets a lease. Its row stays there, connected or awaited,
//! until that lease has expired or the connector has released the instance.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use switchyard_listener::{
    Balance, CloseReason, ConflictBehaviour, ConnectionId, Permit, RegisterError, RegisterRequest,
    Supervision,
};
use switchyard_registry::{Name, Policy, Registration, RegistrationError, TokenDigest};
use tokio::time::{Instant, sleep_until, timeout};

use super::context::InstanceContext;
use super::drain;
use super::leases::Leases;
use super::local_instance::LocalInstance;
use crate::task::spawn;

/// When this node fails, only the hold keeps its rows, so that must cover a lease and the time
/// since the last renewal.
const MIN_HOLD: Duration = Duration::from_secs(15);
/// A takeover removes the previous row at once. Its connector needs this long to stop its command.
const KICK_DELAY: Duration = Duration::from_secs(3);
/// How often to look for the changes that the table does not report.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Long enough to resume elsewhere when the leader freezes. A standby waits this long for a
/// connector that is cut off.
const LEASE_DURATION: Duration = Duration::from_secs(10);

/// The `hold` of an instance whose client runs a command.
pub(super) fn hold(request: &RegisterRequest) -> Duration {
    match request.balance {
        Balance::Standby => request.hold.max(MIN_HOLD),
        _ => request.hold,
    }
}

/// Grants the leases of this node's supervised instances, and keeps their rows until those expire.
#[derive(Clone)]
pub(super) struct CommandLeases {
    cx: InstanceContext,
    leases: Arc<Mutex<Leases>>,
}

impl CommandLeases {
    pub(super) fn new(cx: InstanceContext) -> Self {
        Self {
            cx,
            leases: Arc::default(),
        }
    }

    pub(super) fn supervision(
        &self,
        name: &Name,
        connection: ConnectionId,
    ) -> Option<Arc<dyn Supervision>> {
        let mut present = self.cx.locals().present(name).into_iter();
        Some(Arc::new(SupervisedConnection {
            owner: self.clone(),
            instance: present.find(|it| it.connection == connection)?,
        }))
    }

    /// How long a new connection for `name` must wait for the instances that it kicks.
    pub(super) fn kick_delay(&self, name: &Name, request: &RegisterRequest) -> Duration {
        let kicks = request.conflict == ConflictBehaviour::KickOld && !request.share;
        match kicks && request.balance == Balance::Standby && !self.listed(name).is_empty() {
            true => KICK_DELAY,
            false => Duration::ZERO,
        }
    }

    /// Starts to record the leases of a connection that has been registered.
    pub(super) fn open_lease(&self, instance: &LocalInstance, is_resumed: bool, delay: Duration) {
        let token = instance.token.as_deref();
        let Some(token) = token.filter(|_| instance.placement.policy == Policy::Standby) else {
            return;
        };
        let now = Instant::now();
        // The routes can lag behind the registration.
        let is_listed = |row: &Registration| self.is_row_of(row, instance);
        let is_standby = self.listed(&instance.name).iter().any(is_listed)
            && self.active_row(instance).is_none();
        let inherited = is_resumed && !is_standby;
        self.leases.lock().open(
            instance.connection.0,
            (instance.name.clone(), instance.registration, *token),
            now + delay,
            inherited.then(|| now + instance.hold),
        );
    }

    /// Ends the instance of `connection`. While its command may run, its row stays as a draining
    /// one, which takes no traffic and cannot resume.
    pub(super) async fn end_instance(&self, name: &Name, connection: ConnectionId) {
        let released = self.cx.locals().release(name, connection);
        let Some(instance) = released else {
            self.leases.lock().remove(connection.0);
            return;
        };
        // Before the table sends its responses to another instance.
        self.cx.router.report_open_requests(&instance);
        let lingers = self.leases.lock().linger(connection.0, Instant::now());
        let Some(until) = lingers else {
            return self.cx.registry.unregister(name, instance.registration);
        };
        let (registry, id) = (&self.cx.registry, instance.registration);
        let (owner, own_name) = (self.clone(), name.clone());
        spawn(async move {
            sleep_until(until).await;
            if owner.leases.lock().remove(connection.0).is_some() {
                owner.cx.registry.unregister(&own_name, id);
            }
        });
        if registry.drain_instance(name, id).is_ok() {
            let is_draining = || {
                registry
                    .instance(name, id)
                    .is_none_or(|(row, _)| row.placement.is_draining)
            };
            self.cx.until_committed(is_draining).await;
        }
    }

    /// Whether `connection` has had a lease.
    pub(super) fn has_lease(&self, connection: ConnectionId) -> bool {
        self.leases.lock().was_granted(connection.0)
    }

    /// Ends the grants to `connection`, and returns the rest of its lease.
    pub(super) fn close_lease(&self, connection: ConnectionId) -> Duration {
        let until = self.leases.lock().remove(connection.0);
        until.map_or(Duration::ZERO, |it| it - Instant::now())
    }

    /// Whether the instance that has `token` has ended here, although the table lists it.
    pub(super) fn is_lingering(&self, token: &TokenDigest) -> bool {
        self.leases.lock().is_lingering(token)
    }

    /// Removes the instance that has `token`, because its command has exited.
    pub(super) async fn release_instance(
        &self,
        name: &Name,
        token: TokenDigest,
    ) -> Result<(), RegisterError> {
        let registry = &self.cx.registry;
        let mut rows = self.leases.lock().release(name, &token);
        for instance in self.cx.locals().present(name) {
            if instance.token.as_deref() == Some(&token)
                && self
                    .cx
                    .locals()
                    .release(name, instance.connection)
                    .is_some()
            {
                self.cx.cluster.fenced.insert(&instance.outbox);
                instance.outbox.close(CloseReason::Replaced);
                rows.push(instance.registration);
            }
        }
        for id in rows {
            registry.unregister(name, id);
        }
        let no_quorum = |_| RegisterError::Unavailable(RegistrationError::NoQuorum.to_string());
        registry.confirm().await.map_err(no_quorum)?;
        // The next registration must not find the row.
        let removed = async {
            loop {
                let seen = registry.routes().generation();
                match registry.find_token(name, &token) {
                    None => return Ok(()),
                    Some(key) if registry.absent_instances(name).contains(&key) => {
                        return registry.dismiss(name, &[key]).await.map_err(no_quorum);
                    }
                    Some((node, _)) if node != registry.node_id() => {
                        let text = "another node must release this instance";
                        return Err(RegisterError::Unavailable(text.to_owned()));
                    }
                    Some(_) => drop(timeout(POLL_INTERVAL, registry.routes().changed(seen)).await),
                }
            }
        };
        removed.await
    }

    /// The connected and the awaited instances of `name`, except pending successors.
    fn listed(&self, name: &Name) -> Vec<Registration> {
        let mut all = Vec::new();
        for domain in name.domains(self.cx.hosts()) {
            let listing = self.cx.registry.routes().listing(domain.as_str());
            let is_pending_successor = |row: &Registration| {
                let mut records = listing.seats.iter();
                records.any(|it| it.key() == (row.node, row.id) && it.seat.heir_to.is_some())
            };
            let awaited = listing.seats.iter().filter(|it| it.is_awaited);
            let rows = listing.rows.iter().filter(|it| !is_pending_successor(it));
            all.extend(rows.chain(awaited.map(|it| &it.registration)).cloned());
        }
        all
    }

    fn is_row_of(&self, row: &Registration, instance: &LocalInstance) -> bool {
        (row.node, row.id) == (self.cx.registry.node_id(), instance.registration)
    }

    /// The row of `instance`, unless it has to wait for another one. Under `standby` it also waits
    /// for an older instance that is draining.
    fn active_row(&self, instance: &LocalInstance) -> Option<Registration> {
        let mut rows = self.listed(&instance.name).into_iter();
        let is_own = |row: &Registration| self.is_row_of(row, instance);
        match instance.placement.policy {
            Policy::Standby => rows
                .min_by_key(|it| (it.rank.order, it.node, it.id))
                .filter(is_own),
            _ => rows.find(is_own),
        }
    }
}

/// Computes the permits of a connection whose client runs a command.
struct SupervisedConnection {
    owner: CommandLeases,
    instance: Arc<LocalInstance>,
}

impl Supervision for SupervisedConnection {
    fn permit(&self, is_moving: bool) -> Permit {
        let (owner, instance) = (&self.owner, &*self.instance);
        // Read the node's lease first, so that the table is at least as new.
        let kept_until = owner.cx.registry.keeps_rows_until(instance.hold);
        let Some(row) = owner.active_row(instance) else {
            return Permit::Denied;
        };
        if row.placement.is_draining && !owner.has_lease(instance.connection) {
            return Permit::Denied;
        }
        if row.placement.policy != Policy::Standby {
            return Permit::Unlimited;
        }
        let now = Instant::now();
        let wanted = if is_moving {
            instance.hold
        } else {
            LEASE_DURATION
        };
        let until = kept_until.map(|it| it.min(now + wanted));
        match until.filter(|until| now < *until && !instance.outbox.is_silent()) {
            Some(until) if owner.leases.lock().grant(instance.connection.0, now, until) => {
                Permit::Lease(until - now)
            }
            _ => Permit::Denied,
        }
    }

    fn permitted(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let routes = self.owner.cx.registry.routes();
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
        let domains = instance.name.domains(self.owner.cx.hosts());
        let started = domains
            .first()
            .map(|it| drain::start(&self.owner.cx, it.as_str(), instance.registration, limit));
        if started != Some(Ok(true)) {
            instance.outbox.close(CloseReason::Disconnected);
        }
    }
}
