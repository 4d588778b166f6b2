//! Elects the node that connects to the server of an uplink (contract U1).

use std::sync::Arc;

use switchyard_listener::{ConnectionId, Outbox};
use switchyard_registry::Claim;

use super::rows::{self, Epoch, Row, RowError};
use crate::router::{LocalInstance, Switch, Uplink};

/// This node's exclusive right to connect. Dropping it gives the right up.
pub(super) struct Turn {
    switch: Switch,
    uplink: Arc<Uplink>,
    _row: Row,
}

/// Publishes an open connection until it is dropped. All nodes send the server's stanzas there.
pub(super) struct OpenUplink {
    switch: Switch,
    holder: Arc<LocalInstance>,
    row: Row,
}

impl Turn {
    pub(super) async fn take(
        switch: &Switch,
        uplink: &Arc<Uplink>,
        claim: Claim,
    ) -> Result<Self, RowError> {
        let row = Row::new(switch, uplink.name.clone());
        // No node sends to a hidden row.
        row.reserve(claim).await?;
        Ok(Self {
            switch: switch.clone(),
            uplink: Arc::clone(uplink),
            _row: row,
        })
    }

    /// Publishes `outbox`, after the server has accepted the connection.
    pub(super) async fn open(
        &self,
        outbox: &Arc<Outbox>,
        epoch: Epoch,
    ) -> Result<OpenUplink, RowError> {
        let row = Row::new(&self.switch, self.uplink.name.clone());
        let name = self.uplink.name.clone();
        let holder = LocalInstance::new(name, ConnectionId(0), row.id, Arc::clone(outbox));
        let holder = Arc::new(holder);
        // Other nodes can send before the registration returns.
        self.switch.locals().announce(&holder);
        let open = OpenUplink {
            switch: self.switch.clone(),
            holder,
            row,
        };
        open.row.publish(Claim::Exclusive, epoch).await?;
        Ok(open)
    }

    /// Waits until another node has the turn.
    pub(super) async fn lost(&self) {
        let Self { switch, uplink, .. } = self;
        let is_lost =
            || rows::find(switch, &uplink.name).is_some_and(|row| !rows::is_own(switch, &row));
        rows::wait_until(switch, is_lost).await;
    }
}

impl Drop for OpenUplink {
    fn drop(&mut self) {
        self.switch.locals().withdraw(&self.holder);
    }
}
