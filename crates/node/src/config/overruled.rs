//! Corrects this node's `[[component]]` tables by those of most nodes (contract L6).

use std::collections::BTreeMap;

use switchyard_listener::timers::DECLARED_HOLD;
use switchyard_listener::{Balance, Declarations, Domain, Secret, SecretSet};
use switchyard_registry::{DomainKey, Name, NameVote, Policy, Rulings};

use super::NodeConfig;

impl NodeConfig {
    /// What the other nodes learn about this node's declarations.
    pub(crate) fn votes(&self) -> BTreeMap<DomainKey, NameVote> {
        let votes = self.components.iter().map(|component| {
            let (name, declaration) = (&component.domain, &component.declaration);
            let secrets = declaration.secrets.secrets().map(Secret::expose);
            let vote = NameVote::new(name.as_str(), policy_of(declaration.balance), secrets);
            (DomainKey::prepared(name.clone()), vote)
        });
        votes.collect()
    }

    /// The declarations that apply under `rulings`.
    pub(crate) fn declarations(&self, rulings: &Rulings) -> Declarations {
        let components = self.components.iter();
        let mut own: BTreeMap<_, _> = components
            .map(|component| (component.domain.clone(), component.declaration.clone()))
            .collect();
        let mut overruled = Vec::new();
        for (name, ruling) in rulings {
            let Ok(name) = Domain::prepare(name.as_str()) else {
                continue;
            };
            let mut valid: Vec<_> = match own.get_mut(&name) {
                Some(declaration) => {
                    declaration.balance = ruling
                        .policy
                        .and_then(balance_of)
                        .unwrap_or(declaration.balance);
                    declaration.secrets.secrets().cloned().collect()
                }
                None => self.listener_secrets(&name).cloned().collect(),
            };
            valid.retain(|secret| ruling.accepts(name.as_str(), secret.expose()));
            overruled.push((name, valid));
        }
        let mut declarations = Declarations::from_iter(own);
        for (name, valid) in overruled {
            declarations.overrule(name, valid);
        }
        declarations
    }

    /// [`Self::expected_components`] with the names that most nodes declare, and without those that
    /// they have removed.
    pub(crate) fn expected_under(&self, rulings: &Rulings) -> Vec<(Name, u32)> {
        let hold_ms = u32::try_from(DECLARED_HOLD.as_millis()).unwrap_or(u32::MAX);
        let ruled = rulings.keys().flat_map(|name| {
            [Name::of_domain, Name::of_prefix].map(|form| (form(name.clone()), hold_ms))
        });
        let is_withdrawn = |name: &Name| {
            rulings
                .get(&name.domain)
                .is_some_and(|ruling| ruling.is_withdrawn)
        };
        let all = ruled.chain(self.expected_components());
        all.filter(|(name, _)| !is_withdrawn(name)).collect()
    }

    fn listener_secrets<'a>(&'a self, name: &'a Domain) -> impl Iterator<Item = &'a Secret> {
        let secrets = self
            .listeners
            .iter()
            .map(|listener| &listener.config.secrets);
        let sets =
            secrets.filter_map(|secrets| secrets.by_name().get(name).or_else(|| secrets.shared()));
        sets.flat_map(SecretSet::secrets)
    }
}

/// The registry's term for `balance`.
pub(crate) const fn policy_of(balance: Balance) -> Policy {
    match balance {
        Balance::Local => Policy::Local,
        Balance::Sender => Policy::Sender,
        Balance::Recipient => Policy::Recipient,
        Balance::Standby => Policy::Standby,
    }
}

pub(crate) fn balance_of(policy: Policy) -> Option<Balance> {
    let all = [
        Balance::Local,
        Balance::Sender,
        Balance::Recipient,
        Balance::Standby,
    ];
    all.into_iter()
        .find(|balance| policy_of(*balance) == policy)
}
