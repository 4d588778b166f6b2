//! Reloads the configuration on SIGHUP (contract A4), and applies changed TLS files without a
//! signal.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, anyhow, bail};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use switchyard_listener::system::{self, spawn_blocking};
use switchyard_listener::{Listener, ListenerConfig};
use switchyard_registry::Registry;
use tokio::time::timeout;

use super::descriptors::ServerReserve;
use super::ports::{ComponentPorts, purpose};
use super::renewal::{CertificateRenewal, CertificateWatcher};
use super::security::PortSecurity;
use super::settings;
use crate::admin::domains::DomainMonitor;
use crate::config::profile::NodeProfile;
use crate::config::{self, ConfigChanges, FileChange, NodeConfig};
use crate::federation::Federation;
use crate::logging::Logging;
use crate::router::Switch;
use crate::telemetry::metrics::MetricsRegistry;
use crate::uplink::UplinkManager;

/// How long a reload waits until the other nodes can know its declarations.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(1);

/// Reloads a running node's configuration. It applies all reloadable settings, or none on an error.
pub(super) struct Reloader {
    /// The configuration file.
    pub(super) file: PathBuf,
    /// The configuration in force.
    pub(super) running: NodeConfig,
    pub(super) ports: Arc<ComponentPorts>,
    pub(super) descriptors: ServerReserve,
    pub(super) registry: Registry,
    pub(super) switch: Switch,
    pub(super) federation: Arc<Federation>,
    pub(super) uplinks: Arc<UplinkManager>,
    pub(super) domains: Arc<DomainMonitor>,
    pub(super) logging: Logging,
    pub(super) security: PortSecurity,
    pub(super) counters: Arc<ReloadCounters>,
    pub(super) watcher: CertificateWatcher,
    /// Changed keys that need a restart; `None`: the last reload was refused.
    pub(super) pending: Option<Vec<String>>,
}

impl Reloader {
    pub(super) fn counters(&self) -> &Arc<ReloadCounters> {
        &self.counters
    }

    /// Reads the file again. On an error, logs it, keeps the old configuration and returns false.
    pub(super) async fn reload(&mut self) -> bool {
        let outcome = self.try_reload().await;
        match &outcome {
            Ok(()) => self.counters.note_success(),
            Err(error) => {
                for line in format!("{error:#}").lines() {
                    tracing::error!(event = "config_error", "{line}");
                }
                self.pending = None;
                self.publish_profile();
                let file = self.file.display();
                tracing::error!(
                    event = "config_reload_failed",
                    %file,
                    "Configuration not reloaded: kept the old configuration"
                );
                self.counters.note_failure();
            }
        }
        outcome.is_ok()
    }

    async fn try_reload(&mut self) -> anyhow::Result<()> {
        let (file, running) = (self.file.clone(), self.running.clone());
        let (loaded, changes) = spawn_blocking(move || config::reload(&file, &running))
            .await
            .context("reading the configuration failed")??;
        for warning in &loaded.warnings {
            tracing::warn!(event = "config_warning", "{warning}");
        }
        let new = loaded.config;
        self.security.save_owner_token(&new).await?;
        let added = self.bind_added(&new)?;
        self.descriptors.reload(&new)?;
        self.apply(&new, added).await;
        self.running = new;
        self.pending = Some(changes.pending.iter().map(ToString::to_string).collect());
        self.publish_profile();
        self.set_rejected(Vec::new());
        let _best_effort =
            timeout(PUBLISH_TIMEOUT, self.registry.claims().declared().flush()).await;
        self.report(&changes);
        Ok(())
    }

    /// Waits for changed TLS files, to be passed to [`Self::renew`]. Cancel-safe.
    pub(super) async fn certificates_changed(&mut self) -> Vec<FileChange> {
        self.watcher.changed(&self.running.snapshot).await
    }

    /// Uses the changed files for new connections, as far as they are valid.
    pub(super) async fn renew(&mut self, changes: Vec<FileChange>) {
        let (file, running) = (self.file.clone(), self.running.clone());
        let Ok(renewal) =
            spawn_blocking(move || CertificateRenewal::new(&file, running, &changes)).await
        else {
            return;
        };
        if !renewal.applied.is_empty() {
            // First, so that `apply` finds the uplinks unchanged and leaves them connected.
            self.uplinks
                .renew(&self.running.uplinks, &renewal.config.uplinks);
            self.apply(&renewal.config, Vec::new()).await;
            self.running = renewal.config;
            self.publish_profile();
        }
        for change in &renewal.applied {
            tracing::info!(
                event = "tls_reloaded",
                files = change.to_string(),
                "TLS files reloaded"
            );
        }
        for (_, reason) in &renewal.rejected {
            tracing::warn!(
                event = "tls_reload_failed",
                reason,
                "Changed TLS files cannot be loaded: the previous ones stay in use"
            );
        }
        self.set_rejected(
            renewal
                .rejected
                .into_iter()
                .map(|(change, _)| change)
                .collect(),
        );
    }

    fn set_rejected(&mut self, changes: Vec<FileChange>) {
        self.counters.set_rejected_certificates(changes.len());
        self.watcher.set_rejected(changes);
    }

    fn publish_profile(&self) {
        let profile = match &self.pending {
            Some(keys) => {
                let keys: Vec<_> = keys.iter().map(String::as_str).collect();
                NodeProfile::new(&self.running, &keys)
            }
            None => NodeProfile::not_reloaded(&self.running),
        };
        self.registry.set_profile(Arc::new(profile));
    }

