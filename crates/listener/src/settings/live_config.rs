//! The reloadable configuration of a running listener.

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use tokio::sync::watch;

use super::listener_config::{InstanceOptions, ListenerConfig};
use super::snapshot::{ComponentSettings, SettingsSnapshot};

/// The configuration of a running listener, replaced atomically and read without a lock.
#[derive(Debug)]
pub struct LiveConfig {
    snapshot: ArcSwap<SettingsSnapshot>,
    /// Signalled on every change.
    changes: watch::Sender<()>,
}

impl LiveConfig {
    pub(crate) fn new(config: ListenerConfig) -> Self {
        let snapshot =
            SettingsSnapshot::new(Arc::new(config), InstanceOptions::default(), Arc::default());
        Self {
            snapshot: ArcSwap::from_pointee(snapshot),
            changes: watch::Sender::default(),
        }
    }

    /// The settings of the latest reload. The guard must not be held across an `await`.
    pub(crate) fn snapshot(&self) -> Guard<Arc<SettingsSnapshot>> {
        self.snapshot.load()
    }

    /// The listener's current configuration.
    #[must_use]
    pub fn current(&self) -> Arc<ListenerConfig> {
        Arc::clone(&self.snapshot().listener.config)
    }

    /// Like [`Self::current`], as a guard.
    #[must_use]
    pub fn load(&self) -> Guard<Arc<ListenerConfig>> {
        Guard::from_inner(self.current())
    }

    /// The current options for instances.
    #[must_use]
    pub fn instance_options(&self) -> InstanceOptions {
        self.snapshot().listener.instances
    }

    /// Subscribes to later changes.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Replaces all settings, and notifies subscribers.
    pub(crate) fn publish(&self, snapshot: SettingsSnapshot) {
        self.snapshot.store(Arc::new(snapshot));
        self.changes.send_replace(());
    }

    /// Replaces only the listener's configuration.
    pub(crate) fn replace(&self, config: ListenerConfig) {
        let config = Arc::new(config);
        self.amend(|listener| listener.config = Arc::clone(&config));
    }

    /// Replaces only the listener's options for instances.
    pub(crate) fn set_instance_options(&self, options: InstanceOptions) {
        self.amend(|listener| listener.instances = options);
    }

    fn amend(&self, change: impl Fn(&mut ComponentSettings)) {
        self.snapshot.rcu(|old| {
            let mut listener = old.listener.clone();
            change(&mut listener);
            let declarations = Arc::clone(&old.declarations);
            SettingsSnapshot::new(listener.config, listener.instances, declarations)
        });
        self.changes.send_replace(());
    }
}
