use std::hash::DefaultHasher;
use std::sync::Arc;

use switchyard_registry::carries;

use super::secret::{has_secret, read_certificate};
use crate::config::reading::{FromFiles, Section};
use crate::config::tls::{AcceptVersion1, read_authorities, read_identity};
use crate::tls::{ClusterCa, NodeCertificate, PeerFiles, PeerTls};

/// Mutual TLS between nodes (contract A2): from a secret, from `[cluster.tls]`, or from both while a cluster moves
/// from one to the other.
#[derive(Debug, Clone)]
pub(crate) struct ClusterTls {
    pub(crate) peers: PeerTls,
    pub(crate) files: Option<FromFiles<PeerFiles>>,
    pub(crate) from_secret: Option<Arc<NodeCertificate>>,
}

impl ClusterTls {
    /// Whether `cluster` asks for TLS, validly or not.
    pub(super) fn is_wanted(cluster: &Section<'_>) -> bool {
        cluster.has("tls") || has_secret(cluster)
    }

    /// Reads the TLS keys of `cluster` for the node called `node_name`, which peers reach at `hosts`. `None` if there
    /// are none, or an error has been reported.
    pub(super) fn read(
        cluster: &mut Section<'_>,
        node_name: Option<&str>,
        hosts: Vec<String>,
    ) -> Option<Self> {
        let from_secret = read_certificate(cluster, node_name, hosts);
        if has_secret(cluster) {
            let shared = cluster.problems().cluster_certificate();
            shared.get_or_init(|| from_secret.clone());
        }
        let files = cluster
            .section("tls")
            .and_then(|tls| FromFiles::read(tls, |tls, inputs| read_keys(tls, inputs, node_name)));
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
    inputs: &mut DefaultHasher,
    node_name: Option<&str>,
) -> Option<PeerFiles> {
    let own = read_identity(section, AcceptVersion1::Never, inputs);
    section.require("cacertfile");
    let authorities = read_authorities(section, inputs);
    let identity = own?;
    let names = identity.dns_names();
    if let Some(node_name) = node_name
        && !carries(&names, node_name)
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
    let (anchors, revoked) = authorities?;
    let tls = PeerFiles::new(identity, &anchors, &revoked);
    let tls = tls.map_err(|error| section.error_at_key("certfile", &error.to_string()));
    let tls = tls.ok()?;
    if let Err(error) = tls.check_lists() {
        let message = format!(
            "cannot check this node's certificate for revocation ({error}): each CA in cacertfile \
             needs an unexpired CRL"
        );
        section.error_at_key("crl_files", &message);
    }
    Some(tls)
}
