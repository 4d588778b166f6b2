//! `[s2s]` and `[[listen.s2s]]`: federation (contract F).
//!
//! - `certfiles`: local certificates; `outgoing`, `listener`: the two directions; `policy`: allowed remote domains
//! - `legacy`: keys of MongooseIM before 6.4; `per_host`: `[host_config.s2s]`

mod certfiles;
mod legacy;
mod listener;
mod outgoing;
mod per_host;
mod policy;

use std::hash::Hash;

use switchyard_listener::tls::Certificates;
use switchyard_listener::{DialbackSecret, Secret};

pub(super) use self::legacy::LegacyTls;
pub(crate) use self::listener::ServerListener;
pub(crate) use self::outgoing::OUTGOING_KEYS;
pub(super) use self::outgoing::read_tls;
pub(super) use self::per_host::Global;
use super::listen::read_inline_secret;
use super::reading::{FromFiles, Section};
use crate::federation::{Policy, Settings};

/// The contents of `[s2s]`.
#[derive(Debug, Default)]
pub(super) struct Read {
    /// `None`: federation is off, or an error was reported.
    pub(super) settings: Option<FromFiles<Settings>>,
    /// The certificates for both directions; `None` as above.
    pub(super) certificates: Option<Certificates>,
    pub(super) legacy: LegacyTls,
}

/// Reads `[s2s]`. A `[[listen.s2s]]` without it enables federation with the defaults.
pub(super) fn read(root: &mut Section<'_>) -> Read {
    let mut read = Read::default();
    let mut general = root.section_or_empty("general");
    if root.value("s2s").is_none() && !root.section_or_empty("listen").has("s2s") {
        general.skip(&["domain_certfile"], "federation is off");
        return read;
    }
    read.settings = FromFiles::read(root.section_or_empty("s2s"), |section, inputs| {
        let policy = policy::read(section, &Policy::default());
        let shared = read_inline_secret(section, "shared");
        shared.as_ref().map(Secret::expose).hash(inputs);
        read.legacy = LegacyTls::read(section);
        let former = legacy::read_certificates(section, &mut general, inputs);
        read.certificates =
            certfiles::read(section, inputs)
                .zip(former)
                .map(|(current, former)| {
                    former
                        .into_iter()
                        .rfold(current, |all, identity| all.with(Some(identity)))
                });
        Some(Settings {
            policy,
            shared: shared.map(|shared| DialbackSecret::new(shared.expose().as_bytes())),
            ..outgoing::read(section, read.certificates.as_ref(), &read.legacy, inputs)?
        })
    });
    read
}
