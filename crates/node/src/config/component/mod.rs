//! `[[component]]`: a component that owns its name (contract L5).
//!
//! A table resolves into a [`Declaration`], which overrides the settings of any listener, and
//! into an uplink.

mod checks;

use std::fmt;
use std::sync::Arc;

use switchyard_listener::{Declaration, Domain, InstanceOptions};
use switchyard_registry::Setting;

use super::listen::{
    AccessRules, INSTANCE_KEYS, SecretOrigin, hold, millis_text, read_secret_set, secrets_text,
    size, size_text,
};
use super::parser::{
    ConfigKey, ConfigValue, FromFiles, KeyTable, Parsed, Section, boolean, integer, key, list,
    one_of, some, string,
};
use super::uplink::{UplinkChecks, UplinkSection, domain_with_spelling};
use super::{ComponentListener, HostPort, NodeSection};

const MAX_COPIES: u64 = 10_000;

/// One `[[component]]` table.
#[derive(Debug, Clone)]
pub(crate) struct DeclaredComponent {
    pub(crate) domain: Domain,
    pub(crate) declaration: Declaration,
    /// How many instances the operator expects.
    pub(crate) copies: u64,
    pub(crate) has_written_copies: bool,
    pub(super) has_written_conflict: bool,
    server: Option<HostPort>,
    origin: SecretOrigin,
    /// The name and clauses of its own access rule, for `check-config`.
    access_description: Option<String>,
}

type KeyTarget = DeclaredComponent;

/// Together with [`INSTANCE_KEYS`].
const KEYS: KeyTable<KeyTarget> = KeyTable(&[&[
    ConfigKey::resolved("password", |table: &KeyTarget| {
        secrets_text(&table.declaration.secrets)
    })
    .cluster_wide_secret(),
    ConfigKey::resolved("server", |table: &KeyTarget| {
        list(table.server.as_ref()).to_ascii_lowercase()
    })
    .cluster_wide(),
    ConfigKey::resolved("access", |table: &KeyTarget| {
        list(
            table
                .declaration
                .access
                .iter()
                .map(|rule| rule.canonical_text()),
        )
    })
    .cluster_wide_secret(),
    key!("balance", declaration.balance, one_of)
        .cluster_wide()
        .always_shown(""),
    ConfigKey::<KeyTarget>::new(
        "hold",
        |section, key, table| hold(section, key, &mut table.declaration.hold),
        |table| millis_text(table.declaration.hold),
    )
    .cluster_wide()
    .always_shown(" ms"),
    key!("copies", copies, integer(1..=MAX_COPIES))
        .cluster_wide()
        .always_shown(""),
    key!("conflict_behaviour", declaration.conflict, one_of).cluster_wide(),
    key!(
        "hidden_components",
        declaration.hidden,
        some(boolean),
        or_listener
    )
    .cluster_wide(),
    key!(
        "max_stanza_size",
        declaration.max_stanza_size,
        some(size),
        |size: Option<u32>| or_listener(size.map(size_text))
    )
    .cluster_wide()
    .with_unit(" bytes"),
]]);

impl DeclaredComponent {
    /// Reads all `[[component]]` tables, and adds their uplinks to `uplinks`. An invalid table is
    /// reported and omitted.
    pub(super) fn read_all(
        root: &mut Section<'_>,
        rules: &AccessRules<'_>,
        node: Option<&NodeSection>,
        listeners: &[ComponentListener],
        checks: &mut UplinkChecks<'_>,
        uplinks: &mut Vec<FromFiles<UplinkSection>>,
    ) -> Vec<Self> {
        let mut components: Vec<Self> = Vec::new();
        for mut section in root.sections("component") {
            if let Some((component, spelling)) = Self::read(&mut section, rules) {
                let domain = &component.domain;
                if components.iter().any(|it| it.domain == *domain) {
                    let message = format!("another [[component]] has {domain} already");
                    section.error_at_key("domain", &message);
                } else if let Some(server) = component.server.clone() {
                    let name = (domain.clone(), spelling);
                    let uplink = UplinkSection::declared(server, name, &component.declaration);
                    checks.check(&section, "domain", &uplink.value);
                    uplinks.push(uplink);
                }
                component.compare_with(listeners, checks.hosts, &section);
                component.check_single_copy(&section);
                component.check_size(uplinks, node, &section);
                components.push(component);
            }
            section.finish();
        }
        components
    }

