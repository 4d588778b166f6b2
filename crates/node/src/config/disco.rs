//! `[modules.mod_disco]`: service discovery on served hosts.

use switchyard_listener::Domain;
use toml::de::DeValue;

use super::parser::{
    ConfigKey, ConfigValue, KeyTable, Parsed, Section, boolean, domain, key, set, string, text,
};

/// `[modules.mod_disco]`: what a served host returns to service discovery (contract H2).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Disco {
    /// Whether hidden components are listed to users, that is, to JIDs with a localpart.
    pub(crate) users_can_see_hidden_services: bool,
    /// Domains listed in addition to the registered components.
    pub(crate) extra_domains: Vec<Domain>,
    /// The contact addresses in disco#info (XEP-0157) that apply to the host itself.
    pub(crate) server_info: Vec<ServerInfo>,
}

/// One field of the XEP-0157 form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServerInfo {
    /// The field's name, such as `abuse-addresses`.
    pub(crate) name: String,
    pub(crate) urls: Vec<String>,
}

impl Default for Disco {
    fn default() -> Self {
        Self {
            users_can_see_hidden_services: true,
            extra_domains: Vec::new(),
            server_info: Vec::new(),
        }
    }
}

type KeyTarget = Disco;

pub(crate) const DISCO_KEYS: KeyTable<KeyTarget> = KeyTable(&[&[
    key!(
        "users_can_see_hidden_services",
        users_can_see_hidden_services,
        boolean
    )
    .cluster_wide(),
    ConfigKey::<KeyTarget>::new(
        "extra_domains",
        |section, key, disco| disco.extra_domains = section.set(key, domain).unwrap_or_default(),
        |disco| set(&disco.extra_domains),
    )
    .cluster_wide(),
    ConfigKey::new("server_info", read_server_info, server_info_text).cluster_wide(),
]]);

impl Disco {
    pub(crate) fn read(mut section: Section<'_>) -> Self {
        let mut disco = Self::default();
        DISCO_KEYS.read(&mut section, &mut disco);
        section.skip_unused(
            &["iqdisc"],
            "Switchyard does not use this MongooseIM setting",
        );
        section.finish();
        disco
    }
}

/// Reads the `server_info` entries that apply to all modules or to `mod_disco`, which responds for
/// the host.
fn read_server_info(section: &mut Section<'_>, key: &'static str, disco: &mut Disco) {
    let entries = section.sections(key);
    disco.server_info = entries.into_iter().filter_map(server_info).collect();
}

fn server_info_text(disco: &Disco) -> String {
    let entries = disco.server_info.iter();
    set(entries.map(|info| format!("{}={}", info.name, info.urls.join(" "))))
}

fn server_info(mut section: Section<'_>) -> Option<ServerInfo> {
    let name = section.required("name", text);
    let key = section.renamed("module", "modules");
    let modules = section.optional(key, modules);
    section.require("urls");
    let urls = section.list("urls", text).unwrap_or_default();
    section.finish();
    if modules.is_some_and(|modules| !modules.contains(&"mod_disco")) {
        return None;
    }
    Some(ServerInfo {
        name: name?,
        urls: urls.into_iter().map(|(_, url)| url).collect(),
    })
}

/// Parses a list of module names. As in MongooseIM, `"all"` is the same as omitting the key.
fn modules<'a>(value: ConfigValue<'a>) -> Parsed<Vec<&'a str>> {
    match value.get() {
        DeValue::Array(names) => names.iter().map(|name| string(value.part(name))).collect(),
        DeValue::String(_) if string(value)? == "all" => Ok(vec!["mod_disco"]),
        _ => value.expected("an array of module names or \"all\""),
    }
}
