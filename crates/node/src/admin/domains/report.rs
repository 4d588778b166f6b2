//! What is known about each node, and which domains their configurations name. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault};
use std::sync::Arc;

use fnv::FnvHasher;
use switchyard_registry::NodeId;

use crate::admin::verdict::proto::{
    ConfiguredDomain, ConfiguredDomains, DomainSymptoms, NodeSymptoms,
};
use crate::config::NodeConfig;

/// The latest report of one node. Clones share its parts.
#[derive(Debug, Clone, Default)]
pub(super) struct NodeReport {
    pub(super) version: u64,
    /// `None` if the node has not responded lately.
    pub(super) symptoms: Option<Arc<NodeSymptoms>>,
    /// `None` before the first report.
    pub(super) configuration: Option<Arc<ConfiguredDomains>>,
    /// The IP address of each instance at the last survey, by registration id.
    pub(super) machines: Arc<BTreeMap<u64, String>>,
}

/// The reports of all joined nodes.
#[derive(Debug, Default)]
pub(super) struct ClusterReports {
    pub(super) own: NodeReport,
    pub(super) peers: BTreeMap<NodeId, NodeReport>,
}

impl NodeReport {
    pub(super) fn configured(&self, domain: &str) -> Option<&ConfiguredDomain> {
        self.configuration.as_ref()?.domains.get(domain)
    }

    pub(super) fn symptoms_of(&self, domain: &str) -> Option<&DomainSymptoms> {
        self.symptoms.as_ref()?.domains.get(domain)
    }
}

impl NodeSymptoms {
    pub(super) fn of(&mut self, domain: &str) -> &mut DomainSymptoms {
        self.domains.entry(domain.to_owned()).or_default()
    }
}

impl ClusterReports {
    /// This node's report comes first.
    pub(super) fn all(&self) -> impl Iterator<Item = &NodeReport> {
        [&self.own].into_iter().chain(self.peers.values())
    }

    /// What this node's configuration says about `domain`, completed by what most others say. A
    /// stale file therefore neither hides a domain on its node, nor adds one on the others.
    pub(super) fn configured(&self, domain: &str) -> Option<ConfiguredDomain> {
        let peers = || {
            self.peers
                .values()
                .filter(|peer| peer.configuration.is_some())
        };
        let entries: Vec<_> = peers().filter_map(|peer| peer.configured(domain)).collect();
        let is_majority = |count: usize| 2 * count > peers().count();
        let common = entries
            .first()
            .copied()
            .filter(|_| is_majority(entries.len()));
        let mut configured = self.own.configured(domain).or(common)?.clone();
        for server in entries.iter().flat_map(|entry| &entry.servers) {
            let agreeing = entries
                .iter()
                .filter(|entry| entry.servers.contains(server));
            if !configured.servers.contains(server) && is_majority(agreeing.count()) {
                configured.servers.push(server.clone());
            }
        }
        Some(configured)
    }

    /// The domains that are [configured](Self::configured).
    pub(super) fn configured_names(&self) -> BTreeSet<String> {
        let files = self.all().filter_map(|node| node.configuration.as_ref());
        let mut names: BTreeSet<_> = files.flat_map(|file| file.domains.keys()).collect();
        names.retain(|name| self.configured(name).is_some());
        names.into_iter().cloned().collect()
    }
}

impl From<&NodeConfig> for ConfiguredDomains {
    fn from(config: &NodeConfig) -> Self {
        let names = config
            .expected_components()
            .map(|(name, _)| name.domain.to_string());
        let mut domains: BTreeMap<_, _> = names
            .map(|name| (name, ConfiguredDomain::default()))
            .collect();
        for component in &config.components {
            let entry = domains.entry(component.domain.to_string()).or_default();
            entry.copies = component.copies;
            entry.has_written_copies = component.has_written_copies;
        }
        for uplink in &config.uplinks {
            for (domain, _) in &uplink.value.domains {
                let server = uplink.value.server.to_string().to_ascii_lowercase();
                domains
                    .entry(domain.to_string())
                    .or_default()
                    .servers
                    .push(server);
            }
        }
        Self {
            digest: BuildHasherDefault::<FnvHasher>::default().hash_one(&domains),
            domains,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node whose file gives `irc` an uplink to `server`, or with "" lacks that domain.
    fn node(server: &str) -> NodeReport {
        let entry = ConfiguredDomain {
            servers: vec![server.to_owned()],
            ..ConfiguredDomain::default()
        };
        let domains = BTreeMap::from_iter((!server.is_empty()).then(|| ("irc".to_owned(), entry)));
        NodeReport {
            configuration: Some(Arc::new(ConfiguredDomains { digest: 0, domains })),
            ..NodeReport::default()
        }
    }

    #[test]
    fn contract_a9_one_stale_file_neither_hides_nor_adds_a_domain_or_an_uplink() {
        for (own, peers, expected) in [
            ("", &["a", "a"][..], Some("a")),
            ("", &["a"], Some("a")),
            ("", &["a", ""], None),
            ("a", &["", ""], Some("a")),
            ("a", &["a", "wrong"], Some("a")),
            ("wrong", &["a", "a"], Some("wrong a")),
        ] {
            let reports = ClusterReports {
                own: node(own),
                peers: (1..)
                    .map(NodeId)
                    .zip(peers.iter().copied().map(node))
                    .collect(),
            };
            let servers = reports
                .configured("irc")
                .map(|entry| entry.servers.join(" "));
            assert_eq!(servers.as_deref(), expected, "{own:?} {peers:?}");
            assert_eq!(reports.configured_names().len(), expected.iter().len());
        }
    }
}
