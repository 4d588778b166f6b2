//! Turns the listener's calls into events of the lifecycle.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use switchyard_listener::{
    Admission, Arrival, CloseReason, Component, ConnectionId, ConnectorReport, Permit,
    PingStanding, RegisterError, RegisterRequest, Registrar, Resumption, Supervision, Suspension,
};
use switchyard_registry::RegistrationError;
use tokio::time::timeout;

use super::{Driver, Instances};
use crate::instances::LocalInstance;
use crate::instances::lifecycle::{Application, Intent, name_of};
use crate::timers::UPLINK_PATIENCE;

impl Instances {
    async fn close(&self, id: ConnectionId, why: Option<Suspension>) {
        let _departed = self.0.call(id, |it, cx| it.closed(id, why, cx)).await;
    }
}

impl Registrar for Instances {
    async fn admit(
        &self,
        request: RegisterRequest,
        arrival: Arrival,
    ) -> Result<Admission, RegisterError> {
        let (this, name) = (&self.0, name_of(&request.component));
        let intent = match &arrival.resumption {
            Some(Resumption::Enable(token)) => Intent::New(Some(token.digest())),
            Some(Resumption::Resume(token)) => Intent::Resume(token.digest()),
            Some(Resumption::Release(token)) => Intent::Release(token.digest()),
            None => Intent::New(None),
        };
        let is_resuming = matches!(intent, Intent::Resume(_));
        if matches!(intent, Intent::New(_) | Intent::Resume(_))
            && request.outbox.instance_options().rejoin
            && this.registry.has_valid_lease()
        {
            this.router.await_room_joins().await;
        }
        let refusal = match this.reservation(&name) {
            _ if matches!(intent, Intent::Release(_)) => None,
            Some(conflict) => Some(Err(conflict)),
            None if this.router.lacks_uplink(&name, is_resuming).await => {
                Some(Ok(Admission::UplinkDown))
            }
            None => None,
        };
        let previous = match intent {
            Intent::Resume(token) => this.registry.find_token(&name, &token).map(|it| it.0),
            _ => None,
        };
        let (connection, outbox) = (request.connection, Arc::clone(&request.outbox));
        let application = Application {
            request,
            source: arrival.source.to_canonical(),
            intent,
            runs_command: arrival.runs_command,
            refusal,
        };
        let outcome = this.call(connection, |it, cx| it.arrived(application, cx));
        let stopped = || RegisterError::Unavailable(RegistrationError::Stopped.to_string());
        let admission = outcome.await.map_err(|_| stopped())??;
        if matches!(admission, Admission::Plain | Admission::Resumable) {
            // Only now does this node's table have all that preceded the registration.
            if let Some(conflict) = this.reservation(&name) {
                let closed = this.call(connection, |it, cx| it.closed(connection, None, cx));
                let _departed = closed.await;
                return Err(conflict);
            }
            if !is_resuming {
                this.router.connected(&name, &outbox);
            }
            this.admitted(&name, connection, &outbox, previous);
        }
        Ok(admission)
    }

    async fn until_admissible(&self, component: &Component, arrival: &Arrival) {
        let name = name_of(component);
        let wait = |is_resuming| self.0.router.await_uplink(&name, is_resuming);
        let _gave_up = match &arrival.resumption {
            None => return wait(false).await,
            Some(Resumption::Release(_)) => return,
            Some(it) => timeout(UPLINK_PATIENCE, wait(matches!(it, Resumption::Resume(_)))).await,
        };
    }

    async fn until_turn(&self, arrival: &Arrival) -> Result<(), RegisterError> {
        if matches!(arrival.resumption, Some(Resumption::Release(_))) {
            return Ok(());
        }
        let is_resuming = matches!(arrival.resumption, Some(Resumption::Resume(_)));
        // A resumption goes first, because the hold of its instance is running.
        let room = self.0.registry.until_room(is_resuming).await;
        room.map_err(|error| RegisterError::Unavailable(error.to_string()))
    }

    async fn suspend(&self, _: &Component, id: ConnectionId, why: Suspension) {
        self.close(id, Some(why)).await;
    }

    async fn unregister(&self, _: &Component, id: ConnectionId) {
        self.close(id, None).await;
    }

    fn supervise(&self, _: &Component, id: ConnectionId) -> Option<Arc<dyn Supervision>> {
        let instance = self.0.cluster.locals.by_connection(id)?;
        Some(Arc::new(SupervisedConnection(
            Arc::clone(&self.0),
            instance,
        )))
    }

    fn is_isolated(&self) -> bool {
        self.0.registry.is_isolated()
    }

    fn lacks_quorum(&self) -> bool {
        self.0.registry.lacks_quorum_to_register()
    }

    async fn update_declarations(&self) -> Result<(), RegisterError> {
        let registry = &self.0.registry;
        let declared = registry.claims().declared();
        if !registry.has_valid_lease() || !declared.has_key() {
            let current = declared.until_current(registry.incarnation()).await;
            current.map_err(|error| RegisterError::Unavailable(error.to_string()))?;
        }
        declared.update();
        Ok(())
    }

    fn note_report(&self, report: ConnectorReport) {
        self.0.meters.note_report(report);
    }

    fn cluster_id(&self) -> Option<u64> {
        self.0.registry.cluster_id().map(|it| it.0)
    }

    fn has_several_instances(&self, component: &Component) -> bool {
        let cluster = &self.0.cluster;
        let domains = cluster.locals.domains_of(&name_of(component));
        let mut rows = domains
            .iter()
            .filter_map(|domain| cluster.topology.lookup(domain.as_str()));
        rows.any(|rows| rows.len() > 1)
    }

    async fn until_several_instances(&self, component: &Component, wanted: bool) {
        let cluster = &self.0.cluster;
        let changes = match wanted {
            true => &cluster.locals.by_domain,
            false => &cluster.last_siblings,
        };
        let mut watch = changes.watch(name_of(component).domain);
        while self.has_several_instances(component) != wanted {
            watch.rows_changed().await;
        }
    }

    fn has_instance_with(&self, component: &Component, standing: PingStanding) -> bool {
        let name = name_of(component);
        self.0
            .update(|it, cx| it.has_replacement(&name, standing, cx))
    }

    fn takes_traffic(&self, component: &Component, connection: ConnectionId) -> bool {
        self.0.router.takes_traffic(&name_of(component), connection)
    }
}

/// A connection whose client runs a command.
struct SupervisedConnection(Arc<Driver>, Arc<LocalInstance>);

impl Supervision for SupervisedConnection {
    fn permit(&self, is_moving: bool) -> Permit {
        let permit = self
            .0
            .read(|it, cx| it.permit(self.1.connection, is_moving, cx));
        if permit != Permit::Denied {
            self.1.outbox.meter().note_permit();
        }
        permit
    }

    fn permitted(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let Self(driver, instance) = self;
            let mut watch = driver
                .cluster
                .locals
                .by_domain
                .watch(instance.name.domain.clone());
            while self.permit(false) == Permit::Denied {
                watch.changed().await;
            }
        })
    }

    fn note_command(&self, is_starting: bool) {
        let Self(driver, instance) = self;
        driver.update(|it, cx| it.note_command(instance.connection, is_starting, cx));
    }

    fn drain(&self, limit: Duration) {
        tracing::info!(
            event = "instance_draining",
            domain = %self.1.name.domain,
            "A connector drains its instance"
        );
        if self
            .0
            .drain(&self.1, limit, "drained by its connector")
            .is_err()
        {
            self.1.outbox.close(CloseReason::Disconnected);
        }
    }
}
