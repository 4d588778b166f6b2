use crate::pb::registry as pb;
use crate::table::{Change, Delta};
use crate::{InstanceRole, Registration};

pub(super) fn component(
    registration: &Registration,
    role: InstanceRole,
    node: &str,
) -> pb::Component {
    pb::Component {
        domain: registration.name.domain.to_string(),
        node: node.to_owned(),
        incarnation: registration.incarnation.0,
        is_subdomain: registration.name.is_subdomain,
        hidden: registration.hidden,
        connection: registration.id.0,
        node_id: registration.node.0,
        exclusive: registration.exclusive,
        instance: registration.instance_id(node),
        policy: registration.placement.policy.to_string(),
        role: role.to_string(),
    }
}

/// What a delta says about components; none if it says nothing about them.
pub(super) fn watch_response(delta: &Delta) -> Option<pb::WatchResponse> {
    let changes: Vec<pb::Change> = delta.changes.iter().filter_map(change).collect();
    (!changes.is_empty()).then_some(pb::WatchResponse {
        revision: delta.revision,
        changes,
        ..pb::WatchResponse::default()
    })
}

pub(super) fn added(component: pb::Component) -> pb::Change {
    pb::Change {
        kind: pb::change::Kind::Added.into(),
        component: Some(component),
    }
}

fn change(change: &Change) -> Option<pb::Change> {
    match change {
        Change::Added(row) | Change::Removed(row) if !row.registration.name.domain.is_domain() => {
            None
        }
        Change::Added(row) | Change::Updated(row) => Some(added(component(
            &row.registration,
            row.role,
            &row.node_name,
        ))),
        Change::Removed(row) => Some(pb::Change {
            kind: pb::change::Kind::Removed.into(),
            component: Some(component(&row.registration, row.role, &row.node_name)),
        }),
        Change::Awaited(_) | Change::NodeJoined { .. } | Change::NodeGone { .. } => None,
    }
}
