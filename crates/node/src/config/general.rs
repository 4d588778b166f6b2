//! `[general]`: served hosts, the log level and the routing chain.

use strum::{Display, EnumString, VariantNames};
use switchyard_listener::Domain;

use super::LogLevel;
use super::parser::{
    ConfigKey, KeyTable, Section, domain, key, list, misspelling_of, one_of, set, string,
};

/// `[general]`
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct General {
    /// The served hosts (contract H). May be empty.
    pub(crate) hosts: Vec<Domain>,
    pub(crate) loglevel: LogLevel,
    /// The routing chain, in order (contract R1).
    pub(crate) routing_modules: Vec<RoutingModule>,
    /// Whether stanzas for subdomains of `hosts` may be routed to remote servers (contract F7).
    pub(crate) route_subdomains: bool,
}

type KeyTarget = General;

/// The keys of `[general]`.
pub(crate) const GENERAL_KEYS: KeyTable<KeyTarget> = KeyTable(&[&[
    ConfigKey::<KeyTarget>::new(
        "hosts",
        |section, key, it| it.hosts = section.set(key, domain).unwrap_or_default(),
        |it| set(&it.hosts),
    )
    .cluster_wide()
    .needs_restart(|it, running| it.hosts.clone_from(&running.hosts)),
    key!("loglevel", loglevel, one_of, |level| format!("{level:?}")),
    ConfigKey::new("routing_modules", read_chain, |it| {
        list(&it.routing_modules)
    })
    .cluster_wide()
    .needs_restart(|it, running| it.routing_modules.clone_from(&running.routing_modules)),
    key!(
        "route_subdomains",
        route_subdomains,
        |value| one_of::<RouteSubdomains>(value).map(|_| true),
        |is_on: bool| list(is_on.then_some("s2s"))
    )
    .cluster_wide()
    .needs_restart(|it, running| it.route_subdomains = running.route_subdomains),
]]);

/// Keys of MongooseIM 4, 5 and 6 that Switchyard does not use.
const SKIPPED: &[&str] = &[
    "all_metrics_are_global",
    "component_backend",
    "cowboy_server_name",
    "default_server_domain",
    "hide_service_name",
    "hidden_service_names",
    "host_types",
    "http_server_name",
    "language",
    "max_fsm_queue",
    "mongooseimctl_access_commands",
    "override",
    "pgsql_users_number_estimate",
    "rdbms_server_type",
    "registration_timeout",
    "replaced_wait_timeout",
    "s2s_backend",
    "sm_backend",
];

/// The only value of `route_subdomains`.
#[derive(EnumString, VariantNames)]
#[strum(serialize_all = "lowercase")]
enum RouteSubdomains {
    S2s,
}

impl Default for General {
    fn default() -> Self {
        Self {
            hosts: Vec::new(),
            loglevel: LogLevel::default(),
            routing_modules: RoutingModule::DEFAULT_CHAIN.to_vec(),
            route_subdomains: false,
        }
    }
}

impl General {
    pub(crate) fn read(mut section: Section<'_>) -> Self {
        let mut general = Self::default();
        GENERAL_KEYS.read(&mut section, &mut general);
        // Read with `[s2s]`.
        section.value("domain_certfile");
        general.warn_about_chain(&section);
        section.skip_unused(SKIPPED, "Switchyard does not use this MongooseIM setting");
        section.finish();
        general
    }

    fn warn_about_chain(&self, section: &Section<'_>) {
        let has = |module| self.routing_modules.contains(&module);
        if !has(RoutingModule::External) && !has(RoutingModule::ExternalLocalnode) {
            let message = "without mongoose_router_external or mongoose_router_external_localnode \
                           no stanza reaches a component";
            section.warn_at_key("routing_modules", message);
        }
    }
}

/// Reads the routing chain. A name that resembles no known module is the operator's own Erlang
/// module.
fn read_chain(section: &mut Section<'_>, key: &'static str, general: &mut General) {
    let modules = section.set(key, |value| {
        let name = string(value)?;
        match misspelling_of(name, 3, RoutingModule::VARIANTS.iter().copied()) {
            Some(_) => one_of(value).map(Ok),
            None => Ok(Err(name)),
        }
    });
    let Some(modules) = modules else {
        return;
    };
    general.routing_modules.clear();
    for module in modules {
        match module {
            Ok(module) => general.routing_modules.push(module),
            Err(name) => {
                let message = format!(
                    "the custom module {name} is skipped: Switchyard cannot run Erlang code. If it filters stanzas, \
                     replace it with an access rule"
                );
                section.warn_at_key(key, &message);
            }
        }
    }
}

/// A step of the routing chain, with MongooseIM's name (contract R1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Display, EnumString, VariantNames)]
pub(crate) enum RoutingModule {
    /// Filters.
    #[strum(serialize = "mongoose_router_global")]
    Global,
    /// Responds for the served hosts in `general.hosts` (contract H).
    #[strum(serialize = "mongoose_router_localdomain")]
    Localdomain,
    /// A component of that domain on this node.
    #[strum(serialize = "mongoose_router_external_localnode")]
    ExternalLocalnode,
    /// A component of that domain on any node.
    #[strum(serialize = "mongoose_router_external")]
    External,
    /// `prefix.HOST` of `is_subdomain` components (contract R4).
    #[strum(serialize = "mongoose_router_dynamic_domains")]
    DynamicDomains,
    /// A remote server (contract F), for domains that no component serves.
    #[strum(serialize = "ejabberd_s2s")]
    S2s,
}

impl RoutingModule {
    /// MongooseIM's default chain, used when `general.routing_modules` is absent.
    pub(crate) const DEFAULT_CHAIN: [Self; 6] = [
        Self::Global,
        Self::Localdomain,
        Self::ExternalLocalnode,
        Self::External,
        Self::DynamicDomains,
        Self::S2s,
    ];
}
