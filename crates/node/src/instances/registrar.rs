//! Registers component names on this node and resolves conflicts over them (contract R3, R5, S8).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use switchyard_listener::{
    Admission, Arrival, CloseReason, Component, ConflictBehaviour, ConnectionId, RegisterError,
    RegisterRequest, Registrar, Resumption, Supervision, Suspension,
};
use switchyard_registry::{
    Claim, InstanceRequest, Loss, Name, Policy, Registration, RegistrationError, RegistrationId,
    Succession,
};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::Instant;

use super::context::{InstanceContext, claim, name, placement};
use super::kick_damper::{Damping, KickDamper};
use super::local_components::Superseded;
use super::local_instance::LocalInstance;
use super::silence::SilenceCheck;
use super::supervision::{self, CommandLeases};
use super::{drain, resumption, succession};
use crate::telemetry::meters::{ConnectionKind, Meters};
use crate::telemetry::metrics::Count;

/// Registers this node's component connections as instances, and ends them.
pub(crate) struct Instances {
    cx: InstanceContext,
    leases: CommandLeases,
    silence: SilenceCheck,
    damper: Mutex<KickDamper>,
    meters: Arc<Meters>,
    /// Kicks that were delayed because two connections compete for a name (contract S8).
    pub(crate) damped_kicks: Count,
    /// Components whose name another node has taken (contract S8).
    pub(crate) names_lost: Count,
}

impl Instances {
    pub(crate) fn new(cx: InstanceContext, meters: Arc<Meters>) -> Arc<Self> {
        Arc::new(Self {
            leases: CommandLeases::new(cx.clone()),
            silence: SilenceCheck::new(cx.clone()),
            cx,
            damper: Mutex::default(),
            meters,
            damped_kicks: Count::default(),
            names_lost: Count::default(),
        })
    }

    /// See [`drain::start`].
    pub(crate) fn drain(
        &self,
        domain: &str,
        id: RegistrationId,
        limit: Duration,
    ) -> Result<bool, RegistrationError> {
        drain::start(&self.cx, domain, id, limit)
    }

    /// Ends the connections of this node's instances of `domain`. False: there is none.
    pub(crate) fn disconnect(&self, domain: &str) -> bool {
        let instances = self.cx.locals().all_at(domain);
        instances
            .iter()
            .filter(|it| it.outbox.close(CloseReason::Disconnected))
            .count()
            > 0
    }

    /// Whether this node has a responsive instance of `domain`.
    pub(crate) fn has_responsive_instance(&self, domain: &str) -> bool {
        self.silence.has_responsive_instance(domain)
    }

    /// Closes the connections that lose their names to other nodes, until the registry ends. Also
    /// refreshes routes when the lease ends or returns, because `standby` depends on it.
    pub(crate) async fn handle_name_losses(self: Arc<Self>, mut losses: UnboundedReceiver<Loss>) {
        let mut incarnation = self.cx.registry.incarnation();
        loop {
            tokio::select! {
                loss = losses.recv() => match loss {
                    Some(loss) => self.on_name_lost(&loss),
                    None => return,
                },
                Ok(()) = incarnation.changed() => self.cx.cluster.invalidate(),
            }
        }
    }
}

impl Registrar for Instances {
    async fn register(&self, request: RegisterRequest) -> Result<(), RegisterError> {
        self.connect_instance(&request, None).await.map(drop)
    }

    async fn admit(
        &self,
        mut request: RegisterRequest,
        arrival: Arrival,
    ) -> Result<Admission, RegisterError> {
        if let Some(Resumption::Release(token)) = &arrival.resumption {
            let name = name(&request.component);
            self.leases.release_instance(&name, token.digest()).await?;
            return Ok(Admission::Released);
        }
        if arrival.runs_command {
            request.hold = supervision::hold(&request);
        }
        self.connect_instance(&request, Some(&arrival)).await
    }

    fn supervise(
        &self,
        component: &Component,
        connection: ConnectionId,
    ) -> Option<Arc<dyn Supervision>> {
        self.leases.supervision(&name(component), connection)
    }

    fn is_isolated(&self) -> bool {
        *self.cx.registry.quorum_lost().borrow()
    }

