//! `[listen.component.tls]`, and the keys that all TLS sections share. MongooseIM's options,
//! written for OpenSSL or Erlang, are mapped to rustls without losing their restrictions.

use std::fmt;
use std::hash::{DefaultHasher, Hash};
use std::sync::Arc;

use strum::{Display, EnumString, VariantNames};
use switchyard_listener::Secret;
use switchyard_listener::tls::rustls::ServerConfig;
use switchyard_listener::tls::{
    CertificateChain, CertificateError, CipherSuites, ClientVerification, Identity, ListenerTls,
    PrivateKey, RevocationLists, ServerTls, TlsMode, TlsVersion, TrustAnchors,
};

use super::parser::{
    ConfigValue, FromFiles, Parsed, ReferencedFile, Section, boolean, check_secret, one_of, string,
    suggestion,
};
use crate::tls::NodeCertificate;

/// `[listen.component.tls]` (contract L).
#[derive(Clone)]
pub(crate) struct ComponentTls {
    pub(crate) tls: ListenerTls,
    versions: Vec<TlsVersion>,
    verify: VerifyMode,
    uses_cluster_certificate: bool,
}

/// The certificate that a component or API port presents.
pub(super) enum PortCertificate {
    Files(Identity),
    /// `cluster_certificate = true`
    Cluster(Arc<NodeCertificate>),
}

/// Whether a local certificate may be X.509 version 1, which OpenSSL accepts and rustls does not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AcceptVersion1 {
    /// Accept it, and warn that some clients do not.
    WithWarning,
    /// Reject it, because the peer verifies with rustls.
    Never,
}

/// A file with more CAs than this is treated as a public bundle and not checked for expiry. Such
/// bundles always hold some expired CAs, which the operator cannot renew.
const MAX_PRIVATE_CAS: usize = 10;

/// The only value of `session_tickets`.
#[derive(EnumString, VariantNames)]
#[strum(serialize_all = "lowercase")]
enum SessionTickets {
    Stateless,
}

impl ComponentTls {
    /// Reads the section and the files that it names. `None` if an error was reported.
    pub(crate) fn read(section: Section<'_>) -> Option<FromFiles<Self>> {
        FromFiles::read(section, Self::read_keys)
    }

    fn read_keys(section: &mut Section<'_>, digest: &mut DefaultHasher) -> Option<Self> {
        let mode = section.optional("mode", one_of);
        let mode = mode.unwrap_or_default();
        let certificate = PortCertificate::read(section, AcceptVersion1::WithWarning, digest);
        let verify = read_verify_mode(section).unwrap_or_default();
        let clients = read_clients(section, verify, digest);
        let ciphers = read_ciphers(section);
        let versions = read_versions(section, ciphers.as_ref());
        let tickets = section.optional("session_tickets", one_of::<SessionTickets>);
        let keep_secrets = section.optional("keep_secrets", boolean).unwrap_or(false);
        warn_about_server_options(section, keep_secrets);
        let certificate = certificate?;
        let server = ServerTls {
            identity: certificate.identity(),
            clients: clients?,
            versions: versions.clone()?,
            ciphers: ciphers.unwrap_or_default(),
            session_tickets: tickets.is_some(),
            keep_secrets,
        };
        let options = (mode, verify, tickets.is_some(), keep_secrets);
        format!("{:?}", (options, &server.versions, &server.ciphers)).hash(digest);
        let server = server.build().map_err(|error| error.to_string());
        let built = server.map_err(|error| section.error_at_key("certfile", &error));
        Some(Self {
            tls: ListenerTls {
                mode,
                server: certificate.serve(built.ok()?),
            },
            versions: versions?,
            verify,
            uses_cluster_certificate: matches!(certificate, PortCertificate::Cluster(_)),
        })
    }
}

/// As `check-config` shows it.
impl fmt::Display for ComponentTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.tls.mode {
            TlsMode::Tls => "TLS",
            TlsMode::StartTls => "STARTTLS or plain text",
            TlsMode::StartTlsRequired => "STARTTLS required",
        })?;
        for version in &self.versions {
            write!(f, " {version}")?;
        }
        if self.uses_cluster_certificate {
            f.write_str(", cluster certificate")?;
        }
        f.write_str(match self.verify {
            VerifyMode::Peer => ", client certificates verified",
            VerifyMode::SelfsignedPeer => ", client certificates verified or self-signed",
            VerifyMode::None => "",
        })
    }
}

