//! The validated configuration, and the settings that other modules derive from it.

use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::{Declarations, DomainPatterns, ListenerConfig, ListenerHandle};
use switchyard_registry::{DomainKey, Name};

use super::node::WaitingLimits;
use super::parser::{ConfigSnapshot, FromFiles};
use super::{
    Api, COMPONENT_KEYS, Cluster, ClusterTls, ComponentListener, DeclaredComponent, Disco,
    GENERAL_KEYS, General, Http, Log, NODE_KEYS, NodeSection, REGISTRY_KEYS, RegistrySection,
    ServerListener, UplinkSection,
};
use crate::federation::{AddressScope, FederationSettings};
use crate::tls::ClusterCa;
use crate::tls::expiry::CertificateFile;

/// A complete, validated configuration.
#[derive(Debug, Clone)]
pub(crate) struct NodeConfig {
    /// `[general]`
    pub(crate) general: General,
    /// `[log]`
    pub(crate) log: Log,
    /// `[node]`
    pub(crate) node: NodeSection,
    /// `[cluster]`; `None`: a standalone node.
    pub(crate) cluster: Option<Cluster>,
    /// `[registry]`
    pub(crate) registry: RegistrySection,
    /// `[api]`
    pub(crate) api: Api,
    /// `[http]`; `None`: not served.
    pub(crate) http: Option<Http>,
    /// `[waiting]`
    pub(crate) waiting: WaitingLimits,
    /// `[[listen.component]]`
    pub(crate) listeners: Vec<ComponentListener>,
    /// `[[component]]`
    pub(crate) components: Vec<DeclaredComponent>,
    /// `[s2s]`; `None`: no federation.
    pub(crate) s2s: Option<FromFiles<FederationSettings>>,
    /// `[[listen.s2s]]`
    pub(crate) servers: Vec<ServerListener>,
    /// `[[uplink]]`, followed by the uplinks of `components`.
    pub(crate) uplinks: Vec<FromFiles<UplinkSection>>,
    /// `[modules.mod_disco]`
    pub(crate) disco: Disco,
    /// The certificate files of all sections, for expiry checks.
    pub(crate) certificates: Vec<CertificateFile>,
    /// The text and file contents that this configuration was parsed from.
    pub(crate) snapshot: Arc<ConfigSnapshot>,
}

impl NodeConfig {
    /// TLS between nodes, if they use it.
    pub(crate) fn cluster_tls(&self) -> Option<&ClusterTls> {
        self.cluster.as_ref()?.tls.as_ref()
    }

    /// The CA of the cluster secret, if there is one.
    pub(crate) fn cluster_ca(&self) -> Option<&ClusterCa> {
        self.cluster_tls()?.ca()
    }

    /// The settings of every component and s2s listener, with `general.hosts` filled in.
    pub(crate) fn listener_configs(&self) -> impl Iterator<Item = ListenerConfig> {
        let hosts: Arc<[_]> = self.general.hosts.clone().into();
        self.ports().map(move |config| ListenerConfig {
            hosts: Arc::clone(&hosts),
            ..config.clone()
        })
    }

    /// Gives the listener of `handle` all its settings in one step, if this configuration has it.
    pub(crate) fn configure_listener(
        &self,
        handle: &ListenerHandle,
        declarations: &Arc<Declarations>,
    ) {
        let is_own = |config: &ListenerConfig| config.address == handle.address();
        if let Some(config) = self.listener_configs().find(is_own) {
            // An s2s listener has no components.
            let declarations = config.servers.is_none().then(|| Arc::clone(declarations));
            handle.reload(config, declarations.unwrap_or_default());
        }
    }

    /// The component listeners, followed by the s2s listeners.
    pub(crate) fn ports(&self) -> impl Iterator<Item = &ListenerConfig> {
        let components = self.listeners.iter().map(|listener| &listener.config);
        components.chain(self.servers.iter().map(|listener| &listener.config))
    }

    /// The federation settings, or `None` if federation is off.
    pub(crate) fn federation(&self) -> Option<FederationSettings> {
        let settings = self.s2s.as_ref()?.value.clone();
        let own = self
            .servers
            .iter()
            .map(|listener| listener.config.address.ip());
        let reach = AddressScope::of(own);
        Some(FederationSettings {
            address_scope: reach,
            ..settings
        })
    }

    /// The component names that the configuration lists explicitly, each with its `hold` in
    /// milliseconds. Stanzas for these names are queued even before the component connects
    /// (contract P1).
    pub(crate) fn expected_components(&self) -> impl Iterator<Item = (Name, u32)> {
        let hold = |hold: Duration| u32::try_from(hold.as_millis()).unwrap_or(u32::MAX);
        let uplinks = self.uplinks.iter().flat_map(|uplink| &uplink.value.domains);
        let uplinks = uplinks.map(move |(domain, _)| {
            let name = Name::of_domain(DomainKey::prepared(domain.clone()));
            (name, hold(ListenerConfig::HOLD))
        });
        let listed = self.listeners.iter().flat_map(|listener| {
            let names = listener
                .config
                .domains
                .iter()
                .flat_map(DomainPatterns::names);
            let names = names.chain(listener.secrets.names());
            names.map(|name| (name, listener.config.hold))
        });
        let declared = (self.components.iter()).map(|it| (&it.domain, it.declaration.hold));
        // A later `hold` overrides an earlier one.
        uplinks.chain(listed.chain(declared).flat_map(move |(domain, time)| {
            let domain = DomainKey::prepared(domain.clone());
            [Name::of_domain(domain.clone()), Name::of_prefix(domain)]
                .map(|name| (name, hold(time)))
        }))
    }

    /// Resets every setting that needs a restart to its value in `running`.
    pub(crate) fn keep_restart_only_settings(&mut self, running: &Self) {
        // No `..` here: a new section must not compile until it is classified as live or
        // restart-only.
        let Self {
            general,
            log: _,
            node,
            cluster,
            registry,
            api,
            http,
            waiting,
            listeners,
            components: _,
            s2s: _,
            servers,
            uplinks: _,
            disco: _,
            certificates,
            snapshot: _,
        } = self;
        GENERAL_KEYS.keep_running(general, &running.general);
        NODE_KEYS.keep_running(node, &running.node);
        let mut keep_certificates = |section: &str| {
            let is_kept = |file: &CertificateFile| file.key.starts_with(section);
            certificates.retain(|file| !is_kept(file));
            certificates.extend(
                running
                    .certificates
                    .iter()
                    .filter(|file| is_kept(file))
                    .cloned(),
            );
        };
        let tls = cluster.take().and_then(|cluster| cluster.tls);
        cluster.clone_from(&running.cluster);
        if let Some(cluster) = cluster
            && cluster.tls.is_some()
            && tls.is_some()
        {
            cluster.tls = tls;
        } else {
            keep_certificates("cluster.");
        }
        REGISTRY_KEYS.keep_running(registry, &running.registry);
        if !api.has_same_port(&running.api) {
            api.clone_from(&running.api);
            keep_certificates("api.");
        }
        http.clone_from(&running.http);
        *waiting = running.waiting;
        let components = listeners.iter_mut().map(|listener| &mut listener.config);
        for config in components.chain(servers.iter_mut().map(|listener| &mut listener.config)) {
            let mut others = running.ports();
            if let Some(running) = others.find(|running| running.address == config.address) {
                // These include the keys of s2s listeners.
                COMPONENT_KEYS.keep_running(config, running);
            }
        }
    }
}
