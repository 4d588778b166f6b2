//! `[[uplink]]`: connections on which the cluster acts as a component of an XMPP server.

use std::fmt;
use std::hash::{DefaultHasher, Hash};
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use switchyard_listener::system::HashSet;
use switchyard_listener::tls::rustls::ClientConfig;
use switchyard_listener::tls::rustls::pki_types::ServerName;
use switchyard_listener::tls::{TlsMode, server_name};
use switchyard_listener::{Declaration, Domain, Secret, SecretSet, ServerType};
use switchyard_registry::Setting;

use super::listen::{millis, millis_text, read_secret};
use super::parser::{
    ConfigKey, ConfigValue, FromFiles, HostPort, KeyTable, Parsed, Section, boolean, bytes, domain,
    host_port, key, list, one_of, some, string,
};
use super::s2s::{LegacyTls, read_tls};
use crate::timers::{MAX_HOLD_MS, UPLINK_HOLD};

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
    /// Whether the components log in again after every gap, or after none. `None`: after those that
    /// have cost them their state on the server (contract U6).
    pub(crate) reset_components: Option<bool>,
    /// How long stanzas wait for the server.
    pub(crate) hold: Duration,
    /// Whether the components are disconnected and refused while the server is down (contract U8).
    pub(crate) required: bool,
    /// Overrides the guess from the stream id.
    pub(crate) server_type: Option<ServerType>,
}

/// Just below Prosody's limit for components, which is 512 KiB.
pub(crate) const DEFAULT_MAX_STANZA_SIZE: usize = 500_000;
/// The text of `reset_components` if it is not written.
const DEFAULT_RESET: &str = "when needed";
/// What every server must accept (RFC 6120 §13.12).
pub(super) const MIN_STANZA_SIZE: u32 = 10_000;
const STANZA_SIZES: RangeInclusive<u64> = MIN_STANZA_SIZE as u64..=u32::MAX as u64;

type KeyTarget = UplinkSection;

/// A reload that changes one of these keys reconnects the uplink.
const KEYS: KeyTable<KeyTarget> = KeyTable(&[&[
    ConfigKey::resolved("server", |uplink: &KeyTarget| uplink.server.to_string()),
    ConfigKey::resolved("password", |uplink: &KeyTarget| {
        list(uplink.secrets.secrets().map(Secret::expose))
    })
    .external()
    .cluster_wide_secret(),
    ConfigKey::resolved("tls", |uplink: &KeyTarget| {
        list(uplink.tls.as_ref().map(|_| "tls"))
    })
    .cluster_wide(),
    key!("max_stanza_size", max_stanza_size, bytes(STANZA_SIZES))
        .cluster_wide_with_default("500000"),
    key!("check_from", check_from, boolean).cluster_wide(),
    key!(
        "reset_components",
        reset_components,
        some(boolean),
        reset_text
    )
    .cluster_wide_with_default(DEFAULT_RESET),
    key!("hold", hold, millis(0..=MAX_HOLD_MS), millis_text).cluster_wide(),
    key!("required", required, boolean).cluster_wide(),
    key!("server_type", server_type, some(one_of), list).cluster_wide(),
]]);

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
    /// An uplink with the default for every other key.
    const fn new(server: HostPort, domains: Vec<(Domain, String)>, secrets: SecretSet) -> Self {
        Self {
            server,
            domains,
            secrets,
            is_declared: false,
            tls: None,
            max_stanza_size: DEFAULT_MAX_STANZA_SIZE,
            check_from: true,
            reset_components: None,
            hold: UPLINK_HOLD,
            required: false,
            server_type: None,
        }
    }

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

    /// The uplink of a `[[component]]`. Its digest excludes secrets, so that a rotation
    /// keeps the connection.
    pub(super) fn declared(
        server: HostPort,
        domain: (Domain, String),
        declaration: &Declaration,
    ) -> FromFiles<Self> {
        // The uplink also carries the node's bounces, which must fit under any limit.
        let own_limit = declaration
            .max_stanza_size
            .map(|size| size.max(MIN_STANZA_SIZE) as usize);
        let uplink = Self {
            is_declared: true,
            max_stanza_size: own_limit.unwrap_or(DEFAULT_MAX_STANZA_SIZE),
            ..Self::new(server, vec![domain], declaration.secrets.clone())
        };
        FromFiles::new(uplink, |uplink, digest| KEYS.hash(uplink, digest))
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
        let has_tls = section.value("tls").is_some();
        let tls = read_client(section, server.as_ref(), digest);
        // The other keys are read even if these are invalid, so that all errors are reported.
        let is_valid =
            server.is_some() && domains.is_some() && secret.is_some() && has_tls == tls.is_some();
        let server = server.or_else(|| "invalid:1".parse().ok())?;
        let secret = secret.unwrap_or_else(|| Secret::new("invalid"));
        secret.expose().hash(digest);
        let mut uplink = Self {
            tls,
            ..Self::new(server, domains.unwrap_or_default(), SecretSet::new(secret))
        };
        KEYS.read(section, &mut uplink);
        KEYS.hash(&uplink, digest);
        is_valid.then_some(uplink)
    }

    /// The values that nodes compare for the connection called `name`.
    pub(super) fn settings(&self, name: &str) -> Vec<Setting> {
        KEYS.named_settings(|key| format!("uplink.{key} ({name})"), self)
    }
}

fn reset_text(reset: Option<bool>) -> String {
    reset.map_or_else(|| DEFAULT_RESET.to_owned(), |it| it.to_string())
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