impl PortCertificate {
    /// Reads `cluster_certificate`, or else the keys of [`read_identity`].
    pub(super) fn read(
        section: &mut Section<'_>,
        accept_version_1: AcceptVersion1,
        digest: &mut DefaultHasher,
    ) -> Option<Self> {
        const KEY: &str = "cluster_certificate";
        let shared = section.diagnostics().cluster_certificate().get();
        if section.optional(KEY, boolean) != Some(true) {
            if shared.is_some() && !section.has("certfile") {
                let hint = "the cluster secret can provide the certificate: set cluster_certificate = true";
                section.warn_at_key("certfile", hint);
            }
            return read_identity(section, accept_version_1, digest).map(Self::Files);
        }
        for key in ["certfile", "keyfile", "password"] {
            section.reject_key(
                key,
                "cluster_certificate is also set: keep only one of them",
            );
        }
        if shared.is_none() {
            section.error_at_key(KEY, "needs cluster.secret_file or cluster.secret_env");
        }
        let certificate = shared?.clone()?;
        certificate.hash(digest);
        Some(Self::Cluster(certificate))
    }

    pub(super) fn identity(&self) -> Identity {
        match self {
            Self::Files(identity) => identity.clone(),
            Self::Cluster(certificate) => certificate.identity(),
        }
    }

    /// Makes `server`, which was built with [`Self::identity`], follow renewals of the cluster
    /// certificate.
    pub(super) fn serve(&self, server: Arc<ServerConfig>) -> Arc<ServerConfig> {
        match self {
            Self::Files(_) => server,
            Self::Cluster(certificate) => certificate.serve(server),
        }
    }
}

// === keys shared by TLS sections ===

/// Reads `certfile`, `keyfile` and `password`. Without `keyfile`, the key is in `certfile`.
pub(super) fn read_identity(
    section: &mut Section<'_>,
    accept_version_1: AcceptVersion1,
    digest: &mut DefaultHasher,
) -> Option<Identity> {
    section.require("certfile");
    let certificates = ReferencedFile::read(section, "certfile", digest);
    let has_key_file = section.value("keyfile").is_some();
    let key = ReferencedFile::read(section, "keyfile", digest);
    // An empty password means none, as in MongooseIM's sample files.
    let password = section.optional("password", string);
    let password = password.filter(|password| !password.is_empty());
    let password = password.map(Secret::new);
    if let (Some(password), Some(value)) = (&password, section.value("password")) {
        check_secret("password", section, value, password.expose());
        password.expose().hash(digest);
    }
    let certificates = certificates?;
    let key = if has_key_file { &key? } else { &certificates };
    identity_of(
        section,
        &certificates,
        key,
        password.as_ref(),
        accept_version_1,
    )
}

/// As [`read_identity`], for an s2s section. `Some(None)`: it has no `certfile`.
pub(super) fn read_optional_identity(
    section: &mut Section<'_>,
    digest: &mut DefaultHasher,
) -> Option<Option<Identity>> {
    if section.value("certfile").is_some() {
        return read_identity(section, AcceptVersion1::WithWarning, digest).map(Some);
    }
    let no_effect = "it has no effect without certfile";
    section.skip(&["keyfile", "password"], no_effect);
    Some(None)
}

/// Builds an identity from a certificate file and a key file, which may be the same file.
pub(super) fn identity_of(
    section: &Section<'_>,
    certificates: &ReferencedFile,
    key: &ReferencedFile,
    password: Option<&Secret>,
    accept_version_1: AcceptVersion1,
) -> Option<Identity> {
    let chain = CertificateChain::from_pem(&certificates.contents);
    let chain = certificates
        .accept(section, chain)
        .filter(|chain| is_accepted(section, certificates, chain, accept_version_1));
    if let Some(chain) = &chain {
        certificates.record_expiry(section, chain);
    }
    let private = key.accept(section, PrivateKey::from_pem(&key.contents, password));
    let identity = key.accept(section, Identity::new(chain?, private?))?;
    if let Some(concern) = identity.key_warning() {
        key.warn(section, &concern);
    }
    Some(identity)
}

/// Warns about or rejects a certificate that rustls would not verify.
fn is_accepted(
    section: &Section<'_>,
    file: &ReferencedFile,
    chain: &CertificateChain,
    accept_version_1: AcceptVersion1,
) -> bool {
    match (chain.check(), accept_version_1) {
        (Err(CertificateError::Version), AcceptVersion1::WithWarning) => {
            let message = "the certificate is X.509 version 1, which only OpenSSL clients accept; \
                           issue version 3 (openssl x509 -req ... -extfile FILE)";
            file.warn(section, message);
            true
        }
        (checked, _) => file.accept(section, checked).is_some(),
    }
}

