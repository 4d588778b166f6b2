//! Which features the members of a cluster support, and which nodes may join it.

use crate::raft::ReplicaState;
use crate::table::{RegistryTable, TableCommand};
use crate::{ClusterVersion, UpgradeRequired};

/// A refusal lists at most this many domains, because it travels in a gRPC header.
const MAX_LISTED_DOMAINS: usize = 10;

/// A node is too old to route the connected instances.
#[derive(Debug, thiserror::Error)]
#[error(
    "{node} supports cluster version {version}, but the instances of {domains} need version {needed}: \
     start {node} with the newer binary, or stop these components before the downgrade"
)]
pub(crate) struct Downgrade {
    node: String,
    version: ClusterVersion,
    needed: ClusterVersion,
    domains: String,
}

/// The members that keep the features of `needed` off.
///
/// A member that has never joined is not among them: [`check_join`] keeps it out if it is too old.
pub(super) fn older_members(
    state: &ReplicaState,
    needed: ClusterVersion,
) -> impl Iterator<Item = &str> {
    let is_older = move |version: Option<_>| version.is_some_and(|version| version < needed);
    let members = state.member_versions();
    members.filter_map(move |(name, version)| is_older(version).then_some(name))
}

pub(super) fn check_version(
    state: &ReplicaState,
    needed: ClusterVersion,
    feature: &str,
) -> Result<(), UpgradeRequired> {
    let members: Vec<_> = older_members(state, needed).map(str::to_owned).collect();
    if members.is_empty() {
        return Ok(());
    }
    Err(UpgradeRequired {
        feature: feature.to_owned(),
        needed,
        members,
    })
}

pub(super) fn is_older_join(command: &TableCommand) -> bool {
    matches!(command, TableCommand::NodeJoined { version, .. } if *version < ClusterVersion::CURRENT)
}

/// Refuses the join of a node whose version is below the one that the table needs.
///
/// The version in the command is exact, because it comes straight from the node. The one in the
/// table may be too low.
pub(super) fn check_join(table: &RegistryTable, command: &TableCommand) -> Result<(), Downgrade> {
    let TableCommand::NodeJoined {
        node,
        name,
        boot,
        version,
        ..
    } = command
    else {
        return Ok(());
    };
    // Neither a repeat nor an upgrade makes the cluster older than it is.
    let known = table.node(*node);
    if !is_older_join(command) || known.is_some_and(|it| it.boot >= *boot || it.version < *version)
    {
        return Ok(());
    }
    let (needed, names) = table.required_version();
    if *version >= needed {
        return Ok(());
    }
    let listed = names
        .iter()
        .take(MAX_LISTED_DOMAINS)
        .map(|it| it.domain.as_str());
    let mut domains = listed.collect::<Vec<_>>().join(", ");
    if names.len() > MAX_LISTED_DOMAINS {
        domains += &format!(" and {} more", names.len() - MAX_LISTED_DOMAINS);
    }
    Err(Downgrade {
        node: name.clone(),
        version: *version,
        needed,
        domains,
    })
}
