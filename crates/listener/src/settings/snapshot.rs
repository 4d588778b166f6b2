//! Everything that one reload gives a listener, resolved for each declared name.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::declarations::Declarations;
use super::listener_config::ListenerConfig;
use super::secrets::{SecretSet, Secrets};
use crate::guard::Secret;
use crate::xmpp::{Component, Domain};

/// The settings for one name on one listener.
#[derive(Debug, Clone)]
pub(crate) struct ComponentSettings {
    pub(crate) config: Arc<ListenerConfig>,
    /// The name of the declaration that these settings come from.
    pub(crate) declared: Option<Domain>,
}

/// A listener's settings between two reloads.
#[derive(Debug)]
pub(crate) struct SettingsSnapshot {
    /// The settings of the port, and of undeclared names.
    pub(crate) listener: ComponentSettings,
    pub(crate) declarations: Arc<Declarations>,
    declared: BTreeMap<Domain, ComponentSettings>,
}

impl SettingsSnapshot {
    pub(crate) fn new(config: Arc<ListenerConfig>, declarations: Arc<Declarations>) -> Self {
        let declared = declarations.iter().map(|(name, declaration)| {
            let settings = ComponentSettings {
                config: Arc::new(declaration.applied_to(&config)),
                declared: Some(name.clone()),
            };
            (name.clone(), settings)
        });
        Self {
            declared: declared.collect(),
            listener: ComponentSettings {
                config,
                declared: None,
            },
            declarations,
        }
    }

    pub(crate) fn hosts(&self) -> &[Domain] {
        &self.listener.config.hosts
    }

    /// The settings of the declaration `name`, or the listener's if there is no such declaration.
    pub(super) fn declared_as(&self, name: Option<&Domain>) -> &ComponentSettings {
        name.and_then(|name| self.declared.get(name))
            .unwrap_or(&self.listener)
    }

    /// The settings for `component`. A prefix that covers another component's name has no secrets.
    pub(crate) fn resolve(&self, component: &Component) -> ComponentSettings {
        let name = self.declarations.name_of(component, self.hosts());
        let mut settings = self.declared_as(name).clone();
        if self.declarations.covers_another(component, self.hosts()) {
            Arc::make_mut(&mut settings.config).secrets = Secrets::default();
        }
        settings
    }

    /// Every secret with which some name can authenticate.
    pub(crate) fn all_secrets(&self) -> Vec<Secret> {
        let all = std::iter::once(&self.listener).chain(self.declared.values());
        all.map(|settings| &settings.config.secrets)
            .flat_map(|secrets| secrets.by_name().values().chain(secrets.shared()))
            .flat_map(SecretSet::secrets)
            .cloned()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::declarations::Declaration;
    use super::*;

    /// The secret for `name`, which is a prefix if it ends with `.*`. Each declared name is its own
    /// secret.
    fn secret_for(name: &str, declared: &[&str]) -> String {
        let domain = |name: &str| Domain::prepare(name).unwrap();
        let declare = |name: &str| Declaration::new(SecretSet::new(Secret::new(name)));
        let declared = declared.iter().map(|name| (domain(name), declare(name)));
        let mut listener = ListenerConfig::new("[::]:1".parse().unwrap(), Secret::new("shared"));
        listener.hosts = ["example.org", "sub.example.org"].map(domain).into();
        let component = Component {
            domain: domain(name.trim_end_matches(".*")),
            is_subdomain: name.ends_with(".*"),
            hidden: false,
        };
        let declarations = Arc::new(declared.collect());
        let snapshot = SettingsSnapshot::new(Arc::new(listener), declarations);
        let found = snapshot.resolve(&component);
        let secrets = found.config.secrets.shared().into_iter();
        let secrets = secrets.flat_map(SecretSet::secrets);
        secrets.map(Secret::expose).collect()
    }

    #[test]
    fn contract_l5_no_form_of_a_declared_name_takes_another_secret() {
        for (name, declared, expected) in [
            ("irc.test", &["irc.test"][..], "irc.test"),
            ("IRC.Test.", &["irc.test"], "irc.test"),
            ("a.irc.test", &["irc.test"], "shared"),
            ("irc.*", &["irc"], "irc"),
            ("irc.example.org", &["irc"], "irc"),
            ("irc.*", &["irc.example.org"], ""),
            ("irc.*", &["irc", "irc.example.org"], ""),
            (
                "irc.example.org",
                &["irc", "irc.example.org"],
                "irc.example.org",
            ),
            ("x.sub.*", &["x"], ""),
            ("x.*", &["x.sub"], ""),
            ("bot.*", &["irc"], "shared"),
        ] {
            assert_eq!(secret_for(name, declared), expected, "{name} {declared:?}");
        }
    }
}
