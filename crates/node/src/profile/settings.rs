//! The keys of the configuration that must be the same on all nodes: those by which a component, or a stanza, would fare
//! differently from one node to the next. Addresses, files and what fits a node to its machine are its own.
//!
//! Nodes of other versions compare these texts: a key keeps its form, or gets another name.

use std::collections::BTreeSet;
use std::fmt::Display;

use switchyard_listener::tls::{TlsMode, Wanted};
use switchyard_listener::{DialbackSecret, ListenerConfig, Secret, SecretSet};
use switchyard_registry::{OnNoQuorum, Setting};

use crate::config::{Cluster, ComponentListener, Config, Disco, Entry, General, Uplink};
use crate::federation::Settings;

/// All of them.
pub(super) fn of(config: &Config) -> Vec<Setting> {
    let on_no_quorum = match config.registry.on_no_quorum {
        OnNoQuorum::Refuse => "refuse",
        OnNoQuorum::AcceptLocal => "accept_local",
    };
    let federates = if config.s2s.is_some() {
        "it on"
    } else {
        "it off"
    };
    let mut settings = vec![
        Setting::shown("registry.on_no_quorum", on_no_quorum),
        Setting::shown("s2s", federates),
    ];
    settings.extend(general(&config.general));
    settings.extend(config.cluster.iter().flat_map(cluster));
    settings.extend(disco(&config.disco));
    settings.extend(config.s2s.iter().flat_map(|it| s2s(&it.value)));
    settings.extend(uplinks(config.uplinks.iter().map(|it| &it.value)));
    for (position, listener) in (1..).zip(&config.listeners) {
        let (keys, port) = (components(listener), listener.config.address.port());
        settings.extend(keys.map(|key| key.of_listener("listen.component", position, port)));
    }
    for (position, listener) in (1..).zip(&config.servers) {
        let (keys, port) = (any_port(&listener.config), listener.config.address.port());
        settings.extend(keys.map(|key| key.of_listener("listen.s2s", position, port)));
    }
    settings
}

fn general(general: &General) -> [Setting; 3] {
    let subdomains = general.route_subdomains.then_some("s2s");
    [
        Setting::shown("general.hosts", set(&general.hosts)),
        Setting::shown("general.routing_modules", list(&general.routing_modules)),
        Setting::shown("general.route_subdomains", list(subdomains)),
    ]
}

fn cluster(cluster: &Cluster) -> Vec<Setting> {
    let timings = cluster.timings;
    let shortest = timings.election_max + timings.election_min;
    let longest = timings.election_max * 2;
    let mut settings = vec![
        Setting::shown("cluster.voters", cluster.voters),
        Setting::shown("cluster.lease", timings.lease.as_millis()),
        Setting::shown("cluster.heartbeat", timings.heartbeat.as_millis()),
        Setting::shown("cluster.election_timeout_min", shortest.as_millis()),
        Setting::shown("cluster.election_timeout_max", longest.as_millis()),
    ];
    if let Entry::Members(members) = &cluster.entry {
        let members = members
            .iter()
            .map(|it| format!("{}={}", it.name, it.address));
        settings.push(Setting::shown("cluster.members", list(members)));
    }
    settings
}

fn disco(disco: &Disco) -> [Setting; 3] {
    let info = disco.server_info.iter();
    let info = info.map(|info| format!("{}={}", info.name, info.urls.join(" ")));
    [
        Setting::shown(
            "modules.mod_disco.users_can_see_hidden_services",
            disco.users_can_see_hidden_services,
        ),
        Setting::shown("modules.mod_disco.extra_domains", set(&disco.extra_domains)),
        Setting::shown("modules.mod_disco.server_info", set(info)),
    ]
}

fn s2s(s2s: &Settings) -> [Setting; 8] {
    let policy = |allows| if allows { "allow" } else { "deny" };
    let hosts = s2s.policy.hosts.iter();
    let hosts = hosts.map(|(host, allows)| format!("{host}={}", policy(*allows)));
    let shared = s2s.shared.as_ref().map_or("", DialbackSecret::expose);
    let verify_mode = match s2s.tls.wanted {
        Wanted::Proof(_) => "peer",
        Wanted::ProofOrSelfSigned(_) => "selfsigned_peer",
        Wanted::Any => "none",
    };
    [
        Setting::shown("s2s.default_policy", policy(!s2s.policy.denies)),
        Setting::shown("s2s.host_policy", set(hosts)),
        Setting::hidden("s2s.shared", shared),
        // The way to a server may be another from each node.
        Setting::shown("s2s.outgoing.address", set(s2s.addresses.keys())),
        Setting::shown("s2s.outgoing.port", s2s.port),
        Setting::shown("s2s.outgoing.max_stanza_size", list(s2s.max_stanza_size)),
        Setting::shown("s2s.outgoing.tls.mode", tls_mode(s2s.mode)),
        Setting::shown("s2s.outgoing.tls.verify_mode", verify_mode),
    ]
}

