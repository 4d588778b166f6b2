//! The settings of one connection, and which of them a reload changes.

use std::sync::Arc;

use super::access::AccessRule;
use super::listener_config::{ConflictBehaviour, InstanceOptions, ListenerConfig};
use super::live_config::LiveConfig;
use super::snapshot::ComponentSettings;
use crate::xmpp::Component;

/// The settings of one connection.
///
/// How a key is read decides its *Reload* column in the reference. [`Self::fixed`] gives *new*.
/// A method that calls [`Self::live`] gives *yes*, and so does [`Self::must_register_again`].
#[derive(Debug)]
pub(crate) struct ConnectionSettings {
    listener: Arc<LiveConfig>,
    /// `None` for a server, and until a component's stream names its domain.
    component: Option<Component>,
    fixed: ComponentSettings,
}

impl ConnectionSettings {
    /// The current settings of `listener` for a connection without a name.
    pub(crate) fn of_listener(listener: Arc<LiveConfig>) -> Arc<Self> {
        let fixed = listener.snapshot().listener.clone();
        Arc::new(Self {
            listener,
            component: None,
            fixed,
        })
    }

    /// The current settings of `listener` for `component`. A connection resolves them when its header
    /// names a domain, because the response announces limits. It does so again after the handshake,
    /// when the node knows what the others declare.
    pub(crate) fn resolve(listener: &Arc<LiveConfig>, component: &Component) -> Arc<Self> {
        Arc::new(Self {
            listener: Arc::clone(listener),
            component: Some(component.clone()),
            fixed: listener.snapshot().resolve(component),
        })
    }

    /// The values that the connection keeps until it ends.
    pub(crate) const fn fixed(&self) -> &Arc<ListenerConfig> {
        &self.fixed.config
    }

    /// Reads a value of the latest reload.
    fn live<T>(&self, read: impl FnOnce(&ComponentSettings) -> T) -> T {
        let snapshot = self.listener.snapshot();
        read(snapshot.declared_as(self.fixed.declared.as_ref()))
    }

    pub(crate) const fn is_declared(&self) -> bool {
        self.fixed.declared.is_some()
    }

    /// The rule on who may send to the component, or `None` if all may.
    pub(crate) fn access(&self) -> Option<Arc<AccessRule>> {
        self.live(|latest| {
            let rule = &latest.config.access;
            (!rule.admits_all()).then(|| Arc::clone(rule))
        })
    }

    pub(crate) fn checks_from(&self) -> bool {
        self.live(|latest| latest.config.check_from)
    }

    pub(crate) fn is_federated(&self) -> bool {
        self.live(|latest| latest.config.s2s)
    }

    pub(crate) fn flood_rate(&self) -> Option<u64> {
        self.live(|latest| latest.config.flood_rate)
    }

    /// The options for pings are live. `rejoin` is fixed, because a record of joins is complete
    /// only if it covers the whole connection.
    pub(crate) fn instance_options(&self) -> InstanceOptions {
        InstanceOptions {
            rejoin: self.fixed.config.instances.rejoin,
            ..self.live(|latest| latest.config.instances)
        }
    }

    /// Whether the JID `raw` is at a declared name other than that of this connection.
    pub(crate) fn is_reserved_for_another(&self, raw: &[u8]) -> bool {
        let snapshot = self.listener.snapshot();
        let declarations = &snapshot.declarations;
        declarations.is_reserved_for_another(raw, self.component.as_ref(), snapshot.hosts())
    }

    /// Whether `latest` contradicts what the connection's registration records.
    pub(crate) fn must_register_again(&self, latest: &ComponentSettings) -> bool {
        let (old, new) = (&self.fixed.config, &latest.config);
        // An exclusive registration would keep out the copies that the table now allows.
        let is_opened_up = new.conflict == ConflictBehaviour::Share && old.conflict != new.conflict;
        latest.declared != self.fixed.declared
            || new.s2s != old.s2s
            || self.is_declared() && (new.balance != old.balance || is_opened_up)
    }
}
