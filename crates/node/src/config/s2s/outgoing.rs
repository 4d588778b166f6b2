use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash};
use std::time::Duration;

use switchyard_listener::Domain;
use switchyard_listener::tls::{
    Certificates, CipherSuites, DialTls, Identity, RevocationLists, ServerProof, TlsMode,
    TlsVersion, TrustAnchors, Wanted,
};

use crate::config::listen::ip_address;
use crate::config::reading::{
    Section, boolean, domain, integer, one_of, port, positive_or_infinity, string, text,
    whole_or_infinity,
};
use crate::config::tls::{
    AcceptVersion1, VerifyMode, ciphers, read_authorities, read_identity, read_versions,
};
use crate::federation::{Address, Policy, Reach, Settings};

/// A year: as good as never.
const NEVER: Duration = Duration::from_secs(365 * 24 * 3600);

/// Reads `[s2s.outgoing]`. What is not there is as by default.
pub(super) fn read<'a>(
    parent: &mut Section<'a>,
    certificates: Option<&Certificates>,
    inputs: &mut DefaultHasher,
) -> Option<Settings> {
    let mut section = parent.section("outgoing");
    let tls = section.as_mut().and_then(|section| section.section("tls"));
    let has_tls = section.as_ref().is_some_and(|section| section.has("tls"));
    let tls = match (tls, has_tls) {
        (Some(tls), _) => read_tls(tls, inputs),
        (None, true) => None,
        (None, false) => by_default(parent),
    };
    let mut settings = Settings {
        policy: Policy::default(),
        shared: None,
        certificates: Certificates::default(),
        addresses: HashMap::new(),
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
            wanted: Wanted::Any,
            versions: Vec::new(),
            ciphers: CipherSuites::default(),
        },
        reach: Reach::default(),
    };
    if let Some(section) = section {
        read_options(section, &mut settings);
    }
    let said = (
        &settings.port,
        &settings.ip_versions,
        settings.connection_timeout,
    );
    format!("{said:?}").hash(inputs);
    let times = (
        settings.state_timeout,
        settings.stream_timeout,
        settings.max_retry_delay,
    );
    (times, settings.dns_timeout, settings.dns_retries).hash(inputs);
    settings.max_stanza_size.hash(inputs);
    let mut addresses: Vec<_> = settings.addresses.iter().collect();
    addresses.sort_by_key(|(domain, _)| *domain);
    addresses.hash(inputs);
    let Tls { mode, dial, own } = tls?;
    settings.mode = mode;
    settings.tls = dial;
    settings.certificates = certificates?.with(own);
    Some(settings)
}

fn read_options(mut section: Section<'_>, settings: &mut Settings) {
    let seconds = |value| integer(1..=86_400)(value).map(Duration::from_secs);
    let millis = |value| {
        let millis = positive_or_infinity(value)?;
        Ok(millis.map_or(NEVER, Duration::from_millis))
    };
    section.assign("port", &mut settings.port, port);
    if let Some(versions) = section.set("ip_versions", integer(4..=6)) {
        match versions.is_empty() || versions.contains(&5) {
            true => section.error_at_key("ip_versions", "expected 4, 6 or both"),
            false => settings.ip_versions = versions,
        }
    }
    section.assign(
        "connection_timeout",
        &mut settings.connection_timeout,
        millis,
    );
    section.assign("state_timeout", &mut settings.state_timeout, millis);
    section.assign("stream_timeout", &mut settings.stream_timeout, millis);
    section.assign("max_retry_delay", &mut settings.max_retry_delay, seconds);
    if let Some(mut dns) = section.section("dns") {
        dns.assign("timeout", &mut settings.dns_timeout, seconds);
        if let Some(retries) = dns.optional("retries", integer(0..=100)) {
            settings.dns_retries = usize::try_from(retries).unwrap_or_default();
        }
        dns.finish();
    }
    for mut address in section.sections("address") {
        let host: Option<Domain> = address.required("host", domain);
        let ip = address.required("ip_address", ip_address);
        let at = address.optional("port", port).unwrap_or(settings.port);
        let is_direct = address.optional("tls", boolean).unwrap_or(false);
        address.finish();
        if let (Some(host), Some(ip)) = (host, ip) {
            let port = at;
            settings.addresses.insert(
                host,
                Address {
                    ip,
                    port,
                    is_direct,
                },
            );
        }
    }
    settings.max_stanza_size = section.optional("max_stanza_size", |value| {
        // MongooseIM uses 0 for "no limit".
        let bytes = whole_or_infinity(value)?.filter(|bytes| *bytes > 0);
        Ok(bytes
            .and_then(|bytes| bytes.try_into().ok())
            .unwrap_or(usize::MAX))
    });
    section.optional("shaper", string);
    let without_meaning = ["shaper"];
    section.skip(
        &without_meaning,
        "servers that are dialled send no stanzas here: it has no meaning",
    );
    section.finish();
}

