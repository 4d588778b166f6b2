//! `[[listen.component]]`: component listeners, with their secrets, access rules and shapers.

mod access;
mod keys;
mod secrets;
mod shaper;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use strum::{EnumString, VariantNames};
use switchyard_listener::{
    AccessRule, Balance, ConflictBehaviour, ConflictScope, Domain, ListenerConfig, Secrets,
};

use super::ComponentTls;
use super::parser::{
    ConfigValue, Diagnostics, FromFiles, Parsed, Section, integer, one_of, port, string,
    unsigned_or_infinity,
};

pub(super) use access::{AccessRules, Acl};
pub(crate) use keys::{COMPONENT_KEYS, INSTANCE_KEYS, SERVER_KEYS};
pub(super) use keys::{
    hold, millis, millis_text, secrets_text, size, size_text, timeout, tls_mode,
};
pub(crate) use secrets::{
    ListenerSecrets, SecretOrigin, read_inline_secret, read_secret, read_secret_set,
};
pub(super) use shaper::Shapers;

/// The default of `access`: the built-in rule that allows every sender.
const DEFAULT_ACCESS: &str = "all";
/// The error for a key of `[[component]]`.
const MISPLACED: &str =
    "belongs in a [[component]] table: a listener has only domains, a list of allowed names";
/// The keys that say how many instances a name may have. A `[[component]]` decides that itself.
const CONFLICT_KEYS: [&str; 2] = ["conflict_behaviour", "conflict_scope"];
/// The keys that a `[[component]]` has itself, with its own defaults.
const REPLACED_KEYS: [&str; 4] = ["balance", "hold", "ping_timeout", "rejoin"];

/// `[[listen.component]]`: a port for components (contract L).
#[derive(Debug, Clone)]
pub(crate) struct ComponentListener {
    /// The listener crate's settings. `hosts` is filled in by `Config::listener_configs`.
    pub(crate) config: ListenerConfig,
    /// The handshake secrets and their origin.
    pub(crate) secrets: ListenerSecrets,
    /// The name and clauses of the access rule, for `check-config`.
    pub(crate) access_description: String,
    /// The shaper that gives `max_rate`, for `check-config`.
    pub(crate) shaper_name: String,
    /// `None`: plain text.
    pub(crate) tls: Option<FromFiles<ComponentTls>>,
    /// Byte offset of its `passwords`, or else of the section.
    at: Option<usize>,
    /// The written keys that do not apply to declared names, with their byte offsets.
    overridden: Vec<(&'static str, Option<usize>)>,
}

impl ComponentListener {
    pub(crate) fn read(
        mut section: Section<'_>,
        address: Option<SocketAddr>,
        rules: &AccessRules<'_>,
        shapers: &Shapers<'_>,
    ) -> Option<Self> {
        let secrets = ListenerSecrets::read(&mut section);
        let access = section.optional("access", |name| {
            Ok((rules.rule(name)?, rules.describe(string(name)?)))
        });
        let (access, access_description) =
            access.unwrap_or_else(|| (AccessRule::default(), DEFAULT_ACCESS.to_owned()));
        let (max_rate, shaper_name) = shapers.of_listener(&mut section);
        // The other keys are read even if the address or the secrets are invalid, so that all
        // errors are reported in one run.
        let placeholder = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let mut config = ListenerConfig::new(placeholder, Secrets::default());
        config.access = Arc::new(access);
        config.max_rate = max_rate;
        COMPONENT_KEYS.read(&mut section, &mut config);
        INSTANCE_KEYS.read(&mut section, &mut config.instances);
        if config.conflict_scope == ConflictScope::Cluster {
            let reason =
                "conflict_scope = \"cluster\" allows only one instance: remove one of the two keys";
            if config.conflict == ConflictBehaviour::Share {
                section.error_at_key("conflict_behaviour", reason);
            } else if config.balance.is_some_and(|it| it != Balance::Local) {
                section.warn_at_key("balance", reason);
            }
        }
        if config.balance == Some(Balance::Standby)
            && config.conflict_scope == ConflictScope::Node
            && config.conflict != ConflictBehaviour::Share
        {
            let reason = "without conflict_behaviour = \"share\", two copies cannot use the same \
                          node: set it, or declare the component with [[component]]";
            section.warn_at_key("balance", reason);
        }
        section.reject_misplaced("share", "write conflict_behaviour = \"share\"");
        for key in ["domain", "server", "copies"] {
            section.reject_misplaced(key, MISPLACED);
        }
        let at = section.offset_of("passwords");
        let overridden = CONFLICT_KEYS.into_iter().chain(REPLACED_KEYS);
        let overridden = overridden.filter(|key| section.has(key));
        let overridden = overridden
            .map(|key| (key, section.offset_of(key)))
            .collect();
        let tls = section.section("tls").map(ComponentTls::read);
        skip_erlang_options(&mut section);
        section.finish();
        let tls = match tls {
            Some(tls) => Some(tls?),
            None => None,
        };
        let secrets = secrets?;
        config.address = address?;
        config.secrets = secrets.secrets();
        config.tls = tls.as_ref().map(|tls| tls.value.tls.clone());
        Some(Self {
            config,
            secrets,
            access_description,
            shaper_name,
            tls,
            at,
            overridden,
        })
    }

    /// Whether its `domains` let `name` register, as a domain or as a prefix under `hosts`.
    pub(super) fn allows(&self, name: &Domain, hosts: &[Domain]) -> bool {
        self.config.domains.as_ref().is_none_or(|allowed| {
            let mut under = hosts
                .iter()
                .flat_map(|it| Domain::prepare(&format!("{name}.{it}")));
            allowed.admit(name) || under.any(|it| allowed.admit(&it))
        })
    }

