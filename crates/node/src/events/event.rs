//! The kinds of events, with the id and the text of each.

use std::time::SystemTime;

use switchyard_listener::system;
use switchyard_registry::{Incarnation, NodeId, RegistrationId};

use super::proto::Event;
use crate::units::unix_millis;

const MAX_CAUSE_CHARS: usize = 256;

/// `Event.kind`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display, strum::AsRefStr)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum EventKind {
    Connected,
    Resumed,
    Draining,
    Disconnected,
    Hung,
    Takeover,
    JoinDropped,
    UplinkUp,
    UplinkDown,
    UplinkHandover,
    NodeJoined,
    NodeLeft,
    NodeLost,
    NodeRemoved,
    NodeDrained,
    NodeUndrained,
}

/// A row of the table, or with [`WHOLE_NODE`] an incarnation.
pub(super) type Subject = (NodeId, Incarnation, RegistrationId);

/// No row has this id.
pub(super) const WHOLE_NODE: RegistrationId = RegistrationId(0);

impl EventKind {
    /// Nodes that notice the same happening give it the same id, even if they see different causes.
    pub(super) fn id(self, (node, incarnation, registration): Subject) -> String {
        let step = match self {
            Self::Connected | Self::Resumed | Self::UplinkUp | Self::NodeJoined => "start",
            Self::Disconnected | Self::Hung | Self::UplinkDown | Self::UplinkHandover => "end",
            Self::NodeLeft | Self::NodeLost | Self::NodeRemoved => "end",
            Self::Draining | Self::Takeover => self.as_ref(),
            Self::JoinDropped | Self::NodeDrained | Self::NodeUndrained => {
                return format!("{node}/{:016x}", system::random());
            }
        };
        format!("{node}/{incarnation}/{registration}/{step}")
    }

    fn describe(self, event: &Event) -> String {
        let Event { node, address, .. } = event;
        let instance = machine(address, &event.instance);
        match self {
            Self::Connected => format!("{instance} connected to {node}"),
            Self::Resumed => format!("{instance} resumed on {node}"),
            Self::Draining => format!("{instance} is draining"),
            Self::Disconnected | Self::Hung => format!("{instance} disconnected from {node}"),
            Self::Takeover => format!(
                "standby {instance} on {node} took over from {} on {}",
                machine(&event.previous_address, &event.previous_instance),
                event.previous_node
            ),
            Self::JoinDropped => "a room join is no longer replayed".to_owned(),
            Self::UplinkUp => format!("the uplink to {address} is open on {node}"),
            Self::UplinkDown => format!("the uplink to {address} went down on {node}"),
            Self::UplinkHandover => format!("the uplink to {address} is leaving {node}"),
            Self::NodeJoined => format!("{node} joined the cluster"),
            Self::NodeLeft => format!("{node} left the cluster"),
            Self::NodeLost => format!("{node} was lost"),
            Self::NodeRemoved => format!("{node} was removed permanently"),
            Self::NodeDrained if event.cause.is_empty() => {
                format!("{node} was drained by an operator")
            }
            Self::NodeDrained => format!("{node} took itself out of service"),
            Self::NodeUndrained => format!("{node} is in service again"),
        }
    }

    /// Adds the id, the time and the text to `fields`.
    pub(super) fn event(self, subject: Subject, at: SystemTime, mut fields: Event) -> Event {
        let cause = std::mem::take(&mut fields.cause);
        let event = Event {
            id: self.id(subject),
            time_ms: unix_millis(at),
            kind: self.as_ref().to_owned(),
            ..fields
        };
        self.with_cause(event, &cause)
    }

    pub(super) fn with_cause(self, mut event: Event, cause: &str) -> Event {
        event.cause = printable(cause, MAX_CAUSE_CHARS);
        event.text = self.describe(&event);
        if !cause.is_empty() {
            event.text = format!("{}: {}", event.text, event.cause);
        }
        event
    }
}

impl Event {
    pub(crate) fn is(&self, kind: EventKind) -> bool {
        self.kind == kind.as_ref()
    }

    /// The text for a viewer without credentials. The cause of a dropped join names its user.
    pub(crate) fn public_text(&self) -> String {
        match self.is(EventKind::JoinDropped) {
            true => EventKind::JoinDropped.describe(self),
            false => self.text.clone(),
        }
    }

    pub(crate) fn is_ending(&self) -> bool {
        self.is(EventKind::Disconnected) || self.is(EventKind::Hung)
    }
}

/// The table has no addresses below cluster version 4.
fn machine<'a>(address: &'a str, instance: &'a str) -> &'a str {
    if address.is_empty() {
        instance
    } else {
        address
    }
}

/// The start of a text that a peer controls, with its control characters escaped.
pub(crate) fn printable(text: &str, max_chars: usize) -> String {
    let mut shown = String::new();
    for character in text.chars().take(max_chars) {
        match character.is_control() {
            true => shown.extend(character.escape_debug()),
            false => shown.push(character),
        }
    }
    shown
}
