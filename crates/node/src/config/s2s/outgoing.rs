//! `[s2s.outgoing]`: outbound federation. Uplinks reuse its `tls` table.

use std::hash::{DefaultHasher, Hash};
use std::time::Duration;

use switchyard_listener::system::HashMap;
use switchyard_listener::tls::{
    CertificatePolicy, Certificates, CipherSuites, DialTls, Identity, RevocationLists, ServerProof,
    TlsMode, TrustAnchors,
};

use super::legacy::{LegacyTls, TlsSecurity};
use crate::config::listen::{ip_address, millis_text, timeout, tls_mode};
use crate::config::parser::{
    ConfigKey, ConfigValue, KeyTable, Parsed, Section, boolean, domain, integer, key, list, port,
    set, string, text, unsigned_or_infinity,
};
use crate::config::tls::{
    VerifyMode, read_cas, read_ciphers, read_optional_identity, read_versions, skip_library_options,
};
use crate::federation::{AddressScope, FederationPolicy, FederationSettings, ServerAddress};

type KeyTarget = FederationSettings;

/// The keys of `[s2s.outgoing]`.
pub(crate) const OUTGOING_KEYS: KeyTable<KeyTarget> = KeyTable(&[KEYS, MOVED_KEYS]);

const KEYS: &[ConfigKey<KeyTarget>] = &[
    key!("port", port, port).cluster_wide(),
    ConfigKey::new("ip_versions", read_ip_versions, |it| list(&it.ip_versions)),
    key!(
        "connection_timeout",
        connection_timeout,
        timeout,
        millis_text
    ),
    key!("state_timeout", state_timeout, timeout, millis_text),
    key!("stream_timeout", stream_timeout, timeout, millis_text),
    key!("max_stanza_size", max_stanza_size, stanza_size, list).cluster_wide(),
    ConfigKey::resolved("tls.mode", |it: &KeyTarget| tls_mode(it.mode).to_owned())
        .cluster_wide_with_default(tls_mode(TlsMode::StartTlsRequired)),
    ConfigKey::resolved("tls.verify_mode", |it| security(it).verify.to_string()).cluster_wide(),
];

/// Keys that were directly in `[s2s]` before MongooseIM 6.4.
const MOVED_KEYS: &[ConfigKey<KeyTarget>] = &[
    key!("max_retry_delay", max_retry_delay, seconds, millis_text),
    ConfigKey::new("dns", read_dns, |it| {
        format!("{:?}, {}", it.dns_timeout, it.dns_retries)
    }),
    // Nodes compare only the domains: each may reach a server at a different address.
    ConfigKey::new("address", read_addresses, |it| set(it.addresses.keys())).cluster_wide(),
];

/// Reads `[s2s.outgoing]`. Missing keys have their defaults.
pub(super) fn read(
    parent: &mut Section<'_>,
    certificates: Option<&Certificates>,
    legacy: &LegacyTls,
    digest: &mut DefaultHasher,
) -> Option<FederationSettings> {
    let mut section = parent.section_or_empty("outgoing");
    let tls = read_tls(&mut section, legacy, digest);
    let mut settings = FederationSettings {
        policy: FederationPolicy::default(),
        shared: None,
        certificates: Certificates::default(),
        addresses: HashMap::default(),
        port: 5269,
        ip_versions: vec![4, 6],
        connection_timeout: Duration::from_secs(10),
        state_timeout: Duration::from_secs(5),
        stream_timeout: Duration::from_secs(600),
        max_retry_delay: Duration::from_secs(300),
        max_stanza_size: None,
        dns_timeout: Duration::from_secs(10),
        dns_retries: 2,
        mode: TlsMode::StartTlsRequired,
        tls: DialTls {
            wanted: CertificatePolicy::Any,
            versions: Vec::new(),
            ciphers: CipherSuites::default(),
        },
        address_scope: AddressScope::default(),
    };
    OUTGOING_KEYS.read(&mut section, &mut settings);
    let moved = KeyTable(&[MOVED_KEYS]);
    for key in moved.names() {
        let current = format!("s2s.outgoing.{key}");
        if parent.has_legacy_key(key, &current) && section.has(key) {
            parent.error_at_key(
                key,
                &format!("{current} is also set: keep only one of them"),
            );
        }
    }
    moved.read(parent, &mut settings);
    section.optional("shaper", string);
    section.skip_unused(
        &["shaper"],
        "it limits reading, and outgoing streams receive no stanzas",
    );
    section.finish();
    let mut addresses: Vec<_> = settings.addresses.iter().collect();
    addresses.sort_by_key(|(domain, _)| *domain);
    addresses.hash(digest);
    let OutgoingTls { mode, dial, own } = tls?;
    settings.mode = mode;
    settings.tls = dial;
    settings.certificates = certificates?.with(own);
    Some(settings)
}

fn seconds(value: ConfigValue<'_>) -> Parsed<Duration> {
    integer(1..=86_400)(value).map(Duration::from_secs)
}

fn stanza_size(value: ConfigValue<'_>) -> Parsed<Option<usize>> {
    // MongooseIM uses 0 for "no limit".
    let bytes = unsigned_or_infinity(value)?.filter(|bytes| *bytes > 0);
    Ok(bytes
        .and_then(|bytes| bytes.try_into().ok())
        .or(Some(usize::MAX)))
}