/// Reads the keys for client verification. `Some(None)`: no client certificate is requested.
fn read_clients(
    section: &mut Section<'_>,
    verify: VerifyMode,
    digest: &mut DefaultHasher,
) -> Option<Option<ClientVerification>> {
    let disconnect_on_failure = section.optional("disconnect_on_failure", boolean);
    let disconnect_on_failure = disconnect_on_failure.unwrap_or(true);
    if verify == VerifyMode::None {
        let no_effect = "it has no effect with verify_mode = \"none\"";
        section.skip(&["cacertfile", "crl_files"], no_effect);
        return Some(None);
    }
    disconnect_on_failure.hash(digest);
    if section.value("cacertfile").is_none() {
        let message = format!(
            "\"{verify}\" (the default is \"peer\") needs cacertfile, the CA that issues \
             component certificates; if components have none, set verify_mode = \"none\""
        );
        section.error_at_key("verify_mode", &message);
    }
    let cas = read_cas(section, digest);
    if !disconnect_on_failure {
        let message = "a component with an invalid or missing certificate is still accepted: only \
                       the password protects the port";
        section.warn_at_key("disconnect_on_failure", message);
    }
    let (anchors, revoked) = cas?;
    Some(Some(ClientVerification {
        anchors,
        revoked,
        optional: false,
        accept_self_signed: verify == VerifyMode::SelfsignedPeer,
        disconnect_on_failure,
    }))
}

/// Reads `cacertfile` and `crl_files`.
pub(super) fn read_cas(
    section: &mut Section<'_>,
    digest: &mut DefaultHasher,
) -> Option<(TrustAnchors, RevocationLists)> {
    let file = ReferencedFile::read(section, "cacertfile", digest);
    if let Some(file) = &file
        && let Ok(cas) = CertificateChain::from_pem(&file.contents)
        && cas.validities().count() <= MAX_PRIVATE_CAS
    {
        file.record_expiry(section, &cas);
    }
    let anchors =
        file.and_then(|file| file.accept(section, TrustAnchors::from_pem(&file.contents)));
    let revoked = read_revoked(section, digest);
    Some((anchors?, revoked))
}

/// Reads `crl_files`.
pub(super) fn read_revoked(
    section: &mut Section<'_>,
    digest: &mut DefaultHasher,
) -> RevocationLists {
    let mut revoked = RevocationLists::default();
    for file in ReferencedFile::read_all(section, "crl_files", digest) {
        file.accept(section, revoked.add(&file.contents));
    }
    revoked
}

/// `verify_mode`: which peer certificates are accepted. Ordered from strictest to weakest.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Display, EnumString, VariantNames,
)]
#[strum(serialize_all = "snake_case")]
pub(super) enum VerifyMode {
    /// A certificate issued by a trusted CA.
    #[default]
    Peer,
    /// As `Peer`, or a self-signed certificate.
    SelfsignedPeer,
    /// Certificates are not verified.
    None,
}

/// `verify_mode` or the former `verify_peer`, if one is set.
pub(super) fn read_verify_mode(section: &mut Section<'_>) -> Option<VerifyMode> {
    let mode = section.optional("verify_mode", one_of);
    // An invalid value counts as `none`, which avoids follow-up errors about the keys that another
    // mode needs.
    let mode = mode.or_else(|| section.has("verify_mode").then_some(VerifyMode::None));
    section.has_legacy_key("verify_peer", "verify_mode");
    let Some(verifies) = section.optional("verify_peer", boolean) else {
        return mode;
    };
    if mode.is_some_and(|mode| verifies == (mode == VerifyMode::None)) {
        section.error_at_key(
            "verify_peer",
            "contradicts verify_mode: keep only verify_mode",
        );
    }
    mode.or(Some(if verifies {
        VerifyMode::Peer
    } else {
        VerifyMode::None
    }))
}

/// `ciphers`, an OpenSSL cipher list.
pub(super) fn read_ciphers(section: &mut Section<'_>) -> Option<CipherSuites> {
    let list = section.optional("ciphers", string)?;
    let (suites, unsupported) = section.accept_at_key("ciphers", CipherSuites::evaluate(list))?;
    if !unsupported.is_empty() {
        let message = format!(
            "unsupported cipher suites are not offered: {}",
            unsupported.join(", ")
        );
        section.warn_at_key("ciphers", &message);
    } else if CipherSuites::parse(list).is_err() {
        let message = "the OpenSSL expression selects only among the supported suites (ECDHE with AES-GCM or ChaCha20)";
        section.warn_at_key("ciphers", message);
    }
    Some(suites)
}

