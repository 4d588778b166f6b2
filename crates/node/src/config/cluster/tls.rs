use std::hash::DefaultHasher;

use switchyard_registry::carries;

use crate::config::reading::{FromFiles, Section};
use crate::config::tls::{AcceptVersion1, read_authorities, read_identity};
use crate::tls::PeerTls;

/// Reads `[cluster.tls]` of the node called `node_name`: mutual TLS between nodes (contract A2). `None` if anything
/// is wrong with it, or with the files that it names.
pub(crate) fn read_tls(
    section: Section<'_>,
    node_name: Option<&str>,
) -> Option<FromFiles<PeerTls>> {
    FromFiles::read(section, |section, inputs| {
        read_keys(section, inputs, node_name)
    })
}

fn read_keys(
    section: &mut Section<'_>,
    inputs: &mut DefaultHasher,
    node_name: Option<&str>,
) -> Option<PeerTls> {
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
    let tls = PeerTls::new(identity, anchors, revoked);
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
