//! What a node reports about itself for the cluster status (contract A6): its version, warnings and
//! cluster-wide settings.

use switchyard_listener::DialbackSecret;
use switchyard_registry::{Findings, Profile, Setting};
use tokio_rustls::rustls::pki_types::UnixTime;

use super::{
    Bootstrap, COMPONENT_KEYS, Cluster, DISCO_KEYS, GENERAL_KEYS, INSTANCE_KEYS, NODE_KEYS,
    NodeConfig, OUTGOING_KEYS, REGISTRY_KEYS, SERVER_KEYS, UplinkSection, list, set,
};
use crate::federation::{FederationPolicy, FederationSettings};
use crate::tls::expiry::{self, CertificateFile};
use crate::version::VERSION_AND_COMMIT;

/// The status report for the configuration that a node is running.
#[derive(Debug)]
pub(crate) struct NodeProfile {
    settings: Vec<Setting>,
    certificates: Vec<CertificateFile>,
    /// Why the running configuration differs from the file, if it does.
    stale: Option<String>,
    /// The warning for an unfinished rotation of credentials.
    transition: Option<&'static str>,
}

impl NodeProfile {
    /// The profile of a node that has applied its file, except for the `pending` keys, which need a
    /// restart.
    pub(crate) fn new(running: &NodeConfig, pending: &[&str]) -> Self {
        let keys = pending.join(", ");
        Self {
            settings: cluster_wide_settings(running),
            certificates: running.certificates.clone(),
            stale: (!pending.is_empty())
                .then(|| format!("its configuration changed in {keys}, which needs a restart")),
            transition: transition(running),
        }
    }

    /// The profile of a node whose last reload failed.
    pub(crate) fn not_reloaded(running: &NodeConfig) -> Self {
        let stale =
            "its last reload was refused, so it uses the previous configuration: see its log";
        Self {
            stale: Some(stale.to_owned()),
            ..Self::new(running, &[])
        }
    }
}

fn transition(config: &NodeConfig) -> Option<&'static str> {
    let tls = config.cluster_tls()?;
    if tls.ca()?.ids().len() > 1 {
        Some("it accepts two cluster secrets: once all nodes do, remove the old one")
    } else if tls.files.is_some() {
        Some(
            "it accepts both the cluster secret and [cluster.tls]: once all nodes do, remove one of them",
        )
    } else {
        None
    }
}

impl Profile for NodeProfile {
    fn version(&self) -> &str {
        VERSION_AND_COMMIT
    }

    fn settings(&self) -> &[Setting] {
        &self.settings
    }

    fn findings(&self) -> Findings {
        let mut findings = expiry::findings(&self.certificates, UnixTime::now().as_secs());
        findings.warnings.extend(self.stale.clone());
        findings.warnings.extend(self.transition.map(str::to_owned));
        findings
    }
}

/// The settings that must be equal on all nodes, because a component or a stanza would otherwise be
/// treated differently from node to node. Addresses, files and machine-specific tuning are
/// excluded.
///
/// Nodes of other versions compare these texts, so a key must keep its format or get a new name.
fn cluster_wide_settings(config: &NodeConfig) -> Vec<Setting> {
    let federates = if config.s2s.is_some() {
        "it on"
    } else {
        "it off"
    };
    let mut settings = REGISTRY_KEYS.settings("registry.", &config.registry);
    settings.push(Setting::shown("s2s", federates));
    settings.extend(NODE_KEYS.settings("node.", &config.node));
    settings.extend(GENERAL_KEYS.settings("general.", &config.general));
    settings.extend(config.cluster.iter().flat_map(cluster));
    settings.extend(DISCO_KEYS.settings("modules.mod_disco.", &config.disco));
    settings.extend(config.s2s.iter().flat_map(|it| s2s(&it.value)));
    let written = config.uplinks.iter().map(|it| &it.value);
    settings.extend(uplinks(written.filter(|it| !it.is_declared)));
    let declared = config.components.iter().map(|it| &it.domain);
    settings.push(Setting::shown("component", set(declared)));
    settings.extend(config.components.iter().flat_map(|it| it.settings()));
    for (position, listener) in (1..).zip(&config.listeners) {
        let keys = COMPONENT_KEYS.settings("", &listener.config).into_iter();
        let keys = keys.chain(INSTANCE_KEYS.settings("", &listener.config.instances));
        let port = listener.config.address.port();
        settings.extend(keys.map(|key| key.of_listener("listen.component", position, port)));
    }
    for (position, listener) in (1..).zip(&config.servers) {
        let keys = SERVER_KEYS.settings("", &listener.config).into_iter();
        let port = listener.config.address.port();
        settings.extend(keys.map(|key| key.of_listener("listen.s2s", position, port)));
    }
    settings
}

