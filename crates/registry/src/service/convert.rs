//! Converts table rows and deltas to messages of the `Registry` API.

use super::filter::RowFilter;
use crate::pb::registry as pb;
use crate::pb::registry::change::Kind;
use crate::table::{Delta, FullRow, TableChange};
use crate::{InstanceRole, Policy};

/// The only way from a row to the API. `None` for an internal row.
pub(crate) fn component(row: &FullRow) -> Option<pb::Component> {
    let registration = &row.registration;
    registration.name.domain.is_domain().then(|| pb::Component {
        domain: registration.name.domain.as_str().to_owned(),
        node: (*row.node_name).to_owned(),
        incarnation: registration.incarnation.0,
        is_subdomain: registration.name.is_subdomain,
        hidden: registration.hidden,
        connection: registration.id.0,
        node_id: registration.node.0,
        exclusive: registration.exclusive,
        instance: row.instance.clone(),
        policy: <&str>::from(registration.placement.policy).to_owned(),
        role: <&str>::from(row.role).to_owned(),
        resumptions: row.record.map_or(0, |it| it.resumptions),
        balance: balance(registration.placement.policy).into(),
        instance_role: instance_role(row.role).into(),
    })
}

/// The changes in `delta` that match `filter`, or `None` if it has none.
pub(super) fn watch_response(delta: &Delta, filter: &RowFilter) -> Option<pb::WatchResponse> {
    let changes = delta.changes.iter().filter_map(|it| match it {
        TableChange::Added(row) | TableChange::Updated(row) => change(Kind::Added, row, filter),
        TableChange::Removed(row) => change(Kind::Removed, row, filter),
        TableChange::Awaited(_) | TableChange::NodeJoined { .. } | TableChange::NodeGone { .. } => {
            None
        }
    });
    let changes: Vec<pb::Change> = changes.collect();
    (!changes.is_empty()).then_some(pb::WatchResponse {
        revision: delta.revision,
        changes,
        ..pb::WatchResponse::default()
    })
}

pub(super) fn change(kind: Kind, row: &FullRow, filter: &RowFilter) -> Option<pb::Change> {
    let row = filter.matches(row).then_some(row)?;
    Some(pb::Change {
        kind: kind.into(),
        component: Some(component(row)?),
    })
}

fn balance(policy: Policy) -> pb::Balance {
    match policy {
        Policy::Local => pb::Balance::Local,
        Policy::Sender => pb::Balance::Sender,
        Policy::Recipient => pb::Balance::Recipient,
        Policy::Standby => pb::Balance::Standby,
    }
}

fn instance_role(role: InstanceRole) -> pb::InstanceRole {
    match role {
        InstanceRole::Active => pb::InstanceRole::Active,
        InstanceRole::Standby => pb::InstanceRole::Standby,
        InstanceRole::Draining => pb::InstanceRole::Draining,
        InstanceRole::Awaited => pb::InstanceRole::Awaited,
    }
}