    /// Binds every new address before anything changes.
    fn bind_added(&self, new: &NodeConfig) -> anyhow::Result<Vec<Listener>> {
        for config in new.listener_configs() {
            let mut running = self.running.ports();
            let same = running.find(|running| running.address == config.address);
            if same.is_some_and(|same| same.servers.is_some() != config.servers.is_some()) {
                let address = config.address;
                bail!(
                    "{address} cannot change between [[listen.component]] and [[listen.s2s]] at once: reload without it \
                     first"
                );
            }
        }
        let bound = new.listener_configs().filter(|config| {
            let mut running = self.running.ports();
            !running.any(|running| running.address == config.address)
        });
        bound.map(|config| self.bind(config)).collect()
    }

    fn bind(&self, config: ListenerConfig) -> anyhow::Result<Listener> {
        let address = config.address;
        let mut running = self.running.ports().map(|running| running.address);
        let same_port = running.find(|running| running.port() == address.port());
        Listener::bind(config).map_err(|error| {
            let error = anyhow::Error::from(error);
            match same_port {
                Some(same_port) => anyhow!(
                    "{error:#}: the listener on {same_port} may hold the port: reload without \
                     it first, then with the one on {address}"
                ),
                None => error,
            }
        })
    }

    async fn apply(&self, new: &NodeConfig, added: Vec<Listener>) {
        self.logging.set(new);
        self.security.reload(new);
        self.switch.set_disco(new.disco.clone());
        let added_handles = added.iter().map(Listener::handle);
        let handles = self.ports.handles().into_iter().chain(added_handles);
        settings::declare(new, &self.switch, handles);
        (self.switch.dispatcher.rejoin).set_limit(new.node.join_limit());
        self.federation.set_settings(new.federation());
        self.uplinks.set(&new.uplinks);
        self.domains.configure(new);
        for handle in self.ports.handles() {
            let address = handle.address();
            if new.ports().all(|config| config.address != address) {
                self.ports.remove(address).await;
            }
        }
        for listener in added {
            let address = listener.local_addr();
            let purpose = purpose(&listener);
            tracing::info!(event = "listening", %address, purpose, "Listening");
            self.ports.serve(listener);
        }
    }

    fn report(&self, changes: &ConfigChanges) {
        let file = self.file.display();
        for key in &changes.pending {
            tracing::warn!(
                event = "config_restart_needed",
                "{file}: \"{key}\" has changed, which needs a restart"
            );
        }
        match changes.live.is_empty() {
            true => tracing::info!(
                event = "config_reloaded",
                "Configuration reloaded, nothing has changed"
            ),
            false => {
                let changed = changes.live.join("; ");
                tracing::info!(event = "config_reloaded", changed, "Configuration reloaded");
            }
        }
    }
}

type OutcomeLabel = [(&'static str, &'static str); 1];

const APPLIED: OutcomeLabel = [("outcome", "applied")];
const REFUSED: OutcomeLabel = [("outcome", "refused")];

/// The metrics of reloads and certificate renewals.
#[derive(Debug)]
pub(super) struct ReloadCounters {
    reloads: Family<OutcomeLabel, Counter>,
    is_successful: Gauge,
    /// Unix time, in seconds, at which the present configuration was read.
    last_success: Gauge<u64, AtomicU64>,
    rejected_certificates: Gauge<u64, AtomicU64>,
}

impl Default for ReloadCounters {
    fn default() -> Self {
        let counters = Self {
            reloads: Family::default(),
            is_successful: Gauge::default(),
            last_success: Gauge::default(),
            rejected_certificates: Gauge::default(),
        };
        // Prometheus sees no increase in a series that first appears at 1.
        for outcome in [APPLIED, REFUSED] {
            counters.reloads.get_or_create(&outcome).inc_by(0);
        }
        counters.note_read();
        counters
    }
}

impl ReloadCounters {
    /// Records an applied reload.
    pub(super) fn note_success(&self) {
        self.note_read();
        self.reloads.get_or_create(&APPLIED).inc();
    }

    /// Records a refused reload.
    pub(super) fn note_failure(&self) {
        self.is_successful.set(0);
        self.reloads.get_or_create(&REFUSED).inc();
    }

    /// Sets the number of groups of changed TLS files that cannot be loaded.
    pub(super) fn set_rejected_certificates(&self, count: usize) {
        self.rejected_certificates.set(count as u64);
    }

    pub(super) fn add_to(&self, metrics: &mut MetricsRegistry) {
        let help =
            "Sets of changed TLS files that cannot be loaded; their previous contents stay in use";
        metrics.register(
            "certificate_changes_rejected",
            help,
            self.rejected_certificates.clone(),
        );
        let help = "Configuration reloads, by outcome";
        metrics.register("config_reloads", help, self.reloads.clone());
        let help = "0 if the last reload was refused: the node runs with an older configuration than its file";
        metrics.register(
            "config_last_reload_successful",
            help,
            self.is_successful.clone(),
        );
        let help = "Unix time at which the present configuration was read";
        metrics.register(
            "config_last_success_timestamp_seconds",
            help,
            self.last_success.clone(),
        );
    }

    fn note_read(&self) {
        self.is_successful.set(1);
        self.last_success.set(
            system::now()
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default()
                .as_secs(),
        );
    }
}