fn cluster(cluster: &Cluster) -> Vec<Setting> {
    let timings = cluster.timings;
    let min_timeout = timings.election_max + timings.election_min;
    let max_timeout = timings.election_max * 2;
    let mut settings = vec![
        Setting::shown("cluster.voters", cluster.voters),
        Setting::shown("cluster.lease", timings.lease.as_millis()),
        Setting::shown("cluster.heartbeat", timings.heartbeat.as_millis()),
        Setting::shown("cluster.election_timeout_min", min_timeout.as_millis()),
        Setting::shown("cluster.election_timeout_max", max_timeout.as_millis()),
    ];
    // While a second credential is configured, nodes with different new secrets still connect. The
    // mismatch would show only after that credential is removed.
    if let Some(tls) = &cluster.tls
        && let Some(ca) = tls.ca()
    {
        let ids = set(ca.ids().iter().map(|id| format!("CA {id}")));
        if ca.ids().len() > 1 {
            settings.push(Setting::shown("the pair of cluster secrets", ids));
        } else if tls.files.is_some() {
            settings.push(Setting::shown("the cluster secret", ids));
        }
    }
    if let Bootstrap::Members(members) = &cluster.bootstrap {
        let members = members
            .iter()
            .map(|it| format!("{}={}", it.name, it.address));
        settings.push(Setting::shown("cluster.members", list(members)));
    }
    settings
}

fn s2s(s2s: &FederationSettings) -> Vec<Setting> {
    let access = |allows: bool| if allows { "allow" } else { "deny" };
    let hosts = |policy: &FederationPolicy| {
        set(policy
            .hosts
            .iter()
            .map(|(host, allows)| format!("{host}={}", access(*allows))))
    };
    let overrides = s2s
        .policy
        .overrides()
        .map(|(name, it)| format!("{name}={} ({})", access(!it.denies), hosts(it)));
    let shared = s2s.shared.as_ref().map_or("", DialbackSecret::expose);
    let mut settings = vec![
        Setting::shown("s2s.default_policy", access(!s2s.policy.denies)),
        Setting::shown("s2s.host_policy", hosts(&s2s.policy)),
        Setting::shown("host_config.s2s", set(overrides)),
        Setting::hidden("s2s.shared", shared),
    ];
    settings.extend(OUTGOING_KEYS.settings("s2s.outgoing.", s2s));
    settings
}

fn uplinks<'a>(uplinks: impl Iterator<Item = &'a UplinkSection>) -> Vec<Setting> {
    let (mut settings, mut names) = (Vec::new(), Vec::new());
    for uplink in uplinks {
        let server = uplink.server.to_string().to_ascii_lowercase();
        for (domain, _) in &uplink.domains {
            let name = format!("{domain} at {server}");
            settings.extend(uplink.settings(&name));
            names.push(name);
        }
    }
    settings.push(Setting::shown("uplink", set(names)));
    settings
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use switchyard_registry::NodeSecret;

    use crate::{config, golden};

    #[test]
    fn golden_settings_keep_their_text() {
        let text = include_str!("../../../../tests/golden/settings.toml");
        let config = config::parse(Path::new("n.toml"), text).unwrap().config;
        let key = NodeSecret::new(b"key");
        let actual: String = super::cluster_wide_settings(&config)
            .iter()
            .map(|it| it.describe(&key) + "\n")
            .collect();
        let before = String::from_utf8(golden::read("settings.txt", actual.as_bytes())).unwrap();
        for line in before.lines() {
            assert!(
                actual.lines().any(|it| it == line),
                "no {line} in\n{actual}"
            );
        }
    }
}
