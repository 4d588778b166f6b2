use std::collections::HashMap;
use std::sync::Arc;

use super::command::Name;
use super::rows::ServedHosts;
use crate::{Incarnation, InstanceRole, NodeId, Registration, RegistrationId, Seat};

/// What the log entry `revision` changed in the table, in order. A pure function of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Delta {
    pub(crate) revision: u64,
    pub(crate) changes: Vec<Change>,
}

/// One change of the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Change {
    /// A node holds a name.
    Added(FullRow),
    /// A node holds a name no longer. The role is [`InstanceRole::Awaited`] if the instance is expected back.
    Removed(FullRow),
    /// The role of a row may have changed, or another instance on its node has left.
    Updated(FullRow),
    /// An instance is no longer awaited. A snapshot also reports a newly awaited one this way.
    Awaited(FullRow),
    /// A life of a node has begun.
    NodeJoined { id: NodeId, info: NodeInfo },
    /// A life of a node has ended. What it held was removed before, in the same delta.
    NodeGone {
        id: NodeId,
        incarnation: Incarnation,
        name: Arc<str>,
        ending: Ending,
    },
}

/// A row, and what the table said of its node then: it may have forgotten the node since.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FullRow {
    pub(crate) registration: Registration,
    pub(crate) role: InstanceRole,
    pub(crate) node_name: Arc<str>,
    pub(crate) seat: Option<Seat>,
    /// See [`Table::instance_name`](super::Table::instance_name).
    pub(crate) instance: String,
    /// What the node serves.
    pub(crate) hosts: ServedHosts,
}

/// A node in its present life.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeInfo {
    /// Its `node.name`.
    pub name: Arc<str>,
    /// Where its peers reach it, `host:port`.
    pub address: Arc<str>,
    /// Its present life.
    pub incarnation: Incarnation,
}

/// Why a life of a node has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    /// It said that it leaves.
    Left,
    /// It was silent for longer than its lease.
    LeaseEnded,
    /// It has begun another life.
    Renewed,
    /// An operator has removed it for good, or a node without data has taken its name.
    Removed,
    /// It ended in a gap of the log that a snapshot has bridged.
    Unknown,
}

impl FullRow {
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

    /// Who lost a name to another node that holds it exclusively now. Of a difference between two
    /// tables as well: there it may also have lost the name in another way before.
    pub(crate) fn takeovers(&self) -> Vec<Loss> {
        let new_owners: HashMap<Name, NodeId> = self
            .changes
            .iter()
            .filter_map(|change| match change {
                Change::Added(row) if row.registration.exclusive => {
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
            Change::Removed(row) => {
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

/// A component lost its name to another node (contract S8, `conflict_scope = "cluster"`): it was taken
/// over, or could not be registered anew because the name is taken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    /// What it held.
    pub name: Name,
    /// The node that it is connected to.
    pub node: NodeId,
    /// By which registration it had the name.
    pub registration: RegistrationId,
    /// The node that took the name over; none if it had the name before.
    pub by: Option<NodeId>,
}
