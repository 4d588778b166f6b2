//! Declared components, whose settings replace those of any listener that they connect to.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::access::AccessRule;
use super::listener_config::{
    Balance, ConflictBehaviour, ConflictScope, InstanceOptions, ListenerConfig,
};
use super::secrets::{SecretSet, Secrets};
use crate::guard::Secret;
use crate::timers::{DECLARED_HOLD, DEFAULT_PING_TIMEOUT};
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
    /// What happens to a second copy, on any node.
    pub conflict: ConflictBehaviour,
    /// Replaces [`ListenerConfig::hidden_components`].
    pub hidden: Option<bool>,
    /// Replaces [`ListenerConfig::max_stanza_size`].
    pub max_stanza_size: Option<u32>,
    /// Its pings and room joins.
    pub instances: InstanceOptions,
}

impl Declaration {
    /// A declaration with the default for every other key.
    #[must_use]
    pub const fn new(secrets: SecretSet) -> Self {
        Self {
            secrets,
            balance: Balance::Standby,
            hold: DECLARED_HOLD,
            access: None,
            conflict: ConflictBehaviour::Share,
            hidden: None,
            max_stanza_size: None,
            instances: InstanceOptions {
                ping_timeout: Some(DEFAULT_PING_TIMEOUT),
                needs_replacement: true,
                rejoin: true,
            },
        }
    }

    /// The component's settings on `listener`. No other code combines the two.
    pub(super) fn applied_to(&self, listener: &ListenerConfig) -> ListenerConfig {
        ListenerConfig {
            secrets: Secrets::new(Some(self.secrets.clone()), BTreeMap::new()),
            disconnect_revoked: true,
            conflict: self.conflict,
            instances: self.instances,
            conflict_scope: match self.conflict {
                ConflictBehaviour::Share => ConflictScope::Node,
                _ => ConflictScope::Cluster,
            },
            hidden_components: self.hidden.unwrap_or(listener.hidden_components),
            max_stanza_size: self.max_stanza_size.unwrap_or(listener.max_stanza_size),
            balance: Some(self.balance),
            hold: self.hold,
            access: Arc::clone(self.access.as_ref().unwrap_or(&listener.access)),
            ..listener.clone()
        }
    }
}

/// All declared components of a node, by name.
#[derive(Debug, Default)]
pub struct Declarations {
    own: BTreeMap<Domain, Declaration>,
    /// The names that most nodes declare differently, each with those of this node's secrets that
    /// remain valid for it (contract L6).
    overruled: BTreeMap<Domain, Vec<Secret>>,
}

impl FromIterator<(Domain, Declaration)> for Declarations {
    fn from_iter<T: IntoIterator<Item = (Domain, Declaration)>>(entries: T) -> Self {
        Self {
            own: entries.into_iter().collect(),
            overruled: BTreeMap::new(),
        }
    }
}

impl Declarations {
    /// Reserves `name`, whether or not this node declares it, and revokes all secrets but `valid`.
    pub fn overrule(&mut self, name: Domain, valid: Vec<Secret>) {
        self.overruled.insert(name, valid);
    }

    /// Whether the other nodes deny `secret` one of the names of `component`.
    pub(crate) fn revokes(&self, component: &Component, secret: &Secret, hosts: &[Domain]) -> bool {
        let mut names = self.overruled_names(component, hosts);
        names.any(|(_, valid)| !valid.contains(secret))
    }

    /// Whether most nodes declare one of the names of `component`, and this one does not.
    pub(crate) fn lacks(&self, component: &Component, hosts: &[Domain]) -> bool {
        let mut names = self.overruled_names(component, hosts);
        names.any(|(name, _)| !self.own.contains_key(name))
    }

    fn overruled_names<'a>(
        &'a self,
        component: &'a Component,
        hosts: &'a [Domain],
    ) -> impl Iterator<Item = (&'a Domain, &'a Vec<Secret>)> {
        let (name, is_prefix) = (&component.domain, component.is_subdomain);
        let covered = hosts.iter().filter(move |_| is_prefix);
        let owners = covered.filter_map(|host| self.reserved_name(&name.under(host)?, hosts));
        let owners = owners.chain(self.reserved_name(name, if is_prefix { &[] } else { hosts }));
        owners.filter_map(|owner| self.overruled.get_key_value(owner))
    }

    /// The declared or overruled name that owns `domain`.
    fn reserved_name(&self, domain: &Domain, hosts: &[Domain]) -> Option<&Domain> {
        names_of(domain, hosts).find_map(|name| match self.own.get_key_value(name) {
            Some((name, _)) => Some(name),
            None => Some(self.overruled.get_key_value(name)?.0),
        })
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Domain, &Declaration)> {
        self.own.iter()
    }

    /// The name under which `component` is declared.
    pub(super) fn name_of(&self, component: &Component, hosts: &[Domain]) -> Option<&Domain> {
        let hosts = if component.is_subdomain { &[] } else { hosts };
        self.owner(&component.domain, hosts)
    }

    /// Whether `component` is a prefix that stands for another declared name under some host.
    pub(super) fn covers_another(&self, component: &Component, hosts: &[Domain]) -> bool {
        let name = &component.domain;
        component.is_subdomain
            && (hosts.iter().filter_map(|host| name.under(host)))
                .filter_map(|domain| self.owner(&domain, hosts))
                .any(|owner| owner != name)
    }

    /// Whether the JID `raw` is at a reserved name other than that of `sender`.
    pub(crate) fn is_reserved_for_another(
        &self,
        raw: &[u8],
        sender: Option<&Component>,
        hosts: &[Domain],
    ) -> bool {
        if self.own.is_empty() && self.overruled.is_empty() {
            return false;
        }
        let domain = jid::prepared_domain(raw).ok();
        let owner = domain.and_then(|domain| self.reserved_name(&domain, hosts));
        let name_of = |sender: &Component| {
            self.reserved_name(
                &sender.domain,
                if sender.is_subdomain { &[] } else { hosts },
            )
        };
        owner.is_some() && owner != sender.and_then(name_of)
    }

    /// The declared name that is `domain`, or its prefix under a served host.
    fn owner(&self, domain: &Domain, hosts: &[Domain]) -> Option<&Domain> {
        names_of(domain, hosts).find_map(|name| Some(self.own.get_key_value(name)?.0))
    }

    /// The declared name that is most like the undeclared `name`.
    pub(crate) fn nearest(&self, name: &Domain) -> Option<&Domain> {
        // The client is not authenticated, so its name must not decide how long this takes.
        let start: String = name.as_str().chars().take(64).collect();
        let names = self.own.keys().filter(|_| !self.own.contains_key(name));
        names.min_by_key(|declared| strsim::levenshtein(&start, declared.as_str()))
    }
}

/// `domain`, followed by its prefixes under the served hosts.
fn names_of<'a>(domain: &'a Domain, hosts: &'a [Domain]) -> impl Iterator<Item = &'a str> {
    let prefix = |host: &Domain| {
        domain
            .as_str()
            .strip_suffix(host.as_str())?
            .strip_suffix('.')
    };
    std::iter::once(domain.as_str()).chain(hosts.iter().filter_map(prefix))
}
