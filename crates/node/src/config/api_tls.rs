use std::hash::{DefaultHasher, Hash};

use switchyard_listener::tls::rustls::pki_types::CertificateDer;

use super::reading::{FromFiles, Section, one_of, text};
use super::tls::{AcceptVersion1, read_authorities, read_identity};
use crate::api_access::CertificateRoles;
use crate::tls::{PortTls, api_server};

/// `[api.tls]`.
#[derive(Clone)]
pub(crate) struct ApiTls {
    /// What the port needs.
    pub(crate) port: PortTls,
    /// What it shows, for clients that can read this configuration.
    pub(crate) certificate: Option<CertificateDer<'static>>,
    /// What client certificates are good for; `None`: clients are not asked for one.
    pub(crate) roles: Option<CertificateRoles>,
}

impl ApiTls {
    /// Reads the section and the files that it names; `None` if anything is wrong with them.
    pub(crate) fn read(section: Section<'_>) -> Option<FromFiles<Self>> {
        FromFiles::read(section, Self::read_keys)
    }

    fn read_keys(section: &mut Section<'_>, inputs: &mut DefaultHasher) -> Option<Self> {
        let identity = read_identity(section, AcceptVersion1::Never, inputs);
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
        let identity = identity?;
        let certificate = identity.certified_key().cert.first().cloned();
        let port = api_server(identity, clients);
        let port = port.map_err(|error| section.error_at_key("certfile", &error.to_string()));
        Some(Self {
            port: port.ok()?,
            certificate,
            roles,
        })
    }
}
