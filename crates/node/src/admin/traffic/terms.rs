//! The kinds, states and roles that the API carries as strings. A value that only a later release
//! knows becomes `Other`.

use strum::{Display, EnumString};

use super::proto::{Connection, Remote};
use crate::telemetry::meters::{OpenFault, StreamPhase};
use crate::undeliverable::Undeliverable;
use crate::uplink::{LOSSY_MESSAGE, UNPROBED_MESSAGE};

/// `Connection.kind`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display, EnumString)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum RowKind {
    Component,
    S2sIn,
    S2sOut,
    Uplink,
    Link,
    /// A domain without a connection, or an awaited instance.
    Domain,
    /// A connector that has said why it has no instance.
    Connector,
    /// A disconnect, which is merged into its domain's row.
    Departure,
    Other,
}

/// `Connection.state`, in sort order. Causes come before effects, so that a hundred servers that
/// are down do not hide one slow component.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Display, EnumString)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum RowState {
    Slow,
    Floods,
    Down,
    Unresponsive,
    Unfit,
    Awaited,
    Absent,
    Held,
    Errors,
    Other,
    Connecting,
    Ok,
    Quiet,
}

/// `Connection.role` and `Component.role`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, EnumString)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum Role {
    Active,
    Draining,
    Standby,
    Awaited,
    Other,
}

/// `Remote.direction`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display, EnumString)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum Direction {
    To,
    From,
    Uplink,
    Other,
}

impl Role {
    pub(crate) fn from_api(role: &str) -> Self {
        role.parse().unwrap_or(Self::Other)
    }
}

/// Whether `Connection.policy` or `Component.policy` is the default.
pub(crate) fn is_default_policy(policy: &str) -> bool {
    policy == switchyard_registry::Policy::default().to_string()
}

/// The words that views show for the reason of a bounce.
pub(crate) fn reason_label(reason: &str) -> &str {
    match reason == <&str>::from(Undeliverable::Away) {
        true => "not connected",
        false => reason,
    }
}

impl Connection {
    pub(crate) fn kind(&self) -> RowKind {
        self.kind.parse().unwrap_or(RowKind::Other)
    }

    pub(crate) fn state(&self) -> RowState {
        self.state.parse().unwrap_or(RowState::Other)
    }

    pub(crate) fn role(&self) -> Role {
        Role::from_api(&self.role)
    }

    /// The word that views show for the state. A component that is not connected is "down", as in
    /// the table of domains.
    pub(crate) fn state_label(&self) -> &str {
        let is_away = || self.bounced.contains_key::<str>(Undeliverable::Away.into());
        match (self.kind(), self.state()) {
            (_, RowState::Absent) => "down",
            (RowKind::Domain, RowState::Errors | RowState::Quiet) if is_away() => "down",
            _ => &self.state,
        }
    }
}

impl Remote {
    pub(crate) fn direction(&self) -> Direction {
        self.direction.parse().unwrap_or(Direction::Other)
    }

    /// A phase that only a later release knows counts as connecting.
    pub(crate) fn phase(&self) -> StreamPhase {
        self.state.parse().unwrap_or(StreamPhase::Connecting)
    }

    /// The fault of an open uplink. The API has only its message.
    pub(crate) fn open_fault(&self) -> Option<OpenFault> {
        match (self.phase(), &*self.failure) {
            (StreamPhase::Open, LOSSY_MESSAGE) => Some(OpenFault::Lossy),
            (StreamPhase::Open, UNPROBED_MESSAGE) => Some(OpenFault::Unprobed),
            _ => None,
        }
    }
}