fn read_ip_versions(
    section: &mut Section<'_>,
    key: &'static str,
    settings: &mut FederationSettings,
) {
    if let Some(versions) = section.set(key, integer(4..=6)) {
        if versions.is_empty() || versions.contains(&5) {
            section.error_at_key(key, "expected 4, 6 or both");
        }
        settings.ip_versions = versions;
    }
}

fn read_dns(section: &mut Section<'_>, key: &'static str, settings: &mut FederationSettings) {
    let mut dns = section.section_or_empty(key);
    dns.assign("timeout", &mut settings.dns_timeout, seconds);
    if let Some(retries) = dns.optional("retries", integer(0..=100)) {
        settings.dns_retries = usize::try_from(retries).unwrap_or_default();
    }
    dns.finish();
}

fn read_addresses(section: &mut Section<'_>, key: &'static str, settings: &mut FederationSettings) {
    for mut entry in section.sections(key) {
        let host = entry.required("host", domain);
        let ip = entry.required("ip_address", ip_address);
        let port = entry.optional("port", port).unwrap_or(settings.port);
        let is_direct = entry.optional("tls", boolean).unwrap_or(false);
        entry.finish();
        if let (Some(host), Some(ip)) = (host, ip) {
            settings.addresses.insert(
                host,
                ServerAddress {
                    ip,
                    port,
                    is_direct,
                },
            );
        }
    }
}

/// The TLS requirements of outgoing connections.
pub(super) const fn security(settings: &FederationSettings) -> TlsSecurity {
    let verify = match settings.tls.wanted {
        CertificatePolicy::Proof(_) => VerifyMode::Peer,
        CertificatePolicy::ProofOrSelfSigned(_) => VerifyMode::SelfsignedPeer,
        CertificatePolicy::Any => VerifyMode::None,
    };
    TlsSecurity {
        mode: settings.mode,
        verify,
    }
}

/// `[s2s.outgoing.tls]`
pub(in crate::config) struct OutgoingTls {
    mode: TlsMode,
    pub(in crate::config) dial: DialTls,
    /// The client certificate to present.
    pub(in crate::config) own: Option<Identity>,
}

/// Reads the `tls` table of `parent`, for outgoing connections.
pub(in crate::config) fn read_tls(
    parent: &mut Section<'_>,
    legacy: &LegacyTls,
    digest: &mut DefaultHasher,
) -> Option<OutgoingTls> {
    let mut section = parent.section_or_empty("tls");
    let TlsSecurity { mode, verify } = legacy.read_security(&mut section);
    if legacy.ciphers.is_some() && section.has("ciphers") {
        section.error_at_key("ciphers", "s2s.ciphers is also set: keep only one of them");
    }
    let own = read_optional_identity(&mut section, digest);
    let proof = match verify {
        VerifyMode::None => {
            let no_effect = "it has no effect with verify_mode = \"none\"";
            section.skip(&["cacertfile", "crl_files"], no_effect);
            None
        }
        _ => Some(read_server_proof(&mut section, digest)),
    };
    let suites = read_ciphers(&mut section).or_else(|| legacy.ciphers.clone());
    let versions = read_versions(&mut section, suites.as_ref());
    (mode as u8, verify as u8).hash(digest);
    format!("{:?}", (&versions, &suites)).hash(digest);
    section.optional("disconnect_on_failure", boolean);
    section.optional("keep_secrets", boolean);
    if let Some(mut name) = section.section("server_name_indication") {
        name.optional("enabled", boolean);
        name.optional("host", text);
        name.optional("protocol", text);
        name.finish();
    }
    section.skip(
        &["disconnect_on_failure"],
        "verify_mode decides which certificates are accepted",
    );
    section.skip(
        &["keep_secrets"],
        "session keys of outgoing connections are never logged",
    );
    section.skip(
        &["server_name_indication"],
        "SNI always carries the remote name",
    );
    skip_library_options(&mut section);
    section.finish();
    let wanted = match (verify, proof) {
        (VerifyMode::Peer, Some(proof)) => CertificatePolicy::Proof(proof?),
        (VerifyMode::SelfsignedPeer, Some(proof)) => CertificatePolicy::ProofOrSelfSigned(proof?),
        _ => CertificatePolicy::Any,
    };
    Some(OutgoingTls {
        mode,
        dial: DialTls {
            wanted,
            versions: versions?,
            ciphers: suites.unwrap_or_default(),
        },
        own: own?,
    })
}

/// Builds the verifier for remote certificates from `cacertfile`, or else from the system trust
/// store.
pub(super) fn read_server_proof(
    section: &mut Section<'_>,
    digest: &mut DefaultHasher,
) -> Option<ServerProof> {
    if section.value("cacertfile").is_some() {
        let (anchors, revoked) = read_cas(section, digest)?;
        let proof = ServerProof::new(anchors, &revoked);
        return section.accept_at_key("cacertfile", proof);
    }
    let revoked = crate::config::tls::read_revoked(section, digest);
    system_proof(section, "cacertfile", &revoked)
}

pub(super) fn system_proof(
    section: &Section<'_>,
    key: &'static str,
    revoked: &RevocationLists,
) -> Option<ServerProof> {
    let found = section.diagnostics().snapshot().system_roots();
    let anchors = TrustAnchors::from_system(found);
    if anchors.is_empty() {
        let message = "the system trust store is empty, so no remote certificate can be verified: \
                       install CA certificates (Debian: apt-get install ca-certificates) or set cacertfile";
        section.warn_at_key(key, message);
        return Some(ServerProof::empty());
    }
    section.accept_at_key(key, ServerProof::new(anchors, revoked))
}
