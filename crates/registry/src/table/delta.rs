//! The effects of a log entry on the table, as routing, watchers and the event log receive them.

use std::collections::HashMap;
use std::sync::Arc;

use super::command::Name;
use super::rows::ServedHosts;
use crate::{
    DomainKeys, Incarnation, InstanceRecord, InstanceRole, NodeId, Registration, RegistrationId,
};

/// What the log entry `revision` changed in the table, in order. A pure function of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delta {
    /// The index of the entry.
    pub revision: u64,
    /// Its effects.
    pub changes: Vec<TableChange>,
}

/// One change to the table.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants explain their fields")]
pub enum TableChange {
    /// A row was added.
    Added(FullRow),
    /// A row was removed. The role is [`InstanceRole::Awaited`] if the instance is expected back.
    Removed(FullRow),
    /// The role of a row may have changed, or another instance on its node has left.
    Updated(FullRow),
    /// An instance is no longer awaited. A snapshot also reports a newly awaited one this way.
    Awaited(FullRow),
    /// An incarnation has started.
    NodeJoined { id: NodeId, info: NodeInfo },
    /// An incarnation has ended. The removals of its rows come earlier in the same delta.
    NodeGone {
        id: NodeId,
        incarnation: Incarnation,
        name: Arc<str>,
        ending: IncarnationEnd,
    },
}

/// A row with a copy of its node's details, since the node may have left the table by the time the
/// row is read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FullRow {
    /// The row.
    pub registration: Registration,
    /// Its role when it changed.
    pub role: InstanceRole,
    /// The name of its node.
    pub node_name: Arc<str>,
    /// Present if the instance can outlive its connection.
    pub record: Option<InstanceRecord>,
    /// The id by which operators refer to the instance.
    pub instance: String,
    /// The node's served hosts.
    pub(crate) hosts: ServedHosts,
}

/// A node in its current incarnation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeInfo {
    /// Its `node.name`.
    pub name: Arc<str>,
    /// Where its peers reach it, `host:port`.
    pub address: Arc<str>,
    /// Its current incarnation.
    pub incarnation: Incarnation,
}

/// Why an incarnation ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IncarnationEnd {
    /// The node left gracefully.
    Left,
    /// The node's lease expired.
    LeaseExpired,
    /// The node started another incarnation.
    Rejoined,
    /// An operator removed the node, or a node with an empty data directory took its name.
    Removed,
    /// It ended in log entries that a snapshot skipped.
    Unknown,
}

impl TableChange {
    /// `None` for the change of a node.
    #[must_use]
    pub const fn row(&self) -> Option<&FullRow> {
        match self {
            Self::Added(row) | Self::Removed(row) | Self::Updated(row) | Self::Awaited(row) => {
                Some(row)
            }
            Self::NodeJoined { .. } | Self::NodeGone { .. } => None,
        }
    }
}

impl FullRow {
    /// The domains at which it is reached (contract R4).
    #[must_use]
    pub fn domains(&self) -> DomainKeys {
        self.registration.name.domains(&*self.hosts)
    }

    /// See [`Name::same_names`].
    fn same_names(&self) -> impl Iterator<Item = Name> {
        self.registration.name.clone().same_names(&*self.hosts)
    }
}

impl Delta {
    pub(crate) fn new(revision: u64) -> Self {
        Self {
            revision,
            changes: Vec::new(),
        }
    }

    /// The registrations that lost their name to an exclusive row on another node.
    ///
    /// Also works on a [difference](super::Table::difference) of two tables. There, a registration
    /// may have ended for another reason before the takeover.
    pub(crate) fn takeovers(&self) -> Vec<Loss> {
        let new_owners: HashMap<Name, NodeId> = self
            .changes
            .iter()
            .filter_map(|change| match change {
                TableChange::Added(row) if row.registration.exclusive => {
                    Some(row.same_names().map(|name| (name, row.registration.node)))
                }
                _ => None,
            })
            .flatten()
            .collect();
        if new_owners.is_empty() {
            return Vec::new();
        }
        let lost = self.changes.iter().filter_map(|change| match change {
            TableChange::Removed(row) => {
                let (registration, names) = (&row.registration, row.same_names());
                let mut by = names.filter_map(|name| new_owners.get(&name).copied());
                let by = by.find(|by| *by != registration.node)?;
                Some(Loss {
                    name: registration.name.clone(),
                    node: registration.node,
                    registration: registration.id,
                    by: Some(by),
                })
            }
            _ => None,
        });
        lost.collect()
    }
}

/// A component lost its name to another node (contract S8, `conflict_scope = "cluster"`). It was
/// taken over, or the name was taken when its node tried to register it again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    /// The lost name.
    pub name: Name,
    /// The node that the component is connected to.
    pub node: NodeId,
    /// The registration that held the name.
    pub registration: RegistrationId,
    /// The node that took the name over. `None` if the registration was refused instead.
    pub by: Option<NodeId>,
}
