use std::collections::HashMap;
use std::hash::DefaultHasher;

use switchyard_listener::tls::rustls::pki_types::UnixTime;
use switchyard_listener::tls::{CertificateChain, Certificates};

use crate::config::reading::{FileOfKey, Section};
use crate::config::tls::{AcceptVersion1, identity_of};

/// Reads `certfiles`: shell patterns of files with a chain and its key in each, or with the key beside it. `None` if
/// anything is wrong with one.
pub(super) fn read(section: &mut Section<'_>, inputs: &mut DefaultHasher) -> Option<Certificates> {
    if section.value("certfiles").is_none() {
        return Some(Certificates::default());
    }
    let mut pairs = FileOfKey::read_pairs(section, "certfiles", inputs)?;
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

/// Marks each certificate whose names are all covered by valid certificates that last longer, such as the `live/NAME`
/// that certbot leaves beside `live/NAME-0001`.
fn mark_superseded<'a>(files: impl Iterator<Item = &'a mut FileOfKey>) {
    let parsed = files.filter_map(|file| {
        let chain = CertificateChain::from_pem(&file.contents).ok()?;
        let (_, validity) = chain.validities().next()?;
        Some((file, chain.dns_names(), validity))
    });
    let parsed: Vec<_> = parsed.collect();
    let now = UnixTime::now();
    let mut covered_until = HashMap::<String, u64>::new();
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
