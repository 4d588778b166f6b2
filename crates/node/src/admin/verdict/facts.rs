//! What a node knows about one domain.

use std::collections::BTreeSet;

use super::history::History;
use super::proto::{CommandState, InstanceSymptoms, Responsiveness, UplinkHealth, UplinkSymptom};
use crate::admin::traffic::Role;

/// The input of the verdict.
#[derive(Debug, Clone, Default)]
pub(crate) struct DomainFacts {
    /// Without a quorum and a lease, the node's table may be out of date.
    pub(crate) has_quorum: bool,
    /// `None` if the domain is not configured, and 0 if it is without a `[[component]]`.
    pub(crate) copies: Option<u64>,
    /// Its `[[component]]` has the key `copies`.
    pub(crate) has_written_copies: bool,
    pub(crate) instances: Vec<InstanceFacts>,
    /// The connectors that have no instance, because their command cannot start.
    pub(crate) connectors: Vec<InstanceSymptoms>,
    pub(crate) uplinks: Vec<UplinkFacts>,
    /// The nodes that carry the domain's traffic, and whose symptoms are not known.
    pub(crate) silent_nodes: BTreeSet<String>,
    /// Replayed room joins whose users' stanzas have to wait.
    pub(crate) waiting_joins: usize,
    pub(crate) has_delayed_stanzas: bool,
    /// The domain has joins in a full record.
    pub(crate) is_at_join_limit: bool,
    pub(crate) history: History,
}

#[derive(Debug, Clone)]
pub(crate) struct InstanceFacts {
    pub(crate) id: String,
    pub(crate) node: String,
    pub(crate) role: Role,
    /// The instance is connected to this node, or to one whose link is not down.
    pub(crate) is_reachable: bool,
    /// Routing chooses the instance for new traffic.
    pub(crate) is_chosen: bool,
    pub(crate) symptoms: InstanceSymptoms,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct UplinkFacts {
    /// `HOST:PORT`
    pub(crate) server: String,
    pub(crate) symptom: UplinkSymptom,
}

impl DomainFacts {
    pub(crate) fn reachable(&self) -> impl Iterator<Item = &InstanceFacts> {
        self.instances.iter().filter(|copy| copy.is_reachable)
    }

    /// `None` if the domain has no uplink.
    pub(crate) fn best_uplink(&self) -> Option<UplinkHealth> {
        let uplinks = self.uplinks.iter();
        uplinks.map(|uplink| uplink.symptom.health()).min()
    }

    /// Whether an uplink delivers, and all that do are acknowledged (contract U15).
    pub(crate) fn is_uplink_acknowledged(&self) -> bool {
        let symptoms = self.uplinks.iter().map(|uplink| &uplink.symptom);
        let mut open = symptoms.filter(|it| it.health().delivers()).peekable();
        open.peek().is_some() && open.all(|it| it.is_acknowledged)
    }
}

impl InstanceFacts {
    pub(crate) const fn takes_traffic(&self) -> bool {
        self.is_reachable && self.is_chosen
    }

    /// Whether a running component handles the instance's traffic.
    pub(super) fn serves(&self) -> bool {
        self.takes_traffic()
            && self.symptoms.command() == CommandState::Connected
            && self.symptoms.responsiveness() != Responsiveness::Frozen
    }
}

impl UplinkHealth {
    pub(crate) const fn delivers(self) -> bool {
        matches!(self, Self::Open | Self::Unprobed | Self::Late)
    }
}
