//! Derives events from the changes of the table. Every node derives the same ones. No I/O.

use std::time::SystemTime;

use switchyard_listener::system::{HashMap, HashSet};
use switchyard_registry::{
    Delta, FullRow, Incarnation, IncarnationEnd, InstanceRole, Name, NodeId, Policy, Registration,
    RegistrationId, TableChange, UplinkKey, UplinkRecord, UplinkTopic,
};

use super::event::{EventKind, Subject, WHOLE_NODE};
use super::proto::Event;

/// What one log entry has caused.
#[derive(Debug, Default)]
pub(super) struct TableEvents {
    pub(super) events: Vec<Event>,
    pub(super) takeovers: Vec<Takeover>,
}

/// A takeover without its cause, which only the node of the previous instance knows.
#[derive(Debug)]
pub(super) struct Takeover {
    pub(super) event: Event,
    /// The ids of the events that can have the cause, the better first.
    pub(super) causes: [String; 2],
}

/// Follows the roles of the domains under `standby`.
#[derive(Debug, Default)]
pub(super) struct RoleTracker(HashMap<Name, Roles>);

#[derive(Debug, Default)]
struct Roles {
    /// The instance that is active, or was so last.
    active: Option<FullRow>,
    has_active_left: bool,
    standbys: HashSet<String>,
}

impl RoleTracker {
    /// Starts from a whole table.
    pub(super) fn new(table: &Delta) -> Self {
        let mut rows: Vec<_> = (table.changes.iter())
            .filter_map(|change| match change {
                TableChange::Added(row) | TableChange::Awaited(row) => Some(row),
                _ => None,
            })
            .filter(|row| has_role(row))
            .collect();
        // The role of an awaited instance shows only in its age.
        rows.sort_by_key(|row| {
            (
                row.role == InstanceRole::Draining,
                row.registration.rank.order,
            )
        });
        let mut tracker = Self::default();
        for row in rows {
            let roles = tracker.0.entry(row.registration.name.clone()).or_default();
            match roles.active {
                None => roles.active = Some(row.clone()),
                Some(_) if row.role == InstanceRole::Draining => {}
                Some(_) => drop(roles.standbys.insert(row.instance.clone())),
            }
        }
        tracker
    }

    pub(super) fn apply(&mut self, delta: &Delta, now: SystemTime) -> TableEvents {
        let mut found = TableEvents::default();
        let mut lost = HashMap::default();
        for change in &delta.changes {
            found.events.extend(node_event(change, now));
            if let TableChange::NodeGone {
                id,
                incarnation,
                name,
                ending,
            } = change
            {
                lost.insert((*id, *incarnation), loss_cause(name, *ending));
            }
        }
        // An instance that is removed and added in one entry has only changed its connection.
        let mut left = HashSet::default();
        for change in &delta.changes {
            found.events.extend(row_event(delta, change, &lost, now));
            match change {
                TableChange::Added(row) | TableChange::Updated(row) if has_role(row) => {
                    left.remove(&(&row.registration.name, &row.instance));
                    found
                        .takeovers
                        .extend(self.observe(row, delta.revision, now));
                }
                TableChange::Removed(row) if row.role == InstanceRole::Awaited => {}
                TableChange::Removed(row) | TableChange::Awaited(row) if has_role(row) => {
                    left.insert((&row.registration.name, &row.instance));
                }
                _ => {}
            }
        }
        for (name, instance) in left {
            self.forget(name, instance);
        }
        found
    }

    fn observe(&mut self, row: &FullRow, revision: u64, now: SystemTime) -> Option<Takeover> {
        let roles = self.0.entry(row.registration.name.clone()).or_default();
        if row.role == InstanceRole::Standby {
            roles.standbys.insert(row.instance.clone());
            return None;
        }
        let was_standby = roles.standbys.remove(&row.instance);
        if row.role != InstanceRole::Active {
            return None;
        }
        roles.has_active_left = false;
        let previous = roles.active.replace(row.clone())?;
        if !was_standby || previous.instance == row.instance {
            return None;
        }
        let fields = Event {
            previous_node: previous.node_name.to_string(),
            previous_address: address(&previous),
            previous_instance: previous.instance,
            ..instance_fields(row)
        };
        // A connection can be promoted again after its node was declared dead.
        let (node, _, id) = subject(&row.registration);
        let event = EventKind::Takeover.event((node, Incarnation(revision), id), now, fields);
        let causes = [EventKind::Disconnected, EventKind::Draining]
            .map(|kind| kind.id(subject(&previous.registration)));
        Some(Takeover { event, causes })
    }

    fn forget(&mut self, name: &Name, instance: &str) {
        let Some(roles) = self.0.get_mut(name) else {
            return;
        };
        roles.standbys.remove(instance);
        roles.has_active_left |= roles
            .active
            .as_ref()
            .is_none_or(|it| it.instance == instance);
        if roles.has_active_left && roles.standbys.is_empty() {
            self.0.remove(name);
        }
    }
}

/// Follows the connections that outlast the lease of their node. That node registers them again,
/// without a handshake to report.
#[derive(Debug, Default)]
pub(super) struct ReturnTracker {
    /// The highest row that each node has lost. Its later connections have higher ids.
    lost: HashMap<NodeId, RegistrationId>,
}

