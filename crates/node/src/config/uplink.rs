//! `[[uplink]]`: connections on which the cluster acts as a component of an XMPP server.

use std::fmt;
use std::hash::{DefaultHasher, Hash};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::internal::system::HashSet;
use switchyard_listener::tls::rustls::ClientConfig;
use switchyard_listener::tls::rustls::pki_types::ServerName;
use switchyard_listener::tls::{TlsMode, server_name};
use switchyard_listener::{Domain, SecretSet, ServerType};

use super::listen::read_secret;
use super::parser::{
    ConfigValue, FromFiles, HostPort, Parsed, Section, boolean, domain, host_port, integer, one_of,
    string,
};
use super::s2s::{LegacyTls, read_tls};

/// One `[[uplink]]` entry (contract U1). Its [`FromFiles`] digest excludes `domains`, so that a
/// reload keeps the connections of the domains that remain.
#[derive(Clone)]
pub(crate) struct UplinkSection {
    /// The server's component port.
    pub(crate) server: HostPort,
    /// The domains to register upstream, one connection each, with the spelling that the server
    /// expects.
    pub(crate) domains: Vec<(Domain, String)>,
    /// Two while a `[[component]]` rotates its secret. They are tried in order.
    pub(crate) secrets: SecretSet,
    /// Whether it comes from the `server` of a `[[component]]`.
    pub(crate) is_declared: bool,
    /// The TLS configuration and server name. `None`: plain text.
    pub(crate) tls: Option<(Arc<ClientConfig>, ServerName<'static>)>,
    /// The largest stanza that the server accepts, in bytes (contract U3).
    pub(crate) max_stanza_size: usize,
    /// Whether the server requires `from` to be at the uplink's domain.
    pub(crate) check_from: bool,
    /// Whether a gap in the connection ends the streams of the components (contract U6).
    pub(crate) reset_components: bool,
    /// How long stanzas wait for the server.
    pub(crate) hold: Duration,
    /// Whether the components are disconnected and refused while the server is down (contract U8).
    pub(crate) required: bool,
    /// Overrides the guess from the stream id.
    pub(crate) server_type: Option<ServerType>,
}

/// Prosody's limit for its own users. Its limit for components is higher.
const DEFAULT_MAX_STANZA_SIZE: u64 = 262_144;
/// In milliseconds. An uplink moves to another node within a lease (contract U1).
const DEFAULT_HOLD: u64 = 30_000;
const MAX_HOLD: u64 = 600_000;

/// Checks each uplink against the rest of the file.
pub(super) struct UplinkChecks<'a> {
    /// The served hosts.
    pub(super) hosts: &'a [Domain],
    /// The addresses of the component listeners.
    own: Vec<SocketAddr>,
    /// The server and domain of each uplink so far.
    known: HashSet<(String, Domain)>,
}

impl<'a> UplinkChecks<'a> {
    pub(super) fn new(hosts: &'a [Domain], own: impl Iterator<Item = SocketAddr>) -> Self {
        let (own, known) = (own.collect(), HashSet::default());
        Self { hosts, own, known }
    }

    /// Reports the faults of `uplink`, whose domains are in `key`.
    pub(super) fn check(&mut self, section: &Section<'_>, key: &str, uplink: &UplinkSection) {
        let server = &uplink.server;
        for (domain, _) in &uplink.domains {
            let name = (server.to_string().to_ascii_lowercase(), domain.clone());
            if !self.known.insert(name) {
                let message = format!("another [[uplink]] has {domain} at {server} already");
                section.error_at_key(key, &message);
            }
        }
        self.check_served(section, key, &uplink.domains);
        if self.own.iter().any(|own| server.reaches(*own)) {
            let message = "is this node's own component port: use the upstream server's address";
            section.error_at_key("server", message);
        }
    }

    fn check_served(&self, section: &Section<'_>, key: &str, domains: &[(Domain, String)]) {
        if let Some((served, _)) = domains.iter().find(|(it, _)| self.hosts.contains(it)) {
            let message = format!(
                "{served} is in general.hosts: the router serves that domain, so it cannot have an uplink"
            );
            section.error_at_key(key, &message);
        }
    }
}

impl UplinkSection {
    /// Reads all `[[uplink]]` entries. An invalid entry is reported and omitted.
    pub(super) fn read_all(
        root: &mut Section<'_>,
        checks: &mut UplinkChecks<'_>,
    ) -> Vec<FromFiles<Self>> {
        let sections = root.sections("uplink").into_iter();
        let read = |section| {
            FromFiles::read(section, |section, digest| {
                let uplink = Self::read(section, checks, digest)?;
                checks.check(section, "domains", &uplink);
                Some(uplink)
            })
        };
        sections.filter_map(read).collect()
    }

