use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::{DomainPatterns, ListenerConfig, ListenerHandle};
use switchyard_registry::{DomainKey, Name};

use super::node::WaitingLimits;
use super::parser::{FromFiles, Snapshot};
use super::{
    Api, COMPONENT_KEYS, Cluster, ClusterTls, ComponentListener, Disco, GENERAL_KEYS, General,
    Http, Log, NodeSection, RegistrySection, ServerListener, Uplink,
};
use crate::federation::{Reach, Settings};
use crate::tls::ClusterCa;
use crate::tls::expiry::CertificateFile;

/// A whole configuration, validated.
#[derive(Debug, Clone)]
pub(crate) struct Config {
    /// `[general]`
    pub(crate) general: General,
    /// `[log]`
    pub(crate) log: Log,
    /// `[node]`
    pub(crate) node: NodeSection,
    /// `[cluster]`; `None`: a cluster of one.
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
    /// `[s2s]`; `None`: no federation.
    pub(crate) s2s: Option<FromFiles<Settings>>,
    /// `[[listen.s2s]]`
    pub(crate) servers: Vec<ServerListener>,
    /// `[[uplink]]`
    pub(crate) uplinks: Vec<FromFiles<Uplink>>,
    /// `[modules.mod_disco]`
    pub(crate) disco: Disco,
    /// The certificates that all of these sections name.
    pub(crate) certificates: Vec<CertificateFile>,
    /// The text and the files that it was made from.
    pub(crate) snapshot: Arc<Snapshot>,
}

impl Config {
    /// TLS between nodes, if they use it.
    pub(crate) fn cluster_tls(&self) -> Option<&ClusterTls> {
        self.cluster.as_ref()?.tls.as_ref()
    }

    /// The CA of the cluster secret, if there is one.
    pub(crate) fn cluster_ca(&self) -> Option<&ClusterCa> {
        self.cluster_tls()?.ca()
    }

    /// What the listener crate needs to serve each of the listeners.
    pub(crate) fn listener_configs(&self) -> impl Iterator<Item = ListenerConfig> {
        let hosts: Arc<[_]> = self.general.hosts.clone().into();
        self.ports().map(move |config| ListenerConfig {
            hosts: Arc::clone(&hosts),
            ..config.clone()
        })
    }

    /// Gives `listener` the options for instances that are configured for its address.
    pub(crate) fn set_instance_options(&self, listener: &ListenerHandle) {
        let mut listeners = self.listeners.iter();
        if let Some(found) = listeners.find(|it| it.config.address == listener.address()) {
            listener.set_instance_options(found.instances);
        }
    }

    /// The ports for components, and those for servers.
    pub(crate) fn ports(&self) -> impl Iterator<Item = &ListenerConfig> {
        let components = self.listeners.iter().map(|listener| &listener.config);
        components.chain(self.servers.iter().map(|listener| &listener.config))
    }

    /// How servers of elsewhere are dealt with, if there is any federation.
    pub(crate) fn federation(&self) -> Option<Settings> {
        let settings = self.s2s.as_ref()?.value.clone();
        let own = self
            .servers
            .iter()
            .map(|listener| listener.config.address.ip());
        let reach = Reach::of(own);
        Some(Settings { reach, ..settings })
    }

    /// The names that the configuration mentions one by one: their components are expected, for so many milliseconds
    /// (contract P1).
    pub(crate) fn expected(&self) -> impl Iterator<Item = (Name, u32)> {
        let hold = |hold: Duration| u32::try_from(hold.as_millis()).unwrap_or(u32::MAX);
        let uplinks = self.uplinks.iter().flat_map(|uplink| &uplink.value.domains);
        let uplinks = uplinks.map(move |(domain, _)| {
            let name = Name::of_domain(DomainKey::prepared(domain.clone()));
            (name, hold(ListenerConfig::HOLD))
        });
        // Behind them: where a listener says for how long, that counts.
        let listeners = self.listeners.iter().flat_map(move |listener| {
            let hold = hold(listener.config.hold);
            let declared = listener.config.domains.iter();
            let declared = declared.flat_map(DomainPatterns::names).cloned();
            let declared = declared.chain(listener.secrets.names().cloned());
            declared.flat_map(move |domain| {
                let domain = DomainKey::prepared(domain);
                [Name::of_domain(domain.clone()), Name::of_prefix(domain)].map(|name| (name, hold))
            })
        });
        uplinks.chain(listeners)
    }

    /// Takes what cannot change while a node runs from `running`.
    pub(crate) fn keep_restart_only_settings(&mut self, running: &Self) {
        // Whoever adds a section has to say here whether it can change while a node runs.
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
            s2s: _,
            servers,
            uplinks: _,
            disco: _,
            certificates,
            snapshot: _,
        } = self;
        GENERAL_KEYS.keep_running(general, &running.general);
        node.clone_from(&running.node);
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
        registry.clone_from(&running.registry);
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
