//! `[[listen.s2s]]`: listeners for inbound federation.

use std::fmt;
use std::hash::{DefaultHasher, Hash};
use std::net::{Ipv4Addr, SocketAddr};

use switchyard_listener::tls::{
    Certificates, CipherSuites, Identity, ListenerTls, ServerTls, TlsMode, TlsVersion,
};
use switchyard_listener::{ListenerConfig, Secrets, ServerRules};

use super::legacy::{LegacyTls, TlsSecurity};
use super::outgoing::read_server_proof;
use crate::config::listen::{SERVER_KEYS, Shapers, skip_erlang_options};
use crate::config::parser::{FromFiles, Section, boolean};
use crate::config::tls::{
    VerifyMode, read_ciphers, read_optional_identity, read_versions, warn_about_server_options,
};

/// `[[listen.s2s]]`: a port for remote servers.
#[derive(Debug, Clone)]
pub(crate) struct ServerListener {
    /// The listener crate's settings. `hosts` is filled in by `Config::listener_configs`.
    pub(crate) config: ListenerConfig,
    /// The shaper that gives `max_rate`, for `check-config`.
    pub(crate) shaper_name: String,
    tls: FromFiles<ServerPort>,
}

/// `[listen.s2s.tls]`
#[derive(Debug, Clone)]
struct ServerPort {
    tls: ListenerTls,
    rules: ServerRules,
}

impl ServerListener {
    /// `certificates` are those of `[s2s]`, or `None` if they are invalid. Returns `None` if the
    /// listener is invalid or has no certificate.
    pub(in crate::config) fn read(
        mut section: Section<'_>,
        address: Option<SocketAddr>,
        shapers: &Shapers<'_>,
        certificates: Option<&Certificates>,
        legacy: &LegacyTls,
    ) -> Option<Self> {
        let placeholder = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let mut config = ListenerConfig::new(placeholder, Secrets::default());
        let (max_rate, shaper_name) = shapers.of_listener(&mut section);
        config.max_rate = max_rate;
        SERVER_KEYS.read(&mut section, &mut config);
        let mut tls = section.section_or_empty("tls");
        let security = legacy.read_security(&mut tls);
        if let Some(address) = address
            && !tls.has("certfile")
            && certificates.is_some_and(|certificates| certificates.first().is_none())
        {
            let message = format!(
                "no server can use port {}: the listener has no certificate, so the port stays closed. Set \
                 listen.s2s.tls.certfile or s2s.certfiles",
                address.port()
            );
            section.warn_at_key("port", &message);
        }
        let tls = FromFiles::read(tls, |tls, digest| {
            read_tls(tls, security, certificates, digest)
        });
        skip_erlang_options(&mut section);
        section.finish();
        let tls = tls?;
        config.address = address?;
        config.tls = Some(tls.value.tls.clone());
        config.servers = Some(tls.value.rules.clone());
        Some(Self {
            config,
            shaper_name,
            tls,
        })
    }

    /// The keys whose values, or what they refer to, differ from `old`.
    pub(crate) fn changes_since(&self, old: &Self) -> Vec<&'static str> {
        let mut changes = SERVER_KEYS.live_changes(&old.config, &self.config);
        changes.extend((self.tls != old.tls).then_some("tls"));
        changes
    }

    pub(super) const fn security(&self) -> TlsSecurity {
        let ServerPort { tls, rules } = &self.tls.value;
        TlsSecurity {
            mode: tls.mode,
            verify: if rules.dialback {
                VerifyMode::None
            } else {
                VerifyMode::Peer
            },
        }
    }
}

/// As `check-config` shows it.
impl fmt::Display for ServerListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tls = match self.tls.value.tls.mode {
            TlsMode::Tls => "direct TLS",
            TlsMode::StartTls => "STARTTLS or plain text",
            TlsMode::StartTlsRequired => "STARTTLS required",
        };
        let proof = match self.tls.value.rules.dialback {
            true => "authentication by certificate or dialback",
            false => "authentication by certificate",
        };
        write!(f, "{}, {tls}, {proof}", self.config.address)
    }
}

fn read_tls(
    section: &mut Section<'_>,
    TlsSecurity { mode, verify }: TlsSecurity,
    certificates: Option<&Certificates>,
    digest: &mut DefaultHasher,
) -> Option<ServerPort> {
    let own = read_optional_identity(section, digest);
    let dialback = section.optional("dialback", boolean).unwrap_or(false);
    let proof = read_server_proof(section, digest);
    let suites = read_ciphers(section);
    let versions = read_versions(section, suites.as_ref());
    let keep_secrets = section.optional("keep_secrets", boolean).unwrap_or(false);
    warn_about_server_options(section, keep_secrets);
    section.optional("disconnect_on_failure", boolean);
    section.skip(
        &["disconnect_on_failure"],
        "verify_mode and dialback decide which servers are accepted",
    );
    section.skip(&["session_tickets"], "s2s sessions are never resumed");
    (mode as u8, verify as u8, dialback).hash(digest);
    format!("{:?}", (&versions, &suites)).hash(digest);
    let certificates = certificates?.with(own?);
    let identity = certificates.first()?.clone();
    let tls = build(
        section,
        mode,
        identity,
        versions?,
        suites.unwrap_or_default(),
    )?;
    let rules = ServerRules {
        proof: proof?,
        dialback: dialback || verify != VerifyMode::Peer,
        certificates,
    };
    Some(ServerPort { tls, rules })
}

fn build(
    section: &Section<'_>,
    mode: TlsMode,
    identity: Identity,
    versions: Vec<TlsVersion>,
    ciphers: CipherSuites,
) -> Option<ListenerTls> {
    let server = ServerTls {
        identity,
        clients: None,
        versions,
        ciphers,
        session_tickets: false,
        keep_secrets: false,
    };
    let server = section.accept_at_key("certfile", server.build_for_servers())?;
    Some(ListenerTls { mode, server })
}