    async fn suspend(&self, component: &Component, connection: ConnectionId, why: Suspension) {
        resumption::suspend(&self.cx, &self.leases, &name(component), connection, why).await;
    }

    fn has_other_instance(&self, component: &Component) -> bool {
        self.silence.has_responsive_replacement(&name(component))
    }

    async fn unregister(&self, component: &Component, connection: ConnectionId) {
        self.leases.end_instance(&name(component), connection).await;
    }
}

impl Instances {
    async fn connect_instance(
        &self,
        request: &RegisterRequest,
        arrival: Option<&Arrival>,
    ) -> Result<Admission, RegisterError> {
        let name = name(&request.component);
        self.refuse_served_hosts(&name)?;
        if arrival.is_some() && self.cx.router.lacks_uplink(&name).await {
            return Ok(Admission::UplinkDown);
        }
        if self.check_policy(&name, request).is_err() {
            // The table may still list instances that have left.
            let _revision = self.cx.registry.confirm().await;
            self.check_policy(&name, request)?;
        }
        let supervised = arrival.filter(|it| it.runs_command);
        let supervised = supervised.map(|it| match it.resumption {
            Some(Resumption::Resume(_)) => (true, Duration::ZERO),
            _ => (false, self.leases.kick_delay(&name, request)),
        });
        let source = arrival.map(|it| it.source.to_canonical());
        let instance = match (source, arrival.and_then(|it| it.resumption.as_ref())) {
            (Some(source), Some(Resumption::Resume(token))) => {
                resumption::resume_instance(
                    &self.cx,
                    &self.leases,
                    &name,
                    request,
                    source,
                    token.digest(),
                )
                .await?
            }
            (source, resumption) => {
                let token = match resumption {
                    Some(Resumption::Enable(token)) => Some(token.digest()),
                    _ => None,
                };
                let record = match source {
                    Some(source) if placement(request).policy != Policy::Local => {
                        Some(InstanceRequest::new(
                            source,
                            token,
                            succession::find(&self.cx, &name, source).await,
                        ))
                    }
                    Some(source) if token.is_some() => {
                        Some(InstanceRequest::new(source, token, Succession::Any))
                    }
                    _ => None,
                };
                self.acquire_name(name.clone(), request, record).await?
            }
        };
        if let Some((is_resumed, delay)) = supervised {
            instance.runs_command.store(true, Ordering::Relaxed);
            self.leases.open_lease(&instance, is_resumed, delay);
        }
        let domain = request.component.domain.as_str();
        self.meters
            .add(ConnectionKind::Component, domain, None, &request.outbox);
        let record = self
            .cx
            .registry
            .instance_record(&name, instance.registration);
        if record.is_some_and(|it| it.heir_to.is_some()) {
            succession::watch_predecessor(&self.cx, instance);
        }
        Ok(match record.and_then(|it| it.token) {
            Some(_) => Admission::Resumable,
            None => Admission::Plain,
        })
    }

    async fn acquire_name(
        &self,
        name: Name,
        request: &RegisterRequest,
        record: Option<InstanceRequest>,
    ) -> Result<Arc<LocalInstance>, RegisterError> {
        // The row of a dead node does not conflict with its own successor.
        if !record.is_some_and(|it| matches!(it.succession, Succession::Replaces(_))) {
            self.check_remote_conflict(&name, request).await?;
        }
        loop {
            let instance = self.cx.local_instance(&name, request, record.as_ref());
            let Err(present) = self.cx.locals().take(&instance) else {
                let committed = self.commit(&instance, request, record).await;
                if committed.is_err() {
                    self.cx.locals().release(&name, request.connection);
                }
                return committed.map(|()| instance);
            };
            self.check_policy(&name, request)?;
            if request.conflict == ConflictBehaviour::Disconnect {
                return Err(local_conflict_error(&name, &present));
            }
            self.wait_before_kick(&name, request.deadline).await;
            // The conflicting instances may have ended or been kicked during the wait.
            if present
                .iter()
                .any(|instance| self.cx.locals().has(instance))
            {
                return self.take_over(&name, request, record).await;
            }
        }
    }

