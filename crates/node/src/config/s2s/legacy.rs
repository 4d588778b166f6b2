//! The TLS keys that `[s2s]` had before MongooseIM 6.4.

use std::hash::DefaultHasher;

use strum::{EnumString, VariantNames};
use switchyard_listener::tls::{CipherSuites, Identity, TlsMode};

use crate::config::parser::{ReferencedFile, Section, boolean, one_of, text};
use crate::config::tls::{AcceptVersion1, VerifyMode, identity_of, read_ciphers, read_verify_mode};

/// Defaults for the `tls` tables.
#[derive(Debug, Clone, Default)]
pub(in crate::config) struct LegacyTls {
    /// `use_starttls`, for both directions.
    pub(super) minimum: Option<TlsSecurity>,
    /// `ciphers`, for outgoing connections.
    pub(super) ciphers: Option<CipherSuites>,
}

/// When TLS starts, and how peers are verified.
#[derive(Debug, Clone, Copy)]
pub(super) struct TlsSecurity {
    pub(super) mode: TlsMode,
    pub(super) verify: VerifyMode,
}

#[derive(EnumString, VariantNames)]
#[strum(serialize_all = "snake_case")]
enum UseStarttls {
    False,
    Optional,
    Required,
    RequiredTrusted,
}

impl TlsSecurity {
    /// Whether this is at least as strict as `required`.
    pub(super) fn satisfies(self, required: Self) -> bool {
        (self.mode != TlsMode::StartTls || required.mode == TlsMode::StartTls)
            && self.verify <= required.verify
    }
}

impl LegacyTls {
    pub(super) fn read(section: &mut Section<'_>) -> Self {
        section.has_legacy_key("ciphers", "s2s.outgoing.tls.ciphers");
        section.has_legacy_key(
            "use_starttls",
            "s2s.outgoing.tls.mode and listen.s2s.tls.mode, each with verify_mode",
        );
        let minimum = section.optional("use_starttls", |value| {
            let given = if boolean(value) == Ok(false) {
                UseStarttls::False
            } else {
                one_of(value)?
            };
            let (mode, verify) = match given {
                UseStarttls::False | UseStarttls::Optional => (TlsMode::StartTls, VerifyMode::None),
                UseStarttls::Required => (TlsMode::StartTlsRequired, VerifyMode::None),
                UseStarttls::RequiredTrusted => (TlsMode::StartTlsRequired, VerifyMode::Peer),
            };
            Ok(TlsSecurity { mode, verify })
        });
        Self {
            minimum,
            ciphers: read_ciphers(section),
        }
    }

    /// Reads `mode` and `verify_mode` of a `tls` table.
    pub(super) fn read_security(&self, tls: &mut Section<'_>) -> TlsSecurity {
        let default = self.minimum.unwrap_or(TlsSecurity {
            mode: TlsMode::StartTlsRequired,
            verify: VerifyMode::Peer,
        });
        let security = TlsSecurity {
            mode: tls.optional("mode", one_of).unwrap_or(default.mode),
            verify: read_verify_mode(tls).unwrap_or(default.verify),
        };
        if self
            .minimum
            .is_some_and(|minimum| !security.satisfies(minimum))
        {
            let key = if security.verify > default.verify {
                "verify_mode"
            } else {
                "mode"
            };
            tls.error_at_key(
                key,
                "is weaker than s2s.use_starttls: keep only one of them",
            );
        }
        security
    }
}

/// The certificates of `s2s.certfile`, and of `domain_certfile` in `[s2s]` or `[general]`. `None`
/// if one is invalid.
pub(super) fn read_certificates<'a>(
    s2s: &mut Section<'a>,
    general: &mut Section<'a>,
    digest: &mut DefaultHasher,
) -> Option<Vec<Identity>> {
    let mut identities = Vec::new();
    if s2s.has_legacy_key(
        "certfile",
        "s2s.outgoing.tls.certfile and listen.s2s.tls.certfile, or s2s.certfiles for both",
    ) {
        identities.push(read_certfile(s2s, digest));
    }
    for section in [s2s, general] {
        section.has_legacy_key("domain_certfile", "s2s.certfiles");
        for mut entry in section.sections("domain_certfile") {
            entry.required("domain", text);
            // These entries also serve MongooseIM's clients, so their files may not be on this
            // machine.
            match entry.required("certfile", text) {
                Some(name) if entry.directory_for(&name).join(&name).exists() => {
                    identities.push(read_certfile(&mut entry, digest));
                }
                _ => entry.skip(&["certfile"], "the file does not exist"),
            }
            entry.finish();
        }
    }
    identities.into_iter().collect()
}

fn read_certfile(section: &mut Section<'_>, digest: &mut DefaultHasher) -> Option<Identity> {
    let file = ReferencedFile::read(section, "certfile", digest)?;
    identity_of(section, &file, &file, None, AcceptVersion1::WithWarning)
}
