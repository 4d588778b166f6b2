//! The secrets behind this cluster's dialback keys.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use switchyard_listener::{Claim, DialbackSecret};
use switchyard_registry::Registry;

/// The dialback secrets for local domains (contract F6): `s2s.shared`, or else one that each node
/// generates and publishes in the component table. Any node can therefore verify the keys of all.
pub(crate) struct DialbackKeys {
    registry: Registry,
    shared: ArcSwapOption<DialbackSecret>,
}

impl DialbackKeys {
    pub(crate) fn new(registry: Registry) -> Self {
        Self {
            registry,
            shared: ArcSwapOption::empty(),
        }
    }

    pub(super) fn set_shared(&self, shared: Option<&DialbackSecret>) {
        self.shared.store(shared.cloned().map(Arc::new));
    }

    /// The secret from which this node derives its keys.
    pub(super) fn secret(&self) -> DialbackSecret {
        match &*self.shared.load() {
            Some(shared) => DialbackSecret::clone(shared),
            None => DialbackSecret::new(self.registry.secret().as_ref()),
        }
    }

    /// Whether a node of this cluster generated the key of `claim`.
    pub(super) fn is_own_key(&self, claim: &Claim) -> bool {
        // A node that has no `s2s.shared` yet uses its own secret.
        let others = self.registry.secrets();
        let others = others.iter().filter(|secret| !secret.as_ref().is_empty());
        self.secret().has_made(claim)
            || others
                .map(|secret| DialbackSecret::new(secret.as_ref()))
                .any(|secret| secret.has_made(claim))
    }
}
