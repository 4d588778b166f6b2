//! `[modules.mod_disco]`: service discovery on served hosts.

use switchyard_listener::Domain;
use toml::de::DeValue;

use super::parser::{ConfigValue, Parsed, Section, boolean, domain, string, text};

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

impl Disco {
    pub(crate) fn read(mut section: Section<'_>) -> Self {
        let default = Self::default();
        let disco = Self {
            users_can_see_hidden_services: section
                .optional("users_can_see_hidden_services", boolean)
                .unwrap_or(default.users_can_see_hidden_services),
            extra_domains: section.set("extra_domains", domain).unwrap_or_default(),
            server_info: server_infos(&mut section),
        };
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
fn server_infos(section: &mut Section<'_>) -> Vec<ServerInfo> {
    let entries = section.sections("server_info");
    entries.into_iter().filter_map(server_info).collect()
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