    /// Refuses a served host, unless the routing chain tries components first.
    fn refuse_served_hosts(&self, name: &Name) -> Result<(), RegisterError> {
        let mut domains = name.domains(self.cx.hosts()).into_iter();
        let served = domains.find(|domain| self.cx.router.is_reserved(domain.as_str()));
        served.map_or(Ok(()), |domain| {
            let text = format!("{domain} is served by the router itself");
            Err(RegisterError::Conflict(text))
        })
    }

    /// Refuses an instance whose policy differs from that of the connected ones (contract B1).
    fn check_policy(&self, name: &Name, request: &RegisterRequest) -> Result<(), RegisterError> {
        let (registry, wanted) = (&self.cx.registry, placement(request).policy);
        let mut policies: Vec<_> = self
            .cx
            .locals()
            .present(name)
            .iter()
            .map(|it| it.placement.policy)
            .collect();
        for domain in name.domains(self.cx.hosts()) {
            let rows = registry
                .routes()
                .lookup(domain.as_str())
                .unwrap_or_default();
            policies.extend(
                rows.iter()
                    .filter(|it| it.node != registry.node_id())
                    .map(|it| it.placement.policy),
            );
        }
        policies.into_iter().find(|it| *it != wanted).map_or(Ok(()), |other| {
            Err(RegisterError::Conflict(format!(
                "the connected instances of {} use balance = {other}, but this listener has balance = {wanted}",
                name.domain
            )))
        })
    }

    /// Resolves known conflicts with other nodes before the registration is proposed. A connection
    /// that will be refused must never have the name on this node, because local stanzas would be
    /// routed to it and lost.
    async fn check_remote_conflict(
        &self,
        name: &Name,
        request: &RegisterRequest,
    ) -> Result<(), RegisterError> {
        let claim = claim(request);
        if !self.has_remote_conflict(name, claim) {
            return Ok(());
        }
        if claim == Claim::TakeOver {
            self.wait_before_kick(name, request.deadline).await;
            return Ok(());
        }
        // This node's table may still list an instance that has left. Without a quorum, that cannot
        // be checked.
        let is_confirmed = self.cx.registry.confirm().await.is_ok();
        if is_confirmed && self.has_remote_conflict(name, claim) {
            return Err(remote_conflict_error(name));
        }
        Ok(())
    }

    /// Whether other nodes hold `name` in a way that excludes `claim`, as far as this node knows.
    fn has_remote_conflict(&self, name: &Name, claim: Claim) -> bool {
        let own = self.cx.registry.node_id();
        let denies =
            |route: &Registration| route.node != own && (claim.is_exclusive() || route.exclusive);
        let domains = name.domains(self.cx.hosts());
        let mut routes = domains
            .iter()
            .filter_map(|it| self.cx.registry.routes().lookup(it.as_str()));
        routes.any(|routes| routes.iter().any(denies))
    }

    async fn commit(
        &self,
        instance: &LocalInstance,
        request: &RegisterRequest,
        record: Option<InstanceRequest>,
    ) -> Result<(), RegisterError> {
        let committed = self
            .cx
            .register_row(instance, request, claim(request), record)
            .await;
        if committed == Err(RegistrationError::Taken) {
            self.check_policy(&instance.name, request)?;
        }
        committed.map_err(|error| match error {
            RegistrationError::Superseded => replaced_error(),
            // The takeover was committed, and another one has already displaced it.
            RegistrationError::Taken if claim(request) == Claim::TakeOver => replaced_error(),
            RegistrationError::Taken => remote_conflict_error(&instance.name),
            other => RegisterError::Unavailable(other.to_string()),
        })
    }

