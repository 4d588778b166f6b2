//! The registry rows through which nodes coordinate an uplink. See docs/internals/uplinks.md.

use switchyard_registry::{
    Claim, ClusterVersion, Name, NewRegistration, Registration, RegistrationError, RegistrationId,
};

use crate::router::Switch;

/// Identifies a series of connections without a gap between them.
///
/// A row stores it in `hold_ms`, which has no other meaning for uplinks. Nodes below cluster version 3 store zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Epoch(u32);

impl Epoch {
    pub(super) const UNKNOWN: Self = Self(0);

    pub(super) fn random() -> Self {
        Self(fastrand::u32(1..))
    }

    pub(super) fn of(row: &Registration) -> Self {
        Self(row.hold_ms)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum RowError {
    #[error("another node has the connection")]
    Taken,
    #[error("{0}")]
    Refused(String),
}

/// An exclusive registration of this node. Dropping it restores the node's earlier row of that name, if any.
pub(super) struct Row {
    switch: Switch,
    name: Name,
    pub(super) id: RegistrationId,
}

impl Row {
    pub(super) fn new(switch: &Switch, name: Name) -> Self {
        Self {
            switch: switch.clone(),
            name,
            id: switch.locals().next_registration(),
        }
    }

    /// Registers a hidden row.
    pub(super) async fn reserve(&self, claim: Claim) -> Result<(), RowError> {
        self.register(claim, true, Epoch::UNKNOWN).await
    }

    /// Registers a visible row.
    pub(super) async fn publish(&self, claim: Claim, epoch: Epoch) -> Result<(), RowError> {
        self.register(claim, false, epoch).await
    }

    async fn register(&self, claim: Claim, hidden: bool, epoch: Epoch) -> Result<(), RowError> {
        let registry = self.switch.registry();
        let new = NewRegistration {
            name: self.name.clone(),
            id: self.id,
            hidden,
            internal: true,
            hold_ms: epoch.0,
            claim,
        };
        match registry.register(new).await {
            // Under `accept_local` a name can be registered on this node only, and other nodes would connect too.
            Ok(()) => match find(&self.switch, &self.name) {
                Some(row) if is_own(&self.switch, &row) && row.id == self.id => Ok(()),
                _ => Err(RowError::Refused("no cluster quorum".to_owned())),
            },
            Err(RegistrationError::Taken | RegistrationError::Superseded) => Err(RowError::Taken),
            Err(error) => Err(RowError::Refused(error.to_string())),
        }
    }
}

impl Drop for Row {
    fn drop(&mut self) {
        self.switch.registry().unregister(&self.name, self.id);
    }
}

/// Whether all members act on offers and notice when their uplink is taken over.
pub(super) fn supports_handover(switch: &Switch) -> bool {
    switch.registry().supports(ClusterVersion::V3)
}

pub(super) fn find(switch: &Switch, name: &Name) -> Option<Registration> {
    let rows = switch.registry().routes().lookup(name.domain.as_str())?;
    rows.first().cloned()
}

pub(super) fn is_own(switch: &Switch, row: &Registration) -> bool {
    row.node == switch.registry().node_id()
}

/// Whether `row` belongs to this node or to a node with an open link.
pub(super) fn is_reachable(switch: &Switch, row: &Registration) -> bool {
    let topology = &switch.domains().topology;
    is_own(switch, row) || topology.link(row).is_some_and(|link| link.is_open())
}

/// Repeats `check` whenever the table or a link changes, until it returns a value.
pub(super) async fn wait_for<T>(switch: &Switch, mut check: impl FnMut() -> Option<T>) -> T {
    let resolver = &switch.dispatcher.resolver;
    loop {
        let seen = resolver.generation();
        if let Some(found) = check() {
            return found;
        }
        resolver.changed(seen).await;
    }
}

pub(super) async fn wait_until(switch: &Switch, is_reached: impl Fn() -> bool) {
    wait_for(switch, || is_reached().then_some(())).await;
}
