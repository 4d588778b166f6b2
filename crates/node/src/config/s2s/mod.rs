//! `[s2s]` and `[[listen.s2s]]`: federation (contract F).
//!
//! `outgoing` and `listener` read the two directions, `policy` the allowed remote domains, and
//! `legacy` the keys of MongooseIM before 6.4.

mod legacy;
mod listener;
mod outgoing;
mod policy;

use std::hash::{DefaultHasher, Hash};

use switchyard_listener::system::HashMap;
use switchyard_listener::tls::rustls::pki_types::UnixTime;
use switchyard_listener::tls::{CertificateChain, Certificates};
use switchyard_listener::{DialbackSecret, Secret};

use super::listen::read_inline_secret;
use super::parser::{FromFiles, ReferencedFile, Section};
use super::tls::{AcceptVersion1, identity_of};
use crate::federation::{FederationPolicy, FederationSettings};

pub(super) use legacy::LegacyTls;
pub(crate) use listener::ServerListener;
pub(crate) use outgoing::OUTGOING_KEYS;
pub(super) use outgoing::read_tls;
pub(super) use policy::GlobalS2s;

/// The contents of `[s2s]`.
#[derive(Debug, Default)]
pub(super) struct S2sSection {
    /// `None`: federation is off, or an error was reported.
    pub(super) settings: Option<FromFiles<FederationSettings>>,
    /// The certificates for both directions; `None` as above.
    pub(super) certificates: Option<Certificates>,
    pub(super) legacy: LegacyTls,
}

/// Reads `[s2s]`. A `[[listen.s2s]]` without it enables federation with the defaults.
pub(super) fn read(root: &mut Section<'_>) -> S2sSection {
    let mut read = S2sSection::default();
    let mut general = root.section_or_empty("general");
    if root.value("s2s").is_none() && !root.section_or_empty("listen").has("s2s") {
        general.skip(&["domain_certfile"], "federation is off");
        return read;
    }
    read.settings = FromFiles::read(root.section_or_empty("s2s"), |section, digest| {
        let policy = policy::read(section, &FederationPolicy::default());
        let shared = read_inline_secret(section, "shared");
        shared.as_ref().map(Secret::expose).hash(digest);
        read.legacy = LegacyTls::read(section);
        let former = legacy::read_certificates(section, &mut general, digest);
        read.certificates = read_certfiles(section, digest)
            .zip(former)
            .map(|(current, former)| {
                former
                    .into_iter()
                    .rfold(current, |all, identity| all.with(Some(identity)))
            });
        Some(FederationSettings {
            policy,
            shared: shared.map(|shared| DialbackSecret::new(shared.expose().as_bytes())),
            ..outgoing::read(section, read.certificates.as_ref(), &read.legacy, digest)?
        })
    });
    read
}

/// Reads `certfiles`, a list of shell patterns. Each matching file holds a chain, with its key in
/// the same file or beside it. `None` if an error was reported.
fn read_certfiles(section: &mut Section<'_>, digest: &mut DefaultHasher) -> Option<Certificates> {
    if section.value("certfiles").is_none() {
        return Some(Certificates::default());
    }
    let mut pairs = ReferencedFile::read_pairs(section, "certfiles", digest)?;
    mark_superseded(pairs.iter_mut().map(|(chain, _)| chain));
    let identities = pairs.iter().map(|(chain, key)| {
        let key = key.as_ref().unwrap_or(chain);
        identity_of(section, chain, key, None, AcceptVersion1::Never)
    });
    // Collected in two steps, so that every bad file is reported.
    let identities: Vec<_> = identities.collect();
    identities
        .into_iter()
        .collect::<Option<_>>()
        .map(Certificates::new)
}

/// Marks each certificate whose names are all covered by valid certificates that last longer, such
/// as the `live/NAME` that certbot leaves beside `live/NAME-0001`.
fn mark_superseded<'a>(files: impl Iterator<Item = &'a mut ReferencedFile>) {
    let parsed = files.filter_map(|file| {
        let chain = CertificateChain::from_pem(&file.contents).ok()?;
        let (_, validity) = chain.validities().next()?;
        Some((file, chain.dns_names(), validity))
    });
    let parsed: Vec<_> = parsed.collect();
    let now = UnixTime::now();
    let mut covered_until = HashMap::<String, u64>::default();
    for (_, names, validity) in parsed
        .iter()
        .filter(|(.., validity)| validity.includes(now))
    {
        for name in names {
            let until = covered_until.entry(name.to_ascii_lowercase()).or_default();
            *until = validity.not_after().max(*until);
        }
    }
    for (file, names, validity) in parsed {
        let outlasts = |name: &str| {
            covered_until.get(&name.to_ascii_lowercase()) > Some(&validity.not_after())
        };
        let is_covered = |name: &String| {
            outlasts(name)
                || name
                    .split_once('.')
                    .is_some_and(|(_, parent)| outlasts(&format!("*.{parent}")))
        };
        file.is_superseded = !names.is_empty() && names.iter().all(is_covered);
    }
}
