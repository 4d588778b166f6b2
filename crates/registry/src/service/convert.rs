//! Converts table rows and deltas to messages of the `Registry` API.

use crate::pb::registry as pb;
use crate::table::{Delta, FullRow, TableChange};

pub(crate) fn component(row: &FullRow) -> pb::Component {
    let registration = &row.registration;
    pb::Component {
        domain: registration.name.domain.to_string(),
        node: row.node_name.to_string(),
        incarnation: registration.incarnation.0,
        is_subdomain: registration.name.is_subdomain,
        hidden: registration.hidden,
        connection: registration.id.0,
        node_id: registration.node.0,
        exclusive: registration.exclusive,
        instance: row.instance.clone(),
        policy: registration.placement.policy.to_string(),
        role: row.role.to_string(),
        resumptions: row.record.map_or(0, |it| it.resumptions),
    }
}

/// The component changes in `delta`, or `None` if it has none.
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

fn change(change: &TableChange) -> Option<pb::Change> {
    match change {
        TableChange::Added(row) | TableChange::Removed(row)
            if !row.registration.name.domain.is_domain() =>
        {
            None
        }
        TableChange::Added(row) | TableChange::Updated(row) => Some(added(component(row))),
        TableChange::Removed(row) => Some(pb::Change {
            kind: pb::change::Kind::Removed.into(),
            component: Some(component(row)),
        }),
        TableChange::Awaited(_) | TableChange::NodeJoined { .. } | TableChange::NodeGone { .. } => {
            None
        }
    }
}