/// The TLS versions that `versions`, the former `protocol_options` and `ciphers` all permit.
pub(super) fn read_versions(
    section: &mut Section<'_>,
    ciphers: Option<&CipherSuites>,
) -> Option<Vec<TlsVersion>> {
    section.has_legacy_key("protocol_options", "versions");
    let disabled = section
        .list("protocol_options", disabled_version)
        .unwrap_or_default();
    let is_explicit = section.value("versions").is_some();
    let mut versions = if is_explicit {
        listed_versions(section)?
    } else {
        TlsVersion::ALL.to_vec()
    };
    versions.retain(|version| disabled.iter().all(|(_, off)| *off != Some(*version)));
    let has_suite = |version: &TlsVersion| ciphers.is_none_or(|ciphers| ciphers.serve(*version));
    let (versions, without_suite): (Vec<_>, _) = versions.into_iter().partition(has_suite);
    for version in without_suite {
        if is_explicit {
            section.error_at_key(
                "ciphers",
                &format!("no suite of {version} is selected, but versions lists it"),
            );
            return None;
        }
        section.warn_at_key(
            "ciphers",
            &format!("no suite of {version} is selected: {version} is disabled"),
        );
    }
    if versions.is_empty() {
        section.error_at_key("protocol_options", "disables every usable TLS version");
        return None;
    }
    Some(versions)
}

fn listed_versions(section: &mut Section<'_>) -> Option<Vec<TlsVersion>> {
    let mut versions = Vec::new();
    for (at, value) in section.list("versions", Ok)? {
        if let Ok(old @ ("sslv2" | "sslv3" | "tlsv1" | "tlsv1.0" | "tlsv1.1")) = string(value) {
            section.warn(
                at,
                "versions",
                &format!("\"{old}\" is insecure (RFC 8996) and is not offered"),
            );
        } else {
            versions.push(section.accept("versions", one_of(value)));
        }
    }
    if versions.is_empty() {
        section.error_at_key("versions", "must include \"tlsv1.2\" or \"tlsv1.3\"");
        return None;
    }
    versions.into_iter().collect()
}

/// The supported version that an OpenSSL option disables, if any.
fn disabled_version(value: ConfigValue<'_>) -> Parsed<Option<TlsVersion>> {
    const NO_EFFECT: [&str; 12] = [
        "no_sslv2",
        "no_sslv3",
        "no_tlsv1",
        "no_tlsv1_0",
        "no_tlsv1_1",
        "no_compression",
        "no_renegotiation",
        "no_ticket",
        "no_session_resumption_on_renegotiation",
        "cipher_server_preference",
        "single_dh_use",
        "single_ecdh_use",
    ];
    match &*string(value)?.to_ascii_lowercase().replace('.', "_") {
        "no_tlsv1_2" => Ok(Some(TlsVersion::V1_2)),
        "no_tlsv1_3" => Ok(Some(TlsVersion::V1_3)),
        option if NO_EFFECT.contains(&option) => Ok(None),
        option => {
            let known = NO_EFFECT.into_iter().chain(["no_tlsv1_2", "no_tlsv1_3"]);
            value.reject(format_args!("no such value: {}", suggestion(option, known)))
        }
    }
}

/// Warns about listener options that behave differently from MongooseIM's.
pub(super) fn warn_about_server_options(section: &mut Section<'_>, keep_secrets: bool) {
    if section.optional("early_data", boolean) == Some(true) {
        let message =
            "has no effect: TLS early data can be replayed, so Switchyard never accepts it";
        section.warn_at_key("early_data", message);
    }
    if section.optional("client_renegotiation", boolean) == Some(true) {
        let message = "has no effect: Switchyard never renegotiates TLS";
        section.warn_at_key("client_renegotiation", message);
    }
    let why = "every certificate in cacertfile is a trust anchor, also that of an intermediate CA";
    section.skip(&["partial_chain"], why);
    if keep_secrets {
        let message = "TLS session keys are written to the file in SSLKEYLOGFILE, if set: use this only for debugging";
        section.warn_at_key("keep_secrets", message);
    }
    skip_library_options(section);
}

/// Skips the options that configure OpenSSL or Erlang's TLS library.
pub(super) fn skip_library_options(section: &mut Section<'_>) {
    section.skip_unused(&["module"], "Switchyard always uses rustls");
    section.skip_unused(&["dhfile"], "key exchange always uses elliptic curves");
}