fn uplinks<'a>(uplinks: impl Iterator<Item = &'a Uplink>) -> Vec<Setting> {
    let (mut settings, mut names) = (Vec::new(), Vec::new());
    for uplink in uplinks {
        let server = uplink.server.to_string().to_ascii_lowercase();
        for (domain, _) in &uplink.domains {
            let name = format!("{domain} at {server}");
            let key = |key| format!("uplink.{key} ({name})");
            settings.extend([
                Setting::hidden(&key("password"), uplink.secret.expose()),
                Setting::shown(&key("tls"), list(uplink.tls.as_ref().map(|_| "tls"))),
                Setting::shown(&key("max_stanza_size"), uplink.max_stanza_size),
                Setting::shown(&key("check_from"), uplink.check_from),
            ]);
            names.push(name);
        }
    }
    settings.push(Setting::shown("uplink", set(names)));
    settings
}

fn components(
    ComponentListener { config, .. }: &ComponentListener,
) -> impl Iterator<Item = Setting> {
    let by_name = config.secrets.by_name().iter();
    let by_name = by_name.map(|(name, set)| format!("{name}={}", secrets(set)));
    let domains = config.domains.as_ref().map(|it| set(it.texts()));
    let own = [
        Setting::hidden("password", &list(config.secrets.shared().map(secrets))),
        Setting::hidden("passwords", &list(by_name)),
        // What the rule and its classes say, whatever they are called.
        Setting::hidden("access", &format!("{:?}", config.access)),
        Setting::shown("check_from", config.check_from),
        Setting::shown("hidden_components", config.hidden_components),
        Setting::shown("conflict_behaviour", config.conflict),
        Setting::shown("conflict_scope", config.conflict_scope),
        Setting::shown("hold", config.hold.as_millis()),
        Setting::shown("s2s", config.s2s),
        Setting::shown("domains", domains.as_deref().unwrap_or("*")),
    ];
    own.into_iter().chain(any_port(config))
}

fn any_port(config: &ListenerConfig) -> [Setting; 4] {
    let rate = config.max_rate.map(|rate| format!("max_rate {rate}"));
    let size = match config.max_stanza_size {
        u32::MAX => "infinity".to_owned(),
        size => size.to_string(),
    };
    [
        Setting::shown("max_stanza_size", size),
        Setting::shown("shaper", list(rate)),
        Setting::shown("proxy_protocol", config.proxy_protocol),
        Setting::shown(
            "tls",
            list(config.tls.as_ref().map(|tls| tls_mode(tls.mode))),
        ),
    ]
}

const fn tls_mode(mode: TlsMode) -> &'static str {
    match mode {
        TlsMode::Tls => "tls",
        TlsMode::StartTls => "starttls",
        TlsMode::StartTlsRequired => "starttls_required",
    }
}

fn secrets(secrets: &SecretSet) -> String {
    let secrets = secrets.secrets().map(Secret::expose);
    set(secrets.map(|secret| format!("{}:{secret}", secret.len())))
}

/// Items whose order means nothing.
fn set(items: impl IntoIterator<Item = impl Display>) -> String {
    list(
        items
            .into_iter()
            .map(|item| item.to_string())
            .collect::<BTreeSet<_>>(),
    )
}

fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    match items.is_empty() {
        true => "none".to_owned(),
        false => items.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use switchyard_registry::NodeSecret;

    use crate::{config, golden};

    #[test]
    fn golden_settings_are_told_as_before() {
        let text = include_str!("../../../../tests/golden/settings.toml");
        let config = config::parse(Path::new("n.toml"), text).unwrap().config;
        let key = NodeSecret::new(b"key");
        let told: String = super::of(&config)
            .iter()
            .map(|it| it.in_words(&key) + "\n")
            .collect();
        let before = String::from_utf8(golden::read("settings.txt", told.as_bytes())).unwrap();
        for line in before.lines() {
            assert!(told.lines().any(|it| it == line), "no {line} in\n{told}");
        }
    }
}
