//! TLS between nodes: `[cluster.tls]`, `cluster.secret_file`, `cluster.secret_env` and
//! `cluster.certificate_names`.

use std::hash::DefaultHasher;
use std::sync::Arc;

use switchyard_listener::tls::rustls::pki_types::ServerName;
use switchyard_registry::certificate_has_name;
use toml::de::DeValue;

use crate::config::parser::{
    ConfigValue, FromFiles, Parsed, Section, secret_env, secret_file, string,
};
use crate::config::tls::{AcceptVersion1, read_cas, read_identity};
use crate::tls::{ClusterCa, ClusterSecret, NodeCertificate, PeerFiles, PeerTls};

/// Mutual TLS between nodes (contract A2): from a secret, from `[cluster.tls]`, or from both while
/// a cluster moves from one to the other.
#[derive(Debug, Clone)]
pub(crate) struct ClusterTls {
    pub(crate) peers: PeerTls,
    pub(crate) files: Option<FromFiles<PeerFiles>>,
    pub(crate) from_secret: Option<Arc<NodeCertificate>>,
}

impl ClusterTls {
    /// Whether `cluster` has any TLS keys, valid or not.
    pub(super) fn is_configured(cluster: &Section<'_>) -> bool {
        cluster.has("tls") || has_secret(cluster)
    }

    /// Reads the TLS keys of `cluster` for the node called `node_name`, which peers reach at
    /// `hosts`. `None` if there are none, or an error has been reported.
    pub(super) fn read(
        cluster: &mut Section<'_>,
        node_name: Option<&str>,
        hosts: Vec<String>,
    ) -> Option<Self> {
        let from_secret = read_certificate(cluster, node_name, hosts);
        if has_secret(cluster) {
            let shared = cluster.diagnostics().cluster_certificate();
            shared.get_or_init(|| from_secret.clone());
        }
        let files = cluster
            .section("tls")
            .and_then(|tls| FromFiles::read(tls, |tls, digest| read_keys(tls, digest, node_name)));
        if files.is_none() && from_secret.is_none() {
            return None;
        }
        let peers = PeerTls::new(files.as_ref().map(|it| &it.value), from_secret.as_ref());
        Some(Self {
            peers: cluster.accept_at_key("tls", peers)?,
            files,
            from_secret,
        })
    }

    /// The CA of the secret, if there is one.
    pub(crate) fn ca(&self) -> Option<&ClusterCa> {
        Some(self.from_secret.as_ref()?.ca())
    }
}

impl PartialEq for ClusterTls {
    fn eq(&self, other: &Self) -> bool {
        self.files == other.files && self.from_secret == other.from_secret
    }
}

impl Eq for ClusterTls {}

/// Reads `[cluster.tls]`.
fn read_keys(
    section: &mut Section<'_>,
    digest: &mut DefaultHasher,
    node_name: Option<&str>,
) -> Option<PeerFiles> {
    let own = read_identity(section, AcceptVersion1::Never, digest);
    section.require("cacertfile");
    let cas = read_cas(section, digest);
    let identity = own?;
    let names = identity.dns_names();
    if let Some(node_name) = node_name
        && !certificate_has_name(&names, node_name)
    {
        let found = match names.as_slice() {
            [] => "has no DNS name".to_owned(),
            names => format!("is for {}", names.join(", ")),
        };
        let message = format!(
            "the certificate {found}: it must carry the DNS name {node_name}, which is \
             node.name (switchyard cluster certs makes such certificates)"
        );
        section.error_at_key("certfile", &message);
    }
    let (anchors, revoked) = cas?;
    let tls = PeerFiles::new(identity, &anchors, &revoked);
    let tls = tls.map_err(|error| section.error_at_key("certfile", &error.to_string()));
    let tls = tls.ok()?;
    if let Err(error) = tls.check_crls() {
        let message = format!(
            "cannot check this node's certificate for revocation ({error}): each CA in cacertfile \
             needs an unexpired CRL"
        );
        section.error_at_key("crl_files", &message);
    }
    Some(tls)
}

const FILE: &str = "secret_file";
const ENV: &str = "secret_env";
const NAMES: &str = "certificate_names";

/// Whether `section` names a secret, valid or not.
pub(super) fn has_secret(section: &Section<'_>) -> bool {
    section.has(FILE) || section.has(ENV)
}

/// The certificate of the node called `node`, which peers reach at `hosts`. `None` if there is no
/// secret, or an error has been reported.
fn read_certificate(
    section: &mut Section<'_>,
    node: Option<&str>,
    hosts: Vec<String>,
) -> Option<Arc<NodeCertificate>> {
    let names = section.list(NAMES, certificate_name).unwrap_or_default();
    let (key, value) = match (section.value(FILE), section.value(ENV)) {
        (Some(file), None) => (FILE, file),
        (None, Some(variable)) => (ENV, variable),
        (Some(_), Some(_)) => {
            section.error_at_key(ENV, "secret_file is also set: keep only one of them");
            return None;
        }
        (None, None) => {
            if section.has(NAMES) {
                section.error_at_key(NAMES, "needs secret_file or secret_env");
            }
            return None;
        }
    };
    let secrets = section.accept(key, secrets(section, key, value))?;
    let ca = section.accept_at_key(key, ClusterCa::derive(&secrets))?;
    let hosts = hosts.into_iter().chain(names.into_iter().map(|it| it.1));
    let certificate = section.accept_at_key(key, NodeCertificate::new(ca, node?, hosts))?;
    Some(Arc::new(certificate))
}

fn secrets(section: &Section<'_>, key: &str, value: ConfigValue<'_>) -> Parsed<Vec<ClusterSecret>> {
    let read = |value: ConfigValue<'_>| {
        let secret = match key {
            FILE => secret_file(key, section, value),
            _ => secret_env(section, value),
        };
        ClusterSecret::new(&secret?).or_else(|error| value.reject(error))
    };
    match value.get() {
        DeValue::Array(elements) if (1..=2).contains(&elements.len()) => {
            elements.iter().map(|it| read(value.part(it))).collect()
        }
        DeValue::Array(_) => value.reject("expected one secret, or two during a rotation"),
        _ => Ok(vec![read(value)?]),
    }
}

fn certificate_name(value: ConfigValue<'_>) -> Parsed<String> {
    let name = string(value)?;
    let name = name.trim_start_matches('[').trim_end_matches(']');
    match ServerName::try_from(name.strip_prefix("*.").unwrap_or(name)) {
        Ok(_) => Ok(name.to_owned()),
        Err(_) => value.reject("expected a DNS name or an IP address, without a port"),
    }
}
