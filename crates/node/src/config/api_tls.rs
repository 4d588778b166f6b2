use std::hash::{DefaultHasher, Hash};

use super::reading::{FromFiles, Section, one_of, text};
use super::tls::{AcceptVersion1, PortCertificate, read_authorities};
use crate::api_access::CertificateRoles;
use crate::tls::{PortTls, ServerTrust, api_server};

/// `[api.tls]`.
#[derive(Clone)]
pub(crate) struct ApiTls {
    /// What the port needs.
    pub(crate) port: PortTls,
    /// How clients that can read this configuration recognise the port.
    pub(crate) trust: ServerTrust,
    /// What client certificates are good for; `None`: clients are not asked for one.
    pub(crate) roles: Option<CertificateRoles>,
}

impl ApiTls {
    /// Reads the section and the files that it names; `None` if anything is wrong with them.
    pub(crate) fn read(section: Section<'_>) -> Option<FromFiles<Self>> {
        FromFiles::read(section, Self::read_keys)
    }

    fn read_keys(section: &mut Section<'_>, inputs: &mut DefaultHasher) -> Option<Self> {
        let certificate = PortCertificate::read(section, AcceptVersion1::Never, inputs);
        let has_clients = section.value("cacertfile").is_some();
        let authorities = read_authorities(section, inputs);
        let all = section.optional("client_role", one_of);
        let admins = section.set("admins", text);
        if !has_clients {
            for key in ["client_role", "admins", "crl_files"] {
                if section.has(key) {
                    let message = "needs cacertfile, the CA that issues client certificates";
                    section.error_at_key(key, message);
                }
            }
        }
        let roles = has_clients.then(|| CertificateRoles {
            all: all.unwrap_or_default(),
            admins: admins.unwrap_or_default(),
        });
        format!("{roles:?}").hash(inputs);
        let clients = match has_clients {
            true => Some(authorities?),
            false => None,
        };
        let certificate = certificate?;
        let trust = match &certificate {
            PortCertificate::Files(identity) => {
                ServerTrust::Certificate(identity.certified_key().cert.first()?.clone())
            }
            PortCertificate::Cluster(own) => ServerTrust::Cluster(own.ca().anchors().clone()),
        };
        let port = api_server(certificate.identity(), clients);
        let mut port = section.accept_at_key("certfile", port)?;
        port.server = certificate.serve(port.server);
        Some(Self { port, trust, roles })
    }
}