impl ReturnTracker {
    pub(super) fn apply(&mut self, delta: &Delta, now: SystemTime) -> Vec<Event> {
        let gone = Vec::from_iter(delta.changes.iter().filter_map(|change| match change {
            TableChange::NodeGone { id, .. } => Some(*id),
            _ => None,
        }));
        let mut events = Vec::new();
        for change in &delta.changes {
            let (kind, row) = match change {
                TableChange::Added(row) => (EventKind::Connected, row),
                // The connection may have ended before its node saw the row return.
                TableChange::Removed(row) => (EventKind::Disconnected, row),
                _ => continue,
            };
            let Registration { name, node, id, .. } = &row.registration;
            if kind == EventKind::Disconnected && gone.contains(node) {
                let highest = self.lost.entry(*node).or_insert(*id);
                *highest = (*highest).max(*id);
            } else if name.domain.is_domain() && self.lost.get(node) >= Some(id) {
                let mut fields = instance_fields(row);
                if kind == EventKind::Connected {
                    fields.cause = format!("{} is back", row.node_name);
                }
                events.push(kind.event(subject(&row.registration), now, fields));
            }
        }
        events
    }
}

fn has_role(row: &FullRow) -> bool {
    let row = &row.registration;
    row.placement.policy == Policy::Standby && row.name.domain.is_domain()
}

const fn subject(row: &Registration) -> Subject {
    (row.node, row.incarnation, row.id)
}

fn address(row: &FullRow) -> String {
    row.record
        .map(|it| it.source.to_string())
        .unwrap_or_default()
}

fn instance_fields(row: &FullRow) -> Event {
    Event {
        domain: row.registration.name.domain.to_string(),
        node: row.node_name.to_string(),
        instance: row.instance.clone(),
        address: address(row),
        ..Event::default()
    }
}

/// `None` unless `row` is that of an open uplink (`docs/internals/uplinks.md`).
fn uplink_fields(row: &FullRow) -> Option<Event> {
    let UplinkKey { server, domain } = UplinkTopic::Holder.uplink_in(&row.registration.name)?;
    UplinkRecord::is_open(&row.registration).then(|| Event {
        domain: domain.to_owned(),
        node: row.node_name.to_string(),
        address: server.to_owned(),
        ..Event::default()
    })
}

/// The start or end of a connection that its own node may not have reported.
fn row_event(
    delta: &Delta,
    change: &TableChange,
    lost: &HashMap<(NodeId, Incarnation), String>,
    now: SystemTime,
) -> Option<Event> {
    let (kind, row, fields) = match change {
        TableChange::Added(row) => (EventKind::UplinkUp, row, uplink_fields(row)?),
        TableChange::Removed(row) => {
            let key = (row.registration.node, row.registration.incarnation);
            let (kind, fields) = match uplink_fields(row) {
                Some(fields) => (EventKind::UplinkDown, fields),
                None if lost.contains_key(&key) && row.registration.name.domain.is_domain() => {
                    (EventKind::Disconnected, instance_fields(row))
                }
                None => return None,
            };
            let cause = lost.get(&key).cloned().unwrap_or_else(|| {
                // The holder gives a better cause if it can.
                let is_taken = delta.changes.iter().any(|it| {
                    matches!(it, TableChange::Added(new)
                        if new.registration.name == row.registration.name
                            && new.registration.node != row.registration.node)
                });
                match is_taken {
                    true => format!(
                        "{} could not be reached, or could not reach the server",
                        row.node_name
                    ),
                    false => String::new(),
                }
            });
            (kind, row, Event { cause, ..fields })
        }
        _ => return None,
    };
    Some(kind.event(subject(&row.registration), now, fields))
}

fn loss_cause(node: &str, ending: IncarnationEnd) -> String {
    match ending {
        IncarnationEnd::Left => format!("{node} was stopped"),
        IncarnationEnd::Removed => format!("{node} was removed"),
        IncarnationEnd::LeaseExpired | IncarnationEnd::Rejoined | IncarnationEnd::Unknown => {
            format!("{node} was lost")
        }
    }
}

fn node_event(change: &TableChange, now: SystemTime) -> Option<Event> {
    let (kind, id, incarnation, name, address, cause) = match change {
        TableChange::NodeJoined { id, info } => {
            let kind = EventKind::NodeJoined;
            (kind, id, &info.incarnation, &info.name, &*info.address, "")
        }
        TableChange::NodeGone {
            id,
            incarnation,
            name,
            ending,
        } => {
            let (kind, cause) = match ending {
                IncarnationEnd::Left => (EventKind::NodeLeft, "it was stopped"),
                IncarnationEnd::LeaseExpired => (EventKind::NodeLost, "its lease expired"),
                IncarnationEnd::Rejoined => (
                    EventKind::NodeLost,
                    "it restarted without a graceful shutdown",
                ),
                IncarnationEnd::Removed => (EventKind::NodeRemoved, ""),
                IncarnationEnd::Unknown => return None,
            };
            (kind, id, incarnation, name, "", cause)
        }
        _ => return None,
    };
    let fields = Event {
        node: name.to_string(),
        address: address.to_owned(),
        cause: cause.to_owned(),
        ..Event::default()
    };
    Some(kind.event((*id, *incarnation, WHOLE_NODE), now, fields))
}