    /// Reports each listener that admits nobody, and each name in `passwords` that another listener
    /// would admit with its shared secret.
    pub(super) fn check_secrets(
        all: &[Self],
        declared: &[&Domain],
        hosts: &[Domain],
        diagnostics: &Diagnostics,
    ) {
        for listener in all {
            if listener.secrets.is_empty() && declared.is_empty() {
                let message = "\"listen.component\": no component can connect: declare one with \
                               [[component]]";
                diagnostics.warning(listener.at, message);
            }
            let names = listener.secrets.names();
            for name in names.filter(|it| !declared.contains(it)) {
                for other in all.iter().filter(|it| it.shares_secret_with(name, hosts)) {
                    let message = format!(
                        "\"listen.component.passwords\": the listener on {} would admit {name} with \
                         its own secret: declare the name with [[component]], or set domains there",
                        other.config.address
                    );
                    diagnostics.warning(listener.at, message);
                }
            }
        }
    }

    /// Reports the keys that an operator would expect to apply to the `declared` names. `sharing`
    /// has those whose tables do not write `conflict_behaviour`.
    pub(super) fn check_overridden(
        &self,
        declared: &[&Domain],
        sharing: &[&Domain],
        hosts: &[Domain],
        diagnostics: &Diagnostics,
    ) {
        let kicks = self.config.conflict == ConflictBehaviour::KickOld;
        for (key, at) in &self.overridden {
            let affected = match CONFLICT_KEYS.contains(key) {
                true => sharing,
                false => declared,
            };
            let mut admitted = affected.iter().filter(|name| self.allows(name, hosts));
            let names = match (admitted.next(), admitted.count()) {
                (None, _) => continue,
                (Some(name), 0) => name.to_string(),
                (Some(name), more) => format!("{name} and {more} more"),
            };
            let why = match *key {
                "conflict_behaviour" if self.config.conflict == ConflictBehaviour::Share => {
                    continue;
                }
                "conflict_scope" if self.config.conflict_scope == ConflictScope::Node => continue,
                // Sample files spell out this default for the listener's own components.
                "conflict_behaviour" if !kicks && !self.secrets.is_empty() => continue,
                _ if CONFLICT_KEYS.contains(key) => {
                    "a [[component]] keeps all its copies, unless its own table sets conflict_behaviour"
                }
                // With a secret, the listener has components of its own that use the key.
                _ if !self.secrets.is_empty() => continue,
                _ => "write it in the [[component]] table",
            };
            let message = format!("\"listen.component.{key}\": has no effect on {names}: {why}");
            diagnostics.warning(*at, message);
        }
    }

    fn shares_secret_with(&self, name: &Domain, hosts: &[Domain]) -> bool {
        let secrets = &self.config.secrets;
        secrets.shared().is_some()
            && !secrets.by_name().contains_key(name)
            && self.allows(name, hosts)
    }

    /// The keys whose values, or what they refer to, differ from `old`.
    pub(crate) fn changes_since(&self, old: &Self) -> Vec<&'static str> {
        let mut changes = self.secrets.changes_since(&old.secrets);
        changes.extend(COMPONENT_KEYS.live_changes(&old.config, &self.config));
        changes.extend(INSTANCE_KEYS.live_changes(&old.config.instances, &self.config.instances));
        changes.extend((self.tls != old.tls).then_some("tls"));
        changes
    }
}

/// Validates and skips the MongooseIM listener options that have no effect here.
pub(in crate::config) fn skip_erlang_options(section: &mut Section<'_>) {
    section.optional("proto", one_of::<Proto>);
    section.optional("num_acceptors", integer(1..=u64::MAX));
    section.optional("hibernate_after", unsigned_or_infinity);
    let without_meaning = ["num_acceptors", "hibernate_after", "max_fsm_queue"];
    section.skip_unused(&without_meaning, "it tunes the Erlang runtime");
}

/// The only value of `proto`.
#[derive(EnumString, VariantNames)]
#[strum(serialize_all = "lowercase")]
enum Proto {
    Tcp,
}

/// The address that a listener binds; `None` if it is invalid.
pub(in crate::config) fn read_address(section: &mut Section<'_>) -> Option<SocketAddr> {
    let port = section.required("port", port);
    Some(SocketAddr::new(read_ip(section)?, port?))
}

/// Reads `ip_address`, which defaults to the unspecified address of `ip_version`. `None` if either
/// is invalid.
fn read_ip(section: &mut Section<'_>) -> Option<IpAddr> {
    let given = section.value("ip_address").is_some();
    let address = section.optional("ip_address", ip_address);
    let version = section.optional("ip_version", integer(0..=255));
    if version.is_some_and(|version| version != 4 && version != 6) {
        section.error_at_key("ip_version", "must be 4 or 6");
        return None;
    }
    let Some(address) = address else {
        return match version {
            _ if given => None,
            Some(6) => Some(Ipv6Addr::UNSPECIFIED.into()),
            _ => Some(Ipv4Addr::UNSPECIFIED.into()),
        };
    };
    let version_of_address = if address.is_ipv4() { 4 } else { 6 };
    if version.is_some_and(|version| version != version_of_address) {
        section.error_at_key("ip_version", "contradicts ip_address");
    }
    Some(address)
}

pub(in crate::config) fn ip_address(value: ConfigValue<'_>) -> Parsed<IpAddr> {
    let text = string(value)?;
    text.parse()
        .or_else(|_| value.reject("expected an IP address, such as \"127.0.0.1\""))
}
