//! The reloadable configuration of a running listener.

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use tokio::sync::watch;

use super::listener_config::ListenerConfig;
use super::snapshot::SettingsSnapshot;

/// The configuration of a running listener, replaced atomically and read without a lock.
#[derive(Debug)]
pub struct LiveConfig {
    snapshot: ArcSwap<SettingsSnapshot>,
    /// Signalled on every change.
    changes: watch::Sender<()>,
}

impl LiveConfig {
    pub(crate) fn new(config: ListenerConfig) -> Self {
        let snapshot = SettingsSnapshot::new(Arc::new(config), Arc::default());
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
}
