//! Elects the node that connects to the server of an uplink (contract U1).

use std::sync::Arc;

use switchyard_listener::{ConnectionId, Outbox};
use switchyard_registry::{
    Claim, NewRegistration, Registration, RegistrationError, RegistrationId,
};

use crate::router::{Holder, Switch, Uplink};

/// This node's exclusive right to connect. Dropping it gives the right up.
pub(super) struct Turn {
    switch: Switch,
    uplink: Arc<Uplink>,
    id: RegistrationId,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum TurnError {
    #[error("another node has the connection")]
    Taken,
    #[error("{0}")]
    Refused(String),
}

/// Publishes an open connection until it is dropped. All nodes send the server's stanzas there.
pub(super) struct OpenUplink {
    switch: Switch,
    holder: Arc<Holder>,
}

impl Turn {
    /// Whether no node has the turn.
    pub(super) fn is_free(switch: &Switch, uplink: &Uplink) -> bool {
        switch
            .registry()
            .routes()
            .lookup(uplink.name.domain.as_str())
            .is_none()
    }

    pub(super) async fn until_free(switch: &Switch, uplink: &Uplink) {
        let routes = switch.registry().routes();
        loop {
            let seen = routes.generation();
            if Self::is_free(switch, uplink) {
                return;
            }
            routes.changed(seen).await;
        }
    }

    pub(super) async fn take(switch: &Switch, uplink: &Arc<Uplink>) -> Result<Self, TurnError> {
        let turn = Self {
            switch: switch.clone(),
            uplink: Arc::clone(uplink),
            id: switch.locals().next_registration(),
        };
        // No node sends to a hidden row.
        turn.register(turn.id, true).await?;
        Ok(turn)
    }

    /// Publishes `outbox`, after the server has accepted the connection.
    pub(super) async fn open(&self, outbox: &Arc<Outbox>) -> Result<OpenUplink, TurnError> {
        let registration = self.switch.locals().next_registration();
        let holder = Arc::new(Holder {
            name: self.uplink.name.clone(),
            connection: ConnectionId(0),
            registration,
            outbox: Arc::clone(outbox),
        });
        // Other nodes can send before the registration returns.
        self.switch.locals().announce(&holder);
        let open = OpenUplink {
            switch: self.switch.clone(),
            holder,
        };
        self.register(registration, false).await?;
        Ok(open)
    }

    async fn register(&self, id: RegistrationId, hidden: bool) -> Result<(), TurnError> {
        let (registry, name) = (self.switch.registry(), &self.uplink.name);
        let new = NewRegistration {
            name: name.clone(),
            id,
            hidden,
            internal: true,
            hold_ms: 0,
            claim: Claim::Exclusive,
        };
        let is_it = |row: &Registration| row.node == registry.node_id() && row.id == id;
        match registry.register(new).await {
            // Under `accept_local` a name can be registered on this node only, and other nodes would connect too.
            Ok(()) => match registry.routes().lookup(name.domain.as_str()) {
                Some(rows) if rows.iter().any(is_it) => Ok(()),
                _ => Err(TurnError::Refused("no cluster quorum".to_owned())),
            },
            Err(RegistrationError::Taken | RegistrationError::Superseded) => Err(TurnError::Taken),
            Err(error) => Err(TurnError::Refused(error.to_string())),
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.switch
            .registry()
            .unregister(&self.uplink.name, self.id);
    }
}

impl Drop for OpenUplink {
    fn drop(&mut self) {
        self.switch
            .registry()
            .unregister(&self.holder.name, self.holder.registration);
        self.switch.locals().withdraw(&self.holder);
    }
}
