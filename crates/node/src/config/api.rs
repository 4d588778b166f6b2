//! `[api]`: the address, TLS and credentials of the gRPC API.

use std::hash::{DefaultHasher, Hash};
use std::net::{Ipv4Addr, SocketAddr};

use switchyard_listener::Secret;

use super::parser::{
    ConfigValue, FromFiles, Parsed, Section, boolean, one_of, reject_plaintext, secret_file,
    socket_address, text,
};
use super::tls::{AcceptVersion1, PortCertificate, read_cas};
use crate::api_access::{ApiAccess, ApiRole, CertificateRoles};
use crate::tls::{PortTls, ServerTrust, api_server};

/// The default of `api.listen`, and the default address that the command line connects to.
pub(crate) const DEFAULT_API_LISTEN: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 7381);

/// Shorter tokens can be guessed.
const MIN_TOKEN_LEN: usize = 16;

/// `[api]`: the gRPC API. Without the section, it is served on [`DEFAULT_API_LISTEN`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Api {
    pub(crate) listen: SocketAddr,
    /// `None`: plain text.
    pub(crate) tls: Option<FromFiles<ApiTls>>,
    /// The roles that tokens and client certificates grant.
    pub(crate) access: ApiAccess,
}

impl Default for Api {
    fn default() -> Self {
        Self {
            listen: DEFAULT_API_LISTEN,
            tls: None,
            access: ApiAccess::default(),
        }
    }
}

impl Api {
    /// Whether the address and the use of TLS are the same. If so, a reload can apply the rest
    /// without rebinding.
    pub(crate) fn has_same_port(&self, other: &Self) -> bool {
        self.listen == other.listen && self.tls.is_some() == other.tls.is_some()
    }

    pub(crate) fn read(mut section: Section<'_>) -> Self {
        let listen = section.optional("listen", socket_address);
        let insecure = section.optional("insecure", boolean).unwrap_or(false);
        let has_tokens = section.value("tokens").is_some();
        let tokens = section
            .sections("tokens")
            .into_iter()
            .filter_map(read_token);
        let tokens = tokens.collect();
        let tls = section.section("tls");
        let has_tls = tls.is_some();
        let tls = tls.and_then(ApiTls::read);
        let api = Self {
            listen: listen.unwrap_or(DEFAULT_API_LISTEN),
            access: ApiAccess {
                tokens,
                certificates: tls.as_ref().and_then(|tls| tls.value.roles.clone()),
                owner: None,
            },
            tls,
        };
        let is_open =
            !api.access.has_credentials() && !has_tokens && (api.tls.is_some() || !has_tls);
        if !api.listen.ip().is_loopback() && !insecure {
            match has_tls {
                false => reject_plaintext(&section, "listen", "api"),
                true if is_open => section.error_at_key("listen", UNAUTHENTICATED_API),
                true => {}
            }
        }
        section.finish();
        api
    }
}

const UNAUTHENTICATED_API: &str = "the API is open to other machines without authentication. Set \
                         api.tls.cacertfile or [[api.tokens]], or insecure = true on a trusted network";

/// Reads one entry of `[[api.tokens]]`.
fn read_token(mut section: Section<'_>) -> Option<(Secret, ApiRole)> {
    let role = section.required("role", one_of);
    section.require("token_file");
    let value = section.value("token_file");
    let token = value.and_then(|value| {
        let token = token(&section, value);
        section.accept("token_file", token)
    });
    section.finish();
    token.zip(role)
}

fn token(section: &Section<'_>, value: ConfigValue<'_>) -> Parsed<Secret> {
    let secret = secret_file("token_file", section, value)?;
    let token = secret.expose().trim();
    if token != secret.expose() {
        let message =
            "whitespace around the token is ignored, because an HTTP header cannot carry it";
        section.warn(value.at(), "token_file", message);
    }
    if token.len() < MIN_TOKEN_LEN {
        let message = "the token has fewer than 16 characters: make one with openssl rand -hex 32";
        return value.reject(message);
    }
    if !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return value.reject("a token may contain only ASCII letters, digits and punctuation");
    }
    Ok(Secret::new(token))
}

/// `[api.tls]`.
#[derive(Clone)]
pub(crate) struct ApiTls {
    /// The server side of TLS.
    pub(crate) port: PortTls,
    /// How a client that can read this configuration verifies the server.
    pub(crate) trust: ServerTrust,
    /// The roles of client certificates. `None`: no client certificate is requested.
    pub(crate) roles: Option<CertificateRoles>,
}

impl ApiTls {
    /// Reads the section and the files that it names. `None` if an error was reported.
    pub(crate) fn read(section: Section<'_>) -> Option<FromFiles<Self>> {
        FromFiles::read(section, Self::read_keys)
    }

    fn read_keys(section: &mut Section<'_>, digest: &mut DefaultHasher) -> Option<Self> {
        let certificate = PortCertificate::read(section, AcceptVersion1::Never, digest);
        let has_clients = section.value("cacertfile").is_some();
        let cas = read_cas(section, digest);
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
        format!("{roles:?}").hash(digest);
        let clients = match has_clients {
            true => Some(cas?),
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
