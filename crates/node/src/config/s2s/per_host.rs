//! `[host_config.s2s]`: federation settings of one local host.

use toml::de::DeValue;

use super::legacy::LegacyTls;
use super::listener::ServerListener;
use super::outgoing::security;
use super::policy;
use crate::config::reading::{Section, Value, string};
use crate::federation::{Policy, Settings};

const GLOBAL_ONLY: &str = "the value in [s2s] applies to all hosts";

/// The federation settings that apply to all hosts.
pub(in crate::config) struct Global<'a, 'b> {
    /// `[s2s]`
    pub(in crate::config) section: Section<'a>,
    /// `None`: federation is off, or `[s2s]` is invalid.
    pub(in crate::config) settings: Option<&'b Settings>,
    pub(in crate::config) listeners: &'b [ServerListener],
}

impl Global<'_, '_> {
    /// The policy of the host with this `section`. TLS settings are global, so a host that requires stricter ones does
    /// not federate.
    pub(in crate::config) fn read_host(&mut self, mut section: Section<'_>) -> Policy {
        let default = Policy::default();
        let mut policy = policy::read(
            &mut section,
            self.settings.map_or(&default, |it| &it.policy),
        );
        for key in self.unmet_tls_requirements(&mut section) {
            let message = "TLS requirements cannot differ per host, so federation is disabled for this host: \
                           set the same value in [s2s]";
            section.warn_at_key(&key, message);
            policy = Policy {
                denies: true,
                ..Policy::default()
            };
        }
        section.skip(
            &[
                "shared",
                "address",
                "certfile",
                "domain_certfile",
                "dns",
                "max_retry_delay",
            ],
            GLOBAL_ONLY,
        );
        section.finish();
        policy
    }

    fn unmet_tls_requirements(&mut self, section: &mut Section<'_>) -> Vec<String> {
        let mut unmet = Vec::new();
        let outbound = self.settings.map(security);
        let legacy = LegacyTls::read(section);
        let mut both_directions = self
            .listeners
            .iter()
            .map(ServerListener::security)
            .chain(outbound);
        if legacy
            .minimum
            .is_some_and(|minimum| !both_directions.all(|it| it.satisfies(minimum)))
        {
            unmet.push("use_starttls".to_owned());
        }
        if let (Some(ciphers), Some(settings)) = (&legacy.ciphers, self.settings)
            && !settings.tls.ciphers.is_subset_of(ciphers)
        {
            unmet.push("ciphers".to_owned());
        }
        let mut outgoing = section.section_or_empty("outgoing");
        if let Some(mut tls) = outgoing.section("tls") {
            let required = legacy.read_security(&mut tls, true);
            if outbound.is_some_and(|it| !it.satisfies(required)) {
                unmet.push("outgoing.tls".to_owned());
            }
            let mut global = self
                .section
                .section_or_empty("outgoing")
                .section_or_empty("tls");
            for key in ["cacertfile", "crl_files", "versions", "ciphers"] {
                let wanted = tls.value(key).map(strings).unwrap_or_default();
                if !wanted.is_empty() && global.value(key).map(strings) != Some(wanted) {
                    unmet.push(format!("outgoing.tls.{key}"));
                }
            }
            tls.skip(
                &[
                    "certfile",
                    "keyfile",
                    "password",
                    "disconnect_on_failure",
                    "keep_secrets",
                    "server_name_indication",
                ],
                GLOBAL_ONLY,
            );
            tls.finish();
        }
        outgoing.skip(
            &[
                "address",
                "connection_timeout",
                "dns",
                "ip_versions",
                "max_retry_delay",
                "max_stanza_size",
                "port",
                "shaper",
                "state_timeout",
                "stream_timeout",
            ],
            GLOBAL_ONLY,
        );
        outgoing.finish();
        unmet
    }
}

/// The text of a string, or of each string in an array.
fn strings(value: Value<'_>) -> Vec<Option<&str>> {
    match value.get() {
        DeValue::Array(items) => items
            .iter()
            .map(|item| string(value.part(item)).ok())
            .collect(),
        _ => vec![string(value).ok()],
    }
}
