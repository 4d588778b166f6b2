//! Converts a verdict to the API's row, and its state back.

use super::proto::{DomainStatus, Instance};
use crate::admin::traffic::Role;
use crate::admin::verdict::proto::UplinkHealth;
use crate::admin::verdict::{DomainFacts, DomainState, InstanceFacts, assess};

impl DomainStatus {
    pub(crate) fn new(domain: &str, facts: &DomainFacts) -> Self {
        let verdict = assess(facts);
        let with_role = |roles: &[Role]| {
            let instances = facts.reachable().filter(|copy| roles.contains(&copy.role));
            instances.map(instance).collect()
        };
        let uplink = match facts.best_uplink() {
            None => "",
            Some(health) if health.delivers() => "open",
            Some(UplinkHealth::Lossy) => "lossy",
            Some(_) => "down",
        };
        Self {
            domain: domain.to_owned(),
            state: verdict.state().to_string(),
            configured: facts.copies.is_some(),
            copies: facts.copies.unwrap_or(0),
            active: with_role(&[Role::Active, Role::Draining]),
            standbys: with_role(&[Role::Standby]),
            uplink: uplink.to_owned(),
            uplink_acknowledged: facts.is_uplink_acknowledged(),
            last_takeover_ms: facts.history.last_takeover_ms.unwrap_or(0),
            problems: verdict.problems(domain),
        }
    }

    /// The row of a node whose table may be stale. It keeps only what the configuration says.
    pub(super) fn unknown(domain: &str, facts: &DomainFacts, why: &str) -> Self {
        let state = DomainState::Unknown.to_string();
        let uplink = facts.best_uplink().map(|_| state.clone());
        Self {
            domain: domain.to_owned(),
            state,
            configured: facts.copies.is_some(),
            copies: facts.copies.unwrap_or(0),
            uplink: uplink.unwrap_or_default(),
            problems: vec![why.to_owned()],
            ..Self::default()
        }
    }

    /// A state that only a later release knows counts as a warning.
    pub(crate) fn level(&self) -> DomainState {
        self.state.parse().unwrap_or(DomainState::Warning)
    }
}

fn instance(copy: &InstanceFacts) -> Instance {
    Instance {
        instance: copy.id.clone(),
        machine: copy.symptoms.machine.clone(),
        node: copy.node.clone(),
    }
}