    /// Takes the name over on this node (contract S8, `kick_old`). It commits in the cluster first,
    /// so that the old connections survive if there is no quorum (contract R6).
    async fn take_over(
        &self,
        name: &Name,
        request: &RegisterRequest,
        record: Option<InstanceRequest>,
    ) -> Result<Arc<LocalInstance>, RegisterError> {
        let instance = self.cx.local_instance(name, request, record.as_ref());
        self.cx.locals().announce(&instance);
        let mut takeover = Takeover {
            cx: &self.cx,
            instance: &instance,
            is_done: false,
        };
        self.commit(&instance, request, record).await?;
        // A later registration may have taken one domain of the name. The other domains then stay
        // with their current instances.
        let superseded = self.cx.locals().supersede(&instance);
        let former = superseded.map_err(|Superseded| replaced_error())?;
        takeover.is_done = true;
        for former in former {
            let registry = &self.cx.registry;
            registry.unregister(&former.name, former.registration);
            former.outbox.close(CloseReason::Replaced);
        }
        // Another node may have taken the name before the local index listed this instance.
        if !self.cx.registry.holds(name, instance.registration) {
            self.close_displaced(name, instance.registration);
            return Err(replaced_error());
        }
        Ok(Arc::clone(&instance))
    }

    /// Backs off if the name is in a kick loop, and then counts the kick. A connection that ends
    /// during the wait kicks nobody, and is not counted.
    async fn wait_before_kick(&self, name: &Name, deadline: Instant) {
        let domains = name.domains(self.cx.hosts());
        let now = Instant::now();
        let damping = self.damper.lock().next_kick(&domains, now, deadline - now);
        if !damping.delay.is_zero() {
            self.delay_kick(name, damping).await;
        }
        self.damper.lock().record(&domains, Instant::now());
    }

    async fn delay_kick(&self, name: &Name, damping: Damping) {
        self.damped_kicks.add(1);
        if damping.should_log {
            tracing::warn!(
                event = "kick_loop",
                domain = %name.domain,
                kicks = damping.kicks,
                delay_ms = damping.delay.as_millis(),
                "Connections kick each other, slowing them down"
            );
        }
        tokio::time::sleep(damping.delay).await;
    }

    fn on_name_lost(&self, loss: &Loss) {
        let own = self.cx.registry.node_id();
        // Kicks by this node are counted before they happen.
        if loss.by != Some(own) {
            let domains = loss.name.domains(self.cx.hosts());
            self.damper.lock().record(&domains, Instant::now());
        }
        if loss.node == own
            && let Some(instance) = self.close_displaced(&loss.name, loss.registration)
            // Nobody took the name, so the instance has resumed on another node.
            && instance.token.is_some()
            && loss.by.is_none()
        {
            self.cx.cluster.fenced.insert(&instance.outbox);
        }
    }

    /// Removes the instance that has `name` under `registration`, if any, so that it gets no more
    /// stanzas, and closes its connection.
    fn close_displaced(
        &self,
        name: &Name,
        registration: RegistrationId,
    ) -> Option<Arc<LocalInstance>> {
        let instance = self.cx.locals().release_registration(name, registration)?;
        self.names_lost.add(1);
        tracing::debug!(domain = %name.domain, "Another node has the name, closing its connection here");
        instance.outbox.close(CloseReason::Replaced);
        Some(instance)
    }
}

/// Guards a pending takeover of a name.
struct Takeover<'a> {
    cx: &'a InstanceContext,
    instance: &'a Arc<LocalInstance>,
    is_done: bool,
}

impl Drop for Takeover<'_> {
    /// Rolls back a failed or cancelled takeover, so that the previous instances keep the name.
    fn drop(&mut self) {
        if !self.is_done {
            self.cx.locals().withdraw(self.instance);
            let LocalInstance {
                name, registration, ..
            } = &**self.instance;
            self.cx.registry.unregister(name, *registration);
        }
    }
}

/// The error names the conflicting registration if its form differs, as with a prefix (contract
/// R4).
fn local_conflict_error(name: &Name, present: &[Arc<LocalInstance>]) -> RegisterError {
    let other = present.iter().find(|instance| instance.name != *name);
    let other = other.map_or_else(String::new, |instance| format!(" as {}", instance.name));
    RegisterError::Conflict(format!(
        "{} is already connected to this node{other}",
        name.domain
    ))
}

fn remote_conflict_error(name: &Name) -> RegisterError {
    RegisterError::Conflict(format!(
        "{} is already connected to another node",
        name.domain
    ))
}

fn replaced_error() -> RegisterError {
    RegisterError::Conflict("Replaced by new connection".to_owned())
}
