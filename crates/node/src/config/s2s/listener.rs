use std::fmt;
use std::hash::{DefaultHasher, Hash};
use std::net::{Ipv4Addr, SocketAddr};

use switchyard_listener::tls::{
    Certificates, CipherSuites, Identity, ListenerTls, ServerTls, TlsMode, TlsVersion,
};
use switchyard_listener::{ListenerConfig, Secrets, ServerRules};

use super::outgoing::read_proof;
use crate::config::listen::{Shapers, read_ip, read_port_options, skip_what_means_nothing};
use crate::config::reading::{FromFiles, Section, boolean, one_of, port, string};
use crate::config::tls::{
    AcceptVersion1, VerifyMode, ciphers, read_identity, read_versions, say_what_is_different,
};

/// `[[listen.s2s]]`: a port for servers of elsewhere.
#[derive(Debug, Clone)]
pub(crate) struct ServerListener {
    /// What the listener crate needs to serve it, save for the hosts of the router.
    pub(crate) config: ListenerConfig,
    tls: FromFiles<ServerPort>,
}

/// `[listen.s2s.tls]`
#[derive(Debug, Clone)]
struct ServerPort {
    tls: ListenerTls,
    rules: ServerRules,
}

impl ServerListener {
    /// `certificates` are those of `s2s.certfiles`; `None`: they are wrong, and that has been reported.
    pub(crate) fn read(
        mut section: Section<'_>,
        shapers: &Shapers<'_>,
        certificates: Option<&Certificates>,
    ) -> Option<Self> {
        let port = section.required("port", port);
        let ip = read_ip(&mut section);
        let nowhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let mut config = ListenerConfig::new(nowhere, Secrets::default());
        config.max_rate = section
            .optional("shaper", |name| {
                string(name)?;
                shapers.max_rate(name)
            })
            .flatten();
        read_port_options(&mut section, &mut config);
        let tls = match section.section("tls") {
            Some(tls) => FromFiles::read(tls, |tls, inputs| read_tls(tls, certificates, inputs)),
            None if section.has("tls") => None,
            None => by_default(&section, certificates),
        };
        skip_what_means_nothing(&mut section);
        section.finish();
        let tls = tls?;
        config.address = SocketAddr::new(ip?, port?);
        config.tls = Some(tls.value.tls.clone());
        config.servers = Some(tls.value.rules.clone());
        Some(Self { config, tls })
    }

    /// The keys whose values, or what they refer to, differ from `old`.
    pub(crate) fn changes_since(&self, old: &Self) -> Vec<&'static str> {
        let (new, was) = (&self.config, &old.config);
        let keys = [
            ("shaper", new.max_rate == was.max_rate),
            (
                "max_stanza_size",
                new.max_stanza_size == was.max_stanza_size,
            ),
            ("state_timeout", new.state_timeout == was.state_timeout),
            ("keepalive", new.keepalive == was.keepalive),
            ("write_timeout", new.write_timeout == was.write_timeout),
            ("flood_rate", new.flood_rate == was.flood_rate),
            ("backlog", new.backlog == was.backlog),
            (
                "max_connections",
                new.max_connections == was.max_connections,
            ),
            ("proxy_protocol", new.proxy_protocol == was.proxy_protocol),
            ("tls", self.tls == old.tls),
        ];
        let changed = keys.into_iter().filter(|(_, is_same)| !is_same);
        changed.map(|(key, _)| key).collect()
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
            true => "a certificate or dialback proves a domain",
            false => "a certificate proves a domain",
        };
        write!(f, "{}, {tls}, {proof}", self.config.address)
    }
}

/// Without a table, TLS is required, and only certificates prove anything.
fn by_default(
    section: &Section<'_>,
    certificates: Option<&Certificates>,
) -> Option<FromFiles<ServerPort>> {
    let certificates = certificates?;
    let Some(identity) = certificates.first() else {
        let message =
            "needs a certificate: name it in [listen.s2s.tls] certfile, or in [s2s] certfiles";
        section.error_here(message);
        return None;
    };
    let mode = TlsMode::StartTlsRequired;
    let (versions, ciphers) = (TlsVersion::ALL.to_vec(), CipherSuites::default());
    let tls = build(section, mode, identity.clone(), versions, ciphers)?;
    let rules = ServerRules {
        proof: super::outgoing::system_proof(section, "port", &Default::default())?,
        dialback: false,
        certificates: certificates.clone(),
    };
    Some(FromFiles::of(ServerPort { tls, rules }))
}

fn read_tls(
    section: &mut Section<'_>,
    certificates: Option<&Certificates>,
    inputs: &mut DefaultHasher,
) -> Option<ServerPort> {
    let mode: TlsMode = section
        .optional("mode", one_of)
        .unwrap_or(TlsMode::StartTls);
    let has_none = certificates.is_some_and(|certificates| certificates.first().is_none());
    let own = match section.has("certfile") || has_none {
        true => Some(read_identity(section, AcceptVersion1::Never, inputs)),
        false => None,
    };
    let verify: VerifyMode = section.optional("verify_mode", one_of).unwrap_or_default();
    let dialback = section.optional("dialback", boolean).unwrap_or(false);
    let proof = read_proof(section, inputs);
    let suites = section.optional("ciphers", ciphers);
    let versions = read_versions(section, suites.as_ref());
    let keep_secrets = section.optional("keep_secrets", boolean).unwrap_or(false);
    say_what_is_different(section, keep_secrets);
    section.optional("disconnect_on_failure", boolean);
    section.value("session_tickets");
    let message = "what a server has to show, verify_mode and dialback say";
    section.skip(&["disconnect_on_failure", "session_tickets"], message);
    (mode as u8, verify as u8, dialback).hash(inputs);
    format!("{:?}", (&versions, &suites)).hash(inputs);
    let own = match own {
        Some(own) => Some(own?),
        None => None,
    };
    let certificates = certificates?.with(own);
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
