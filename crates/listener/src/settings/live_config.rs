//! The reloadable configuration of a running listener.

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use tokio::sync::watch;

use super::declarations::{ComponentSettings, Declarations};
use super::listener_config::{InstanceOptions, ListenerConfig};
use super::secrets::SecretSet;
use crate::guard::Secret;
use crate::xmpp::Component;

/// The configuration of a running listener, replaced atomically and read without a lock.
///
/// A connection keeps the configuration that it was accepted with ([`Self::current`]). Settings
/// that apply to open connections are read again through [`Self::load`] and [`Self::subscribe`].
#[derive(Debug)]
pub struct LiveConfig {
    current: ArcSwap<ListenerConfig>,
    instances: ArcSwap<InstanceOptions>,
    declarations: ArcSwap<Declarations>,
    /// Signalled on every change.
    changes: watch::Sender<()>,
}

impl LiveConfig {
    pub(crate) fn new(config: ListenerConfig) -> Self {
        Self {
            current: ArcSwap::from_pointee(config),
            instances: ArcSwap::default(),
            declarations: ArcSwap::default(),
            changes: watch::Sender::default(),
        }
    }

    /// An owned snapshot of the configuration.
    #[must_use]
    pub fn current(&self) -> Arc<ListenerConfig> {
        self.current.load_full()
    }

    /// A short-lived snapshot. It is cheaper than [`Self::current`], but must not be held across an
    /// `await`.
    #[must_use]
    pub fn load(&self) -> Guard<Arc<ListenerConfig>> {
        self.current.load()
    }

    /// The current options for instances.
    #[must_use]
    pub fn instance_options(&self) -> InstanceOptions {
        **self.instances.load()
    }

    pub(crate) fn set_instance_options(&self, options: InstanceOptions) {
        self.instances.store(Arc::new(options));
        self.changes.send_replace(());
    }

    pub(crate) fn declarations(&self) -> Guard<Arc<Declarations>> {
        self.declarations.load()
    }

    pub(crate) fn set_declarations(&self, declarations: Arc<Declarations>) {
        self.declarations.store(declarations);
        self.changes.send_replace(());
    }

    /// The current settings for `component`.
    pub(crate) fn settings_for(&self, component: &Component) -> ComponentSettings {
        self.declarations().resolve(component, &self.load())
    }

    /// Every secret with which some name can authenticate.
    pub(crate) fn all_secrets(&self) -> Vec<Secret> {
        let (config, declarations) = (self.load(), self.declarations());
        let sets = config.secrets.by_name().values();
        let sets = sets
            .chain(config.secrets.shared())
            .chain(declarations.secrets());
        sets.flat_map(SecretSet::secrets).cloned().collect()
    }

    /// Subscribes to later changes.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Replaces the configuration and notifies subscribers.
    pub(crate) fn replace(&self, config: ListenerConfig) {
        self.current.store(Arc::new(config));
        self.changes.send_replace(());
    }
}