    /// Also returns the domain as the server spells it.
    fn read(section: &mut Section<'_>, rules: &AccessRules<'_>) -> Option<(Self, String)> {
        let name = section.required("domain", exact_domain);
        let secrets = read_secret_set(section);
        let server = section.optional("server", super::uplink::server);
        let access = section.optional("access", |name| {
            Ok((Arc::new(rules.rule(name)?), rules.describe(string(name)?)))
        });
        let (access, access_description) = access.unzip();
        let why = "a component's uplink is plain text: for TLS, omit server and write an [[uplink]]. \
                   For TLS towards the component, see [listen.component.tls]";
        section.reject_misplaced("tls", why);
        let why = "the conflict_behaviour of a [[component]] always applies to the whole cluster: \
                   remove this key";
        section.reject_misplaced("conflict_scope", why);
        section.reject_misplaced("hidden", "write hidden_components");
        // The other keys are read even if these are invalid, so that all errors are reported.
        let is_valid = name.is_some() && secrets.is_some();
        let (domain, spelling) =
            name.or_else(|| Some((Domain::prepare("invalid").ok()?, String::new())))?;
        let (origin, secrets) = secrets.unwrap_or_else(SecretOrigin::placeholder);
        let mut component = Self {
            domain,
            declaration: Declaration {
                access,
                ..Declaration::new(secrets)
            },
            copies: 1,
            has_written_copies: section.has("copies"),
            has_written_conflict: section.has("conflict_behaviour"),
            server,
            origin,
            access_description,
        };
        let instances = &mut component.declaration.instances;
        instances.needs_replacement = !section.has("ping_timeout");
        INSTANCE_KEYS.read(section, instances);
        KEYS.read(section, &mut component);
        is_valid.then_some((component, spelling))
    }

    /// The keys whose values, or what they refer to, differ from `old`.
    pub(super) fn changes_since(&self, old: &Self) -> Vec<&'static str> {
        let instances = [old, self].map(|it| &it.declaration.instances);
        let mut changes = KEYS.live_changes(old, self);
        changes.extend(INSTANCE_KEYS.live_changes(instances[0], instances[1]));
        // Writing the default value of these keys has a meaning of its own.
        for (key, has_changed) in [
            ("copies", old.has_written_copies != self.has_written_copies),
            (
                "ping_timeout",
                instances[0].needs_replacement != instances[1].needs_replacement,
            ),
        ] {
            if has_changed && !changes.contains(&key) {
                changes.push(key);
            }
        }
        changes
    }

    /// The values that nodes compare.
    pub(super) fn settings(&self) -> Vec<Setting> {
        let name = |key: &str| format!("component.{key} ({})", self.domain);
        let mut settings = KEYS.named_settings(name, self);
        settings.extend(INSTANCE_KEYS.named_settings(name, &self.declaration.instances));
        settings
    }

    /// The names and values that `check-config` prints.
    pub(crate) fn summary(&self) -> Vec<(&'static str, String)> {
        let default = Self {
            declaration: Declaration::new(self.declaration.secrets.clone()),
            ..self.clone()
        };
        let mut lines = vec![("secrets", format!("secret from {}", self.origin.key()))];
        lines.extend(self.access_description.clone().map(|it| ("access", it)));
        lines.extend(KEYS.summary(self, &default));
        let instances = &self.declaration.instances;
        lines.extend(INSTANCE_KEYS.summary(instances, &InstanceOptions::default()));
        if let Some((_, text)) = lines.iter_mut().find(|line| line.0 == "ping_timeout")
            && instances.needs_replacement
        {
            text.push_str(", if something can replace the instance");
        }
        lines
    }
}

/// As `check-config` shows it.
impl fmt::Display for DeclaredComponent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.server {
            Some(server) => write!(f, "{}, behind {server}", self.domain),
            None => self.domain.fmt(f),
        }
    }
}

/// The text of a key that the listener decides unless the table has it.
fn or_listener(value: Option<impl fmt::Display>) -> String {
    value.map_or_else(|| "the listener's".to_owned(), |value| value.to_string())
}

fn exact_domain(value: ConfigValue<'_>) -> Parsed<(Domain, String)> {
    match string(value)?.contains('*') {
        true => value.reject("expected one domain: write a [[component]] for each"),
        false => domain_with_spelling(value),
    }
}