    /// The required uplink of a `[[component]]`. Its digest excludes `secrets`, so that a rotation
    /// keeps the connection.
    pub(super) fn declared(
        server: HostPort,
        domain: (Domain, String),
        secrets: SecretSet,
    ) -> FromFiles<Self> {
        let uplink = Self {
            server: server.clone(),
            domains: vec![domain],
            secrets,
            is_declared: true,
            tls: None,
            max_stanza_size: usize::try_from(DEFAULT_MAX_STANZA_SIZE).unwrap_or(usize::MAX),
            check_from: true,
            reset_components: false,
            hold: Duration::from_millis(DEFAULT_HOLD),
            required: true,
            server_type: None,
        };
        FromFiles::new(uplink, server)
    }

    fn read<'a>(
        section: &mut Section<'a>,
        checks: &UplinkChecks<'_>,
        digest: &mut DefaultHasher,
    ) -> Option<Self> {
        let server = section.required("server", server);
        section.require("domains");
        let domains = section.set("domains", domain_with_spelling);
        if domains.as_ref().is_some_and(Vec::is_empty) {
            section.error_at_key("domains", "must list at least one domain");
        }
        checks.check_served(section, "domains", domains.as_deref().unwrap_or_default());
        let secret = read_secret(section);
        let max_stanza_size = section
            .optional("max_stanza_size", integer(10_000..=u64::from(u32::MAX)))
            .unwrap_or(DEFAULT_MAX_STANZA_SIZE);
        let check_from = section.optional("check_from", boolean).unwrap_or(true);
        let reset_components = section
            .optional("reset_components", boolean)
            .unwrap_or(false);
        let hold = section
            .optional("hold", integer(0..=MAX_HOLD))
            .unwrap_or(DEFAULT_HOLD);
        let required = section.optional("required", boolean).unwrap_or(false);
        let server_type = section.optional("server_type", one_of::<ServerType>);
        let has_tls = section.value("tls").is_some();
        let tls = read_client(section, server.as_ref(), digest);
        let secret = secret?;
        let uplink = Self {
            server: server?,
            domains: domains?,
            secrets: SecretSet::new(secret.clone()),
            is_declared: false,
            tls: match has_tls {
                true => Some(tls?),
                false => None,
            },
            max_stanza_size: usize::try_from(max_stanza_size).unwrap_or(usize::MAX),
            check_from,
            reset_components,
            hold: Duration::from_millis(hold),
            required,
            server_type,
        };
        (&uplink.server, secret.expose(), has_tls).hash(digest);
        (max_stanza_size, check_from, reset_components).hash(digest);
        (hold, required, server_type).hash(digest);
        Some(uplink)
    }
}

/// Parses the address of a server's component port.
pub(super) fn server(value: ConfigValue<'_>) -> Parsed<HostPort> {
    let lacks_port = string(value)?.parse::<std::net::Ipv4Addr>().is_ok();
    match lacks_port {
        true => value.reject("has no port: expected HOST:PORT, such as \"10.0.0.21:5347\""),
        false => host_port(value),
    }
}

/// Parses a domain, and returns it with the spelling that the server's configuration probably uses:
/// ASCII if the operator wrote it in ASCII.
pub(super) fn domain_with_spelling(value: ConfigValue<'_>) -> Parsed<(Domain, String)> {
    let prepared = domain(value)?;
    let written = string(value)?.trim_end_matches('.');
    let spelling = match written.is_ascii() {
        true => written.to_ascii_lowercase(),
        false => prepared.to_string(),
    };
    Ok((prepared, spelling))
}

/// `[uplink.tls]`
fn read_client<'a>(
    parent: &mut Section<'a>,
    server: Option<&HostPort>,
    digest: &mut DefaultHasher,
) -> Option<(Arc<ClientConfig>, ServerName<'static>)> {
    let mut section = parent.section("tls")?;
    let mode = section.optional("mode", one_of::<TlsMode>);
    if mode.is_some_and(|mode| mode != TlsMode::Tls) {
        let message = "uplinks do not support STARTTLS: the only mode is \"tls\"";
        section.error_at_key("mode", message);
    }
    let tls = read_tls(parent, &LegacyTls::default(), digest)?;
    let host = server?.host();
    let unnamed = || format!("{host} is not a valid TLS server name");
    let name = parent.accept_at_key("server", server_name(&host).ok_or_else(unnamed));
    let client = parent.accept_at_key("tls", tls.dial.client(&host, tls.own.as_ref()));
    Some((Arc::new(client?), name?))
}

/// As `check-config` shows it.
impl fmt::Display for UplinkSection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let domains = self.domains.iter().map(|(domain, _)| domain.as_str());
        let domains: Vec<_> = domains.collect();
        let transport = if self.tls.is_some() { ", TLS" } else { "" };
        write!(f, "{} at {}{transport}", domains.join(", "), self.server)
    }
}
