//! Maps MongooseIM's TLS options, written for OpenSSL or Erlang, to rustls. Restrictions are kept.

use strum::{Display, EnumString, VariantNames};
use switchyard_listener::tls::{CipherSuites, TlsVersion};

use super::reading::{Parsed, Section, Value, boolean, one_of, string, suggestion};

/// `verify_mode`: which peer certificates are accepted. Ordered from strictest to weakest.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Display, EnumString, VariantNames,
)]
#[strum(serialize_all = "snake_case")]
pub(super) enum VerifyMode {
    /// One issued by a trusted CA.
    #[default]
    Peer,
    /// That, or a self-signed one.
    SelfsignedPeer,
    /// Certificates are not verified.
    None,
}

/// `verify_mode` or the former `verify_peer`, if one is set.
pub(super) fn read_verify_mode(section: &mut Section<'_>) -> Option<VerifyMode> {
    let mode = section.optional("verify_mode", one_of);
    // After an invalid value, the keys that the mode would need are not reported as well.
    let mode = mode.or_else(|| section.has("verify_mode").then_some(VerifyMode::None));
    section.has_former("verify_peer", "verify_mode");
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
    section.has_former("protocol_options", "versions");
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
fn disabled_version(value: Value<'_>) -> Parsed<Option<TlsVersion>> {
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
            value.complain(format_args!("no such value: {}", suggestion(option, known)))
        }
    }
}

/// Warns of listener options that behave differently from MongooseIM's.
pub(super) fn warn_of_server_options(section: &mut Section<'_>, keep_secrets: bool) {
    if section.optional("early_data", boolean) == Some(true) {
        let message =
            "has no effect: TLS early data can be replayed, so Switchyard never accepts it";
        section.warn_at_key("early_data", message);
    }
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
