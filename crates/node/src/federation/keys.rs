use std::sync::Arc;

use arc_swap::ArcSwapOption;
use switchyard_listener::{Claim, DialbackSecret};
use switchyard_registry::Registry;

/// What our domains are proven by in dialback (contract F6): `s2s.shared`, or else a secret that each node makes and the
/// others know from the component table. So each node knows the keys of all.
pub(crate) struct Keys {
    registry: Registry,
    shared: ArcSwapOption<DialbackSecret>,
}

impl Keys {
    pub(crate) fn new(registry: Registry) -> Self {
        Self {
            registry,
            shared: ArcSwapOption::empty(),
        }
    }

    pub(super) fn set_shared(&self, shared: Option<&DialbackSecret>) {
        self.shared.store(shared.cloned().map(Arc::new));
    }

    /// What this node makes keys with.
    pub(super) fn secret(&self) -> DialbackSecret {
        match &*self.shared.load() {
            Some(shared) => DialbackSecret::clone(shared),
            None => DialbackSecret::new(self.registry.secret().as_ref()),
        }
    }

    /// Whether a node of this cluster has made the key of `claim`.
    pub(super) fn is_own_key(&self, claim: &Claim) -> bool {
        // A node whose file says something else, or nothing yet, makes its own.
        let others = self.registry.secrets();
        let others = others.iter().filter(|secret| !secret.as_ref().is_empty());
        self.secret().has_made(claim)
            || others
                .map(|secret| DialbackSecret::new(secret.as_ref()))
                .any(|secret| secret.has_made(claim))
    }
}
