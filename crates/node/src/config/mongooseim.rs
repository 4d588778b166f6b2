//! The sections of a MongooseIM file that mostly concern users and databases (contract L1).
//! Restrictions in them that affect components or federation are applied, and the rest is skipped
//! with a warning.

use switchyard_listener::Domain;
use toml::de::DeValue;

use super::parser::{Section, boolean, misspelling_of, string};
use super::s2s::GlobalS2s;
use super::{Disco, ServerListener};
use crate::federation::FederationSettings;

/// The reason given for a skipped setting.
pub(super) const SKIPPED: &str = "Switchyard does not use this MongooseIM setting";

/// The top-level sections that only MongooseIM uses.
pub(super) const SECTIONS: &[&str] = &[
    "auth",
    "instrumentation",
    "internal_databases",
    "outgoing_pools",
    "services",
];

/// Modules that an operator could expect to protect components.
const FILTERS: [&str; 3] = ["mod_domain_isolation", "mod_external_filter", "mod_filter"];

const SHOW_HIDDEN: &str = "users_can_see_hidden_services";

/// Whether the file has settings that only MongooseIM uses.
pub(super) fn is_mongooseim_file(root: &mut Section<'_>) -> bool {
    SECTIONS.iter().any(|name| root.has(name))
        || root
            .section_or_empty("general")
            .has("default_server_domain")
}

/// Skips the kinds of `[[listen.KIND]]` that only MongooseIM has.
pub(super) fn skip_listeners(listen: &mut Section<'_>) {
    listen.skip_unused(&["c2s"], SKIPPED);
    // A WebSocket handler with a `service` table accepts components.
    let http = listen.value("http");
    if http.is_some_and(|http| has_key(http.get(), "service")) {
        let why = "components cannot connect over WebSocket: give them a [[listen.component]]";
        listen.skip(&["http"], why);
    } else {
        listen.skip_unused(&["http"], SKIPPED);
    }
}

/// Whether `value` contains `key` at any depth.
fn has_key(value: &DeValue<'_>, key: &str) -> bool {
    match value {
        DeValue::Table(table) => {
            table.contains_key(key) || table.values().any(|it| has_key(it.get_ref(), key))
        }
        DeValue::Array(items) => items.iter().any(|it| has_key(it.get_ref(), key)),
        _ => false,
    }
}

/// Returns `modules.mod_disco` of `parent`, and skips all other modules.
pub(super) fn disco_module<'a>(parent: &mut Section<'a>) -> Option<Section<'a>> {
    let mut modules = parent.section("modules")?;
    let disco = modules.section("mod_disco");
    for name in modules.keys() {
        if FILTERS.contains(&name) {
            let why = "it filters the stanzas of MongooseIM's users and does not restrict components: \
                       use listen.component.access for that";
            modules.skip(&[name], why);
        } else if misspelling_of(name, 1, ["mod_disco", "disco"]).is_none() && name != SHOW_HIDDEN {
            modules.skip_unused(&[name], "Switchyard does not run MongooseIM modules");
        }
    }
    modules.finish();
    disco
}

/// Applies `[[host_config]]` to the federation policy and to service discovery.
pub(super) fn read_host_configs(
    root: &mut Section<'_>,
    hosts: &[Domain],
    listeners: &[ServerListener],
    federation: Option<&mut FederationSettings>,
    disco: &mut Disco,
) {
    let mut global = GlobalS2s {
        section: root.section_or_empty("s2s"),
        settings: federation.as_deref(),
        listeners,
    };
    let mut policy = global
        .settings
        .map(|it| it.policy.clone())
        .unwrap_or_default();
    for mut section in root.sections("host_config") {
        // MongooseIM treats the two keys as synonyms.
        let key = if section.value("host_type").is_some() {
            "host_type"
        } else {
            "host"
        };
        section.value("host");
        if let Some(own) = section.section("s2s").map(|s2s| global.read_host(s2s))
            && let Some(name) = section.required(key, string)
        {
            let host = Domain::prepare(name).ok();
            let is_listed = host.as_ref().is_some_and(|host| hosts.contains(host));
            let is_duplicate = match host {
                Some(host) if is_listed || (key == "host" && name.contains('.')) => {
                    if !is_listed {
                        section.warn_at_key(
                            key,
                            &format!("{host} is not in general.hosts: check the spelling"),
                        );
                    }
                    policy.by_host.insert(host, Some(own)).is_some()
                }
                _ => {
                    let message = "the domains of a host type are unknown, so its host_config.s2s restrictions apply \
                                   to every local domain outside general.hosts";
                    section.warn_at_key(key, message);
                    policy.by_host_type.insert(name.to_owned(), own).is_some()
                }
            };
            if is_duplicate {
                section.error_at_key("s2s", "is set twice for this host: merge the two sections");
            }
        }
        read_host_disco(&mut section, disco);
        section.skip_unused(
            &["acl", "access", "shaper"],
            "listeners use only the top-level section, as in MongooseIM",
        );
        section.skip_unused(&["general"], SKIPPED);
        section.skip_unused(SECTIONS, SKIPPED);
        finish_leniently(section);
    }
    if let Some(settings) = federation
        && policy.is_per_host()
    {
        for host in hosts {
            policy.by_host.entry(host.clone()).or_default();
        }
        settings.policy = policy;
    }
}

fn read_host_disco(host: &mut Section<'_>, disco: &mut Disco) {
    let Some(mut section) = disco_module(host) else {
        return;
    };
    if section.optional(SHOW_HIDDEN, boolean) == Some(false) && disco.users_can_see_hidden_services
    {
        disco.users_can_see_hidden_services = false;
        section.warn_at_key(
            SHOW_HIDDEN,
            "cannot differ per host, so hidden components are hidden on all hosts",
        );
    }
    section.skip(
        &["extra_domains", "server_info", "iqdisc"],
        "[modules.mod_disco] applies to all hosts",
    );
    finish_leniently(section);
}

/// Released versions accept any key in `host_config`, so only a misspelt or misplaced restriction
/// is an error.
fn finish_leniently(mut section: Section<'_>) {
    let restrictions = [
        "s2s",
        "modules",
        "default_policy",
        "host_policy",
        SHOW_HIDDEN,
    ];
    for name in section.unknown_keys() {
        if !restrictions.contains(&name) && misspelling_of(name, 2, restrictions).is_none() {
            section.skip(&[name], "Switchyard does not know this key");
        }
    }
    section.finish();
}
