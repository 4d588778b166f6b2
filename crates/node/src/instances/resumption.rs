//! Ends connections whose instances are expected back, and resumes instances by their tokens (contract C1, C3).

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::{CloseReason, ConnectionId, RegisterError, RegisterRequest, Suspension};
use switchyard_registry::{Name, RegistrationError, SeatRequest, Succession, TokenDigest, Vacancy};
use tokio::time::timeout;

use super::LocalInstance;
use super::context::{claim, millis};
use crate::router::resolver::DEPARTURE_TIMEOUT;
use crate::router::switch::Switch;

/// How long the instance of a broken connection is awaited. A client that is alive resumes much sooner.
const BROKEN_HOLD: Duration = Duration::from_secs(1);

impl Switch {
    /// Gives up the name of `connection`, and waits until the table awaits its instance. A client that reconnects any
    /// sooner would find its old connection listed.
    pub(super) async fn vacate(&self, name: &Name, connection: ConnectionId, why: Suspension) {
        // The command may still run, and an awaited row would not protect it: the table drops a draining one, and
        // any copy can continue one without a token.
        if self.has_lease(connection)
            && (why == Suspension::Reset || self.is_draining(name, connection))
        {
            return self.end_instance(name, connection).await;
        }
        let lease = self.close_lease(connection);
        let Some(instance) = self.locals().release(name, connection) else {
            return;
        };
        let (registry, id) = (self.registry(), instance.registration);
        let mut hold = instance.hold;
        if why == Suspension::Broken {
            self.dispatcher.fenced.insert(&instance.outbox);
            hold = hold.min(BROKEN_HOLD).max(lease);
        }
        registry.vacate(
            name,
            id,
            Vacancy::new(millis(hold), why != Suspension::Reset),
        );
        self.until_committed(|| registry.seat(name, id).is_none())
            .await;
    }

    /// Waits until the table shows a change, but not for long, and not without a quorum.
    pub(super) async fn until_committed(&self, is_committed: impl Fn() -> bool) {
        let registry = self.registry();
        let committed = async {
            loop {
                let seen = registry.routes().generation();
                if is_committed() {
                    return;
                }
                registry.routes().changed(seen).await;
            }
        };
        let mut quorum_lost = registry.quorum_lost();
        tokio::select! {
            _ = timeout(DEPARTURE_TIMEOUT, committed) => {}
            _ = quorum_lost.wait_for(|is_lost| *is_lost) => {}
        }
    }

    fn is_draining(&self, name: &Name, connection: ConnectionId) -> bool {
        self.locals().present(name).iter().any(|it| {
            let listed = self.registry().instance(name, it.registration);
            it.connection == connection && listed.is_some_and(|(row, _)| row.placement.is_draining)
        })
    }

    /// Registers `request` as the next connection of the instance that has `token`.
    pub(super) async fn resume_instance(
        &self,
        name: &Name,
        request: &RegisterRequest,
        source: IpAddr,
        token: TokenDigest,
    ) -> Result<Arc<LocalInstance>, RegisterError> {
        let registry = self.registry();
        let unavailable = |error: RegistrationError| RegisterError::Unavailable(error.to_string());
        for is_confirmed in [false, true] {
            if self.is_lingering(&token) {
                break;
            }
            // Only a current table may refuse the token, because that ends the component's stream.
            if is_confirmed && registry.confirm().await.is_err() {
                return Err(unavailable(RegistrationError::NoQuorum));
            }
            let Some(previous) = registry.find_token(name, &token) else {
                continue;
            };
            self.fence(name, &token);
            let seat = SeatRequest::new(source, Some(token), Succession::Resumes(previous));
            let instance = self.local_instance(name, request, Some(&seat));
            // It never replaces another copy, and may be accepted by another node.
            if self.locals().take(&instance).is_err() {
                return Err(RegisterError::Unavailable(format!(
                    "another instance of {} is connected to this node",
                    name.domain
                )));
            }
            let committed = self
                .register_row(&instance, request, claim(request).again(), Some(seat))
                .await;
            if committed.is_ok() && registry.seat(name, instance.registration).is_some() {
                return Ok(instance);
            }
            self.locals().release(name, request.connection);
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

    /// Ends this node's connection that has `token`. One on another node ends when that node reads the table.
    fn fence(&self, name: &Name, token: &TokenDigest) {
        for old in self.locals().present(name) {
            if old.token.as_deref() == Some(token)
                && self.locals().release(&old.name, old.connection).is_some()
            {
                self.dispatcher.fenced.insert(&old.outbox);
                let vacancy = Vacancy::new(millis(old.hold), true);
                self.registry().vacate(&old.name, old.registration, vacancy);
                old.outbox.close(CloseReason::Replaced);
            }
        }
    }
}
