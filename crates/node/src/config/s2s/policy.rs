//! Which remote domains are allowed: globally in `[s2s]`, and per local host in
//! `[host_config.s2s]`.

use strum::{EnumString, VariantNames};
use toml::de::DeValue;

use super::legacy::LegacyTls;
use super::listener::ServerListener;
use super::outgoing::security;
use crate::config::parser::{ConfigValue, Section, domain, one_of, string};
use crate::federation::{FederationPolicy, FederationSettings};

#[derive(Debug, Clone, Copy, PartialEq, Eq, EnumString, VariantNames)]
#[strum(serialize_all = "lowercase")]
enum Access {
    Allow,
    Deny,
}

/// Reads `default_policy` and `host_policy` over the `inherited` policy.
///
/// MongooseIM up to 5.0 merges a host's section with the global one, and later versions replace it.
/// A file does not state its version, so a remote domain is allowed only if both readings allow it.
pub(super) fn read(section: &mut Section<'_>, inherited: &FederationPolicy) -> FederationPolicy {
    let default = section.optional("default_policy", one_of::<Access>);
    let mut policy = FederationPolicy {
        denies: default.map_or(inherited.denies, |default| default == Access::Deny),
        hosts: inherited.hosts.clone(),
        ..FederationPolicy::default()
    };
    if default == Some(Access::Deny) {
        policy.hosts.clear();
    }
    for mut entry in section.sections("host_policy") {
        let host = entry.required("host", domain);
        let access = entry.required("policy", one_of::<Access>);
        entry.finish();
        if let (Some(host), Some(access)) = (host, access) {
            policy.hosts.insert(host, access == Access::Allow);
        }
    }
    policy
}

const GLOBAL_ONLY: &str = "the value in [s2s] applies to all hosts";

/// The federation settings that apply to all hosts.
pub(in crate::config) struct GlobalS2s<'a, 'b> {
    /// `[s2s]`
    pub(in crate::config) section: Section<'a>,
    /// `None`: federation is off, or `[s2s]` is invalid.
    pub(in crate::config) settings: Option<&'b FederationSettings>,
    pub(in crate::config) listeners: &'b [ServerListener],
}

impl GlobalS2s<'_, '_> {
    /// The policy of the host with this `section`. TLS settings are global, so a host that requires
    /// stricter ones does not federate.
    pub(in crate::config) fn read_host(&mut self, mut section: Section<'_>) -> FederationPolicy {
        let default = FederationPolicy::default();
        let mut policy = read(
            &mut section,
            self.settings.map_or(&default, |it| &it.policy),
        );
        for key in self.unmet_tls_requirements(&mut section) {
            let message = "TLS requirements cannot differ per host, so federation is disabled for this host: \
                           set the same value in [s2s]";
            section.warn_at_key(&key, message);
            policy = FederationPolicy {
                denies: true,
                ..FederationPolicy::default()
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
            let required = legacy.read_security(&mut tls);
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
fn strings(value: ConfigValue<'_>) -> Vec<Option<&str>> {
    match value.get() {
        DeValue::Array(items) => items
            .iter()
            .map(|item| string(value.part(item)).ok())
            .collect(),
        _ => vec![string(value).ok()],
    }
}
