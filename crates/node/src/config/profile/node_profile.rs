use switchyard_registry::{Findings, Profile, Setting};
use tokio_rustls::rustls::pki_types::UnixTime;

use super::settings;
use crate::config::Config;
use crate::tls::expiry::{self, CertificateFile};
use crate::version::VERSION_AND_COMMIT;

/// A node with the configuration that it runs with.
#[derive(Debug)]
pub(crate) struct NodeProfile {
    settings: Vec<Setting>,
    certificates: Vec<CertificateFile>,
    /// Why that configuration is not the one in the file.
    stale: Option<String>,
    /// A change of credentials that is half done.
    transition: Option<&'static str>,
}

impl NodeProfile {
    /// Of a node that runs with all that its file says, but for the keys that are `pending`.
    pub(crate) fn new(running: &Config, pending: &[&str]) -> Self {
        let keys = pending.join(", ");
        Self {
            settings: settings::of(running),
            certificates: running.certificates.clone(),
            stale: (!pending.is_empty())
                .then(|| format!("its configuration changed in {keys}, which needs a restart")),
            transition: transition(running),
        }
    }

    /// Of a node that has refused what its file says by now.
    pub(crate) fn not_reloaded(running: &Config) -> Self {
        let stale =
            "its last reload was refused, so it uses the previous configuration: see its log";
        Self {
            stale: Some(stale.to_owned()),
            ..Self::new(running, &[])
        }
    }
}

fn transition(config: &Config) -> Option<&'static str> {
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