/// `[s2s.outgoing.tls]`
pub(in crate::config) struct Tls {
    mode: TlsMode,
    pub(in crate::config) dial: DialTls,
    /// What is shown to the server.
    pub(in crate::config) own: Option<Identity>,
}

fn by_default(section: &Section<'_>) -> Option<Tls> {
    Some(Tls {
        mode: TlsMode::StartTlsRequired,
        dial: DialTls {
            wanted: Wanted::Proof(system_proof(
                section,
                "outgoing",
                &RevocationLists::default(),
            )?),
            versions: TlsVersion::ALL.to_vec(),
            ciphers: CipherSuites::default(),
        },
        own: None,
    })
}

pub(in crate::config) fn read_tls(
    mut section: Section<'_>,
    inputs: &mut DefaultHasher,
) -> Option<Tls> {
    let mode = section
        .optional("mode", one_of)
        .unwrap_or(TlsMode::StartTls);
    let verify = section.optional("verify_mode", one_of).unwrap_or_default();
    let own = match section.has("certfile") {
        true => Some(read_identity(&mut section, AcceptVersion1::Never, inputs)),
        false => {
            section.skip(
                &["keyfile", "password"],
                "it has no effect without certfile",
            );
            None
        }
    };
    let proof = match verify {
        VerifyMode::None => {
            let no_effect = "it has no effect with verify_mode = \"none\"";
            section.skip(&["cacertfile", "crl_files"], no_effect);
            None
        }
        _ => Some(read_proof(&mut section, inputs)),
    };
    let suites = section.optional("ciphers", ciphers);
    let versions = read_versions(&mut section, suites.as_ref());
    (mode as u8, verify as u8).hash(inputs);
    format!("{:?}", (&versions, &suites)).hash(inputs);
    section.optional("disconnect_on_failure", boolean);
    section.optional("keep_secrets", boolean);
    if let Some(mut name) = section.section("server_name_indication") {
        name.optional("enabled", boolean);
        name.optional("host", text);
        name.optional("protocol", text);
        name.finish();
    }
    let without_meaning = [
        "disconnect_on_failure",
        "keep_secrets",
        "server_name_indication",
        "module",
    ];
    section.skip(
        &without_meaning,
        "it has no meaning here: servers are always asked for by their domain",
    );
    section.finish();
    let wanted = match (verify, proof) {
        (VerifyMode::Peer, Some(proof)) => Wanted::Proof(proof?),
        (VerifyMode::SelfsignedPeer, Some(proof)) => Wanted::ProofOrSelfSigned(proof?),
        _ => Wanted::Any,
    };
    Some(Tls {
        mode,
        dial: DialTls {
            wanted,
            versions: versions?,
            ciphers: suites.unwrap_or_default(),
        },
        own: match own {
            Some(own) => Some(own?),
            None => None,
        },
    })
}

/// Which certificates prove a domain: those of `cacertfile`, or of the authorities that the system trusts.
pub(super) fn read_proof(
    section: &mut Section<'_>,
    inputs: &mut DefaultHasher,
) -> Option<ServerProof> {
    if section.has("cacertfile") {
        let (anchors, revoked) = read_authorities(section, inputs)?;
        let proof = ServerProof::new(anchors, &revoked);
        return section.accept_at_key("cacertfile", proof);
    }
    let revoked = crate::config::tls::read_revoked(section, inputs);
    system_proof(section, "cacertfile", &revoked)
}

pub(super) fn system_proof(
    section: &Section<'_>,
    key: &'static str,
    revoked: &RevocationLists,
) -> Option<ServerProof> {
    let found = section.problems().snapshot().system_roots();
    let anchors = TrustAnchors::from_system(found);
    if anchors.is_empty() {
        let message = "the system has no certificates of authorities (Debian: apt-get install ca-certificates): no \
                       certificate proves anything; name some in cacertfile";
        section.warn_at_key(key, message);
        return Some(ServerProof::nobody());
    }
    section.accept_at_key(key, ServerProof::new(anchors, revoked))
}
