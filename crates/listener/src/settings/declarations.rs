//! Declared components, whose settings replace those of any listener that they connect to.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::access::AccessRule;
use super::listener_config::{Balance, ConflictScope, InstanceOptions, ListenerConfig};
use super::secrets::{SecretSet, Secrets};
use crate::xmpp::{Component, Domain, jid};

/// The settings of one declared component (contract L5).
#[derive(Debug, Clone)]
pub struct Declaration {
    /// The only secrets for its name.
    pub secrets: SecretSet,
    /// See [`ListenerConfig::balance`].
    pub balance: Balance,
    /// See [`ListenerConfig::hold`].
    pub hold: Duration,
    /// `None`: the listener's rule applies.
    pub access: Option<Arc<AccessRule>>,
    /// Its pings and room joins.
    pub instances: InstanceOptions,
}

/// All declared components of a node, by name.
#[derive(Debug, Default)]
pub struct Declarations(BTreeMap<Domain, Declaration>);

/// The settings for one component on one listener.
#[derive(Debug, Clone)]
pub(crate) struct ComponentSettings {
    pub(crate) config: Arc<ListenerConfig>,
    /// The name of its declaration, if it has one.
    pub(crate) declared: Option<Domain>,
}

impl FromIterator<(Domain, Declaration)> for Declarations {
    fn from_iter<T: IntoIterator<Item = (Domain, Declaration)>>(entries: T) -> Self {
        Self(entries.into_iter().collect())
    }
}

impl Declarations {
    pub(crate) fn get(&self, name: &Domain) -> Option<&Declaration> {
        self.0.get(name)
    }

    pub(super) fn secrets(&self) -> impl Iterator<Item = &SecretSet> {
        self.0.values().map(|it| &it.secrets)
    }

    /// The settings for `component` on `listener`. A prefix that covers another component's name
    /// has no secrets.
    pub(crate) fn resolve(
        &self,
        component: &Component,
        listener: &Arc<ListenerConfig>,
    ) -> ComponentSettings {
        let (name, hosts) = (&component.domain, &*listener.hosts);
        let found = match component.is_subdomain {
            true => self.0.get_key_value(name),
            false => self.owner(name, hosts),
        };
        let covers_another = component.is_subdomain
            && (hosts.iter().filter_map(|host| name.under(host)))
                .filter_map(|domain| self.owner(&domain, hosts))
                .any(|(owner, _)| owner != name);
        let config = match found {
            _ if covers_another => Arc::new(ListenerConfig {
                secrets: Secrets::default(),
                ..ListenerConfig::clone(listener)
            }),
            Some((_, declaration)) => Arc::new(declaration.applied_to(listener)),
            None => Arc::clone(listener),
        };
        let declared = found.map(|(name, _)| name.clone());
        ComponentSettings { config, declared }
    }

    /// The declared name that owns the domain of the JID `raw`.
    pub(crate) fn owner_of(&self, raw: &[u8], hosts: &[Domain]) -> Option<&Domain> {
        if self.0.is_empty() {
            return None;
        }
        Some(self.owner(&jid::prepared_domain(raw).ok()?, hosts)?.0)
    }

    /// The declaration of `domain`, or of its prefix under a served host.
    fn owner(&self, domain: &Domain, hosts: &[Domain]) -> Option<(&Domain, &Declaration)> {
        let of_prefix = |host: &Domain| {
            let prefix = domain.as_str().strip_suffix(host.as_str())?;
            self.0.get_key_value(prefix.strip_suffix('.')?)
        };
        (self.0.get_key_value(domain)).or_else(|| hosts.iter().find_map(of_prefix))
    }

    /// The declared name that is most like the undeclared `name`.
    pub(crate) fn nearest(&self, name: &Domain) -> Option<&Domain> {
        // The client is not authenticated, so its name must not decide how long this takes.
        let start: String = name.as_str().chars().take(64).collect();
        let names = self.0.keys().filter(|_| !self.0.contains_key(name));
        names.min_by_key(|it| strsim::levenshtein(&start, it.as_str()))
    }
}

impl Declaration {
    fn applied_to(&self, listener: &ListenerConfig) -> ListenerConfig {
        ListenerConfig {
            secrets: Secrets::new(Some(self.secrets.clone()), BTreeMap::new()),
            disconnect_revoked: true,
            share: true,
            conflict_scope: ConflictScope::Node,
            balance: self.balance,
            hold: self.hold,
            access: Arc::clone(self.access.as_ref().unwrap_or(&listener.access)),
            ..listener.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::guard::Secret;

    /// The secret for `name`, which is a prefix if it ends with `.*`. Each declared name is its own
    /// secret.
    fn secret_for(name: &str, declared: &[&str]) -> String {
        let domain = |name: &str| Domain::prepare(name).unwrap();
        let declare = |name: &&str| Declaration {
            secrets: SecretSet::new(Secret::new(name)),
            balance: Balance::Standby,
            hold: Duration::ZERO,
            access: None,
            instances: InstanceOptions::default(),
        };
        let declared = declared.iter().map(|it| (domain(it), declare(it)));
        let mut listener = ListenerConfig::new("[::]:1".parse().unwrap(), Secret::new("shared"));
        listener.hosts = ["example.org", "sub.example.org"].map(domain).into();
        let component = Component {
            domain: domain(name.trim_end_matches(".*")),
            is_subdomain: name.ends_with(".*"),
            hidden: false,
        };
        let found = Declarations::from_iter(declared).resolve(&component, &Arc::new(listener));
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
