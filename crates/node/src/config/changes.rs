//! Compares two configurations, to report what a reload applies and what needs a restart.

use std::collections::BTreeMap;

use switchyard_listener::ListenerConfig;

use super::parser::FromFiles;
use super::{
    COMPONENT_KEYS, Cluster, ComponentListener, DeclaredComponent, GENERAL_KEYS, KeyTable,
    NODE_KEYS, NodeConfig, OUTGOING_KEYS, SERVER_KEYS, ServerListener, UplinkSection,
};

/// The differences between the running configuration and a new one. Holds key names only, because
/// values may be secrets.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ConfigChanges {
    /// Changes that a reload applies.
    pub(crate) live: Vec<String>,
    /// Changes that need a restart.
    pub(crate) pending: Vec<String>,
}

impl ConfigChanges {
    pub(crate) fn between(old: &NodeConfig, new: &NodeConfig) -> Self {
        // No `..` here: a new section must not compile until it is classified as live or
        // restart-only.
        let NodeConfig {
            general,
            log,
            node,
            cluster,
            registry,
            api,
            http,
            waiting,
            listeners,
            components,
            s2s,
            servers,
            uplinks,
            disco,
            certificates: _,
            snapshot: _,
        } = new;
        let mut changes = Self::default();
        changes.add_keys("general", &GENERAL_KEYS, &old.general, general);
        changes.add_keys("node", &NODE_KEYS, &old.node, node);
        let is_same_api = api.has_same_port(&old.api);
        changes.pending.extend(changed([
            (
                "cluster",
                !is_same_cluster(cluster.as_ref(), old.cluster.as_ref()),
            ),
            ("registry", *registry != old.registry),
            ("api", !is_same_api),
            ("http", *http != old.http),
            ("waiting", *waiting != old.waiting),
        ]));
        let tls = old.cluster_tls().zip(new.cluster_tls());
        let files = tls.is_some_and(|(old, new)| old.files != new.files);
        let secret = tls.is_some_and(|(old, new)| old.from_secret != new.from_secret);
        let tokens = api.access.tokens != old.api.access.tokens;
        changes.live.extend(changed([
            ("log.format", *log != old.log),
            ("cluster.tls", files),
            ("cluster secret or certificate names", secret),
            ("api.tls", is_same_api && api.tls != old.api.tls),
            ("api.tokens", is_same_api && tokens),
        ]));
        changes.add_listeners(
            "listen.component",
            &COMPONENT_KEYS,
            [&old.listeners, listeners],
            |it| &it.config,
            ComponentListener::changes_since,
        );
        let keys_differ = old.s2s.iter().zip(s2s).any(|(old, new)| {
            old.value.policy != new.value.policy
                || !OUTGOING_KEYS
                    .live_changes(&old.value, &new.value)
                    .is_empty()
        });
        if keys_differ || *s2s != old.s2s {
            changes.live.push("s2s".to_owned());
        }
        changes.add_listeners(
            "listen.s2s",
            &SERVER_KEYS,
            [&old.servers, servers],
            |it| &it.config,
            ServerListener::changes_since,
        );
        changes.add_components(&old.components, components);
        if written_uplinks(uplinks) != written_uplinks(&old.uplinks) {
            changes.live.push("uplink".to_owned());
        }
        if *disco != old.disco {
            changes.live.push("modules.mod_disco".to_owned());
        }
        changes
    }

    fn add_keys<T>(&mut self, section: &str, keys: &KeyTable<T>, old: &T, new: &T) {
        let live = keys.live_changes(old, new).into_iter();
        self.live.extend(live.map(|key| format!("{section}.{key}")));
        self.pending.extend(keys.pending_changes(section, old, new));
    }

    fn add_components(&mut self, old: &[DeclaredComponent], new: &[DeclaredComponent]) {
        let mut old: BTreeMap<_, _> = old.iter().map(|it| (&it.domain, it)).collect();
        for component in new {
            let what = match old.remove(&component.domain) {
                None => "added".to_owned(),
                Some(old) => component.changes_since(old).join(", "),
            };
            if !what.is_empty() {
                self.live
                    .push(format!("component {} ({what})", component.domain));
            }
        }
        let removed = old.keys().map(|it| format!("component {it} (removed)"));
        self.live.extend(removed);
    }

    /// Listeners are matched by address.
    fn add_listeners<L>(
        &mut self,
        section: &str,
        keys: &KeyTable<ListenerConfig>,
        [old, new]: [&Vec<L>; 2],
        config: fn(&L) -> &ListenerConfig,
        changes_since: fn(&L, &L) -> Vec<&'static str>,
    ) {
        for listener in new {
            let address = config(listener).address;
            let what = match old.iter().find(|old| config(old).address == address) {
                None => "added".to_owned(),
                Some(old) => {
                    self.pending.extend(keys.pending_changes(
                        section,
                        config(old),
                        config(listener),
                    ));
                    changes_since(listener, old).join(", ")
                }
            };
            if !what.is_empty() {
                self.live.push(format!("{section} {address} ({what})"));
            }
        }
        for address in old.iter().map(|old| config(old).address) {
            if new.iter().all(|new| config(new).address != address) {
                self.live.push(format!("{section} {address} (removed)"));
            }
        }
    }
}

/// What identifies each `[[uplink]]`.
fn written_uplinks(uplinks: &[FromFiles<UplinkSection>]) -> Vec<impl PartialEq> {
    let written = uplinks.iter().filter(|it| !it.value.is_declared);
    written.map(|it| (it, &it.value.domains)).collect()
}

fn changed<const N: usize>(keys: [(&str, bool); N]) -> impl Iterator<Item = String> {
    keys.into_iter().filter(|it| it.1).map(|it| it.0.to_owned())
}

/// Whether the sections are equal apart from certificates, and both or neither use TLS.
fn is_same_cluster(new: Option<&Cluster>, old: Option<&Cluster>) -> bool {
    let without_tls = |cluster: &Cluster| Cluster {
        tls: None,
        ..cluster.clone()
    };
    let has_tls = |cluster: &Cluster| cluster.tls.is_some();
    new.map(without_tls) == old.map(without_tls) && new.map(has_tls) == old.map(has_tls)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::parse;

    const OLD: &str = "[general]\nhosts = [\"example.org\"]\n[node]\nname = \"n\"\n\
        [[listen.component]]\nport = 1\npassword = \"one\"\n\
        [[listen.component]]\nport = 2\npassword = \"two\"\n";

    fn config(text: &str) -> NodeConfig {
        parse(Path::new("n.toml"), text).unwrap().config
    }

    /// The live and pending changes after replacing `what` with `with`.
    fn replaced(what: &str, with: &str) -> (String, String) {
        assert!(OLD.contains(what), "{what}");
        let new = config(&OLD.replacen(what, with, 1));
        let changes = ConfigChanges::between(&config(OLD), &new);
        (changes.live.join("; "), changes.pending.join("; "))
    }

    #[test]
    fn contract_a4_changes_are_listed_as_live_or_needing_a_restart() {
        let twice = "\"one\"\ncheck_from = false\nbacklog = 5";
        for (what, with, live, pending) in [
            ("\"one\"", "\"one\"", "", ""),
            (
                "\"one\"",
                "\"new\"",
                "listen.component 0.0.0.0:1 (password)",
                "",
            ),
            (
                "\"one\"",
                "[\"new\", \"one\"]",
                "listen.component 0.0.0.0:1 (password)",
                "",
            ),
            (
                "\"one\"",
                twice,
                "listen.component 0.0.0.0:1 (check_from, backlog)",
                "",
            ),
            (
                "\"one\"",
                "\"one\"\nreuse_port = true",
                "",
                "listen.component.reuse_port",
            ),
            (
                "password = \"one\"",
                "passwords = { a = \"one\" }",
                "listen.component 0.0.0.0:1 (password, passwords)",
                "",
            ),
            (
                "port = 2",
                "port = 3",
                "listen.component 0.0.0.0:3 (added); listen.component 0.0.0.0:2 (removed)",
                "",
            ),
            (
                "[node]",
                "loglevel = \"debug\"\n[node]",
                "general.loglevel",
                "",
            ),
            (
                "[node]",
                "[modules.mod_disco]\nextra_domains = [\"x\"]\n[node]",
                "modules.mod_disco",
                "",
            ),
            (
                "[node]",
                "[api]\nlisten = \"127.0.0.1:9\"\n[http]\n[node]",
                "",
                "api; http",
            ),
            ("[node]", "[node]\ndata_dir = \"/srv\"", "", "node.data_dir"),
            (
                "[node]",
                "[node]\nmax_outbox_bytes = 8388608",
                "",
                "node.max_outbox_bytes",
            ),
            (
                "hosts = [\"example.org\"]\n[node]\nname = \"n\"",
                "routing_modules = [\"mongoose_router_external\"]\n[node]\nname = \"m\"\n[cluster]\n\
                 name = \"c\"\nlisten = \"127.0.0.1:7\"\nmembers = [\"m=127.0.0.1:7\"]",
                "",
                "general.hosts; general.routing_modules; node.name; cluster",
            ),
        ] {
            let expected = (live.to_owned(), pending.to_owned());
            assert_eq!(replaced(what, with), expected, "{with}");
        }
    }
}
