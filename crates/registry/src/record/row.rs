//! The values of the records that are rows.
//!
//! `hidden` selects between the two states of an uplink's holder, offer and successor, and is set
//! on all other records. On an uplink's rows, `hold_ms` carries an epoch or the age of a loss.

use std::num::NonZeroU32;
use std::time::Duration;

use super::key::{RecordKey, UplinkTopic};
use crate::{Claim, Name, NewRegistration, Registration, RegistrationId};

/// Identifies a series of an uplink's connections without a gap between them.
pub type Epoch = NonZeroU32;

/// What a node publishes about an uplink in the registry. One node at a time holds each kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UplinkRecord {
    /// The node has the exclusive right to connect. Stanzas for the server queue.
    Turn,
    /// The connection is open. Nodes below cluster version 3 publish no epoch.
    Open(Option<Epoch>),
    /// The holder is replacing its own connection.
    Reconnecting,
    /// The holder wants a successor. Without an epoch, the successor must not dial before the
    /// holder has closed.
    Offer(Option<Epoch>),
    /// The node may take the turn from its holder.
    Elected,
    /// The holder may close its connection.
    Ready,
    /// The server granted privileges on the holder's connection, and revokes them when any
    /// connection closes.
    Privileged,
    /// The server sends part of the domain's stanzas to a connection that nobody reads.
    Lossy,
    /// The holder keeps the connection to a silent server. Stanzas and components wait for it.
    Silent,
    /// The holder cannot reach its silent server, or is refused. A node that has better prospects
    /// may take the turn.
    Unreachable,
    /// The server has ended the last connection of this epoch, as in a restart.
    Ended(Epoch),
}

/// An encoded record, ready to be registered.
#[derive(Debug, Clone)]
pub struct RecordRow {
    name: Name,
    hidden: bool,
    internal: bool,
    hold_ms: u32,
}

impl UplinkRecord {
    /// `None` unless `row` is one of an uplink's rows.
    #[must_use]
    pub fn decode(row: &Registration) -> Option<Self> {
        let RecordKey::Uplink(topic, _) = RecordKey::decode(&row.name.domain)? else {
            return None;
        };
        Some(match topic {
            UplinkTopic::Holder if row.hidden => Self::Turn,
            UplinkTopic::Holder => Self::Open(Epoch::new(row.hold_ms)),
            UplinkTopic::Offer if row.hidden => Self::Reconnecting,
            UplinkTopic::Offer => Self::Offer(Epoch::new(row.hold_ms)),
            UplinkTopic::Successor if row.hidden => Self::Elected,
            UplinkTopic::Successor => Self::Ready,
            UplinkTopic::Privileged => Self::Privileged,
            UplinkTopic::Lossy => Self::Lossy,
            UplinkTopic::Silent => Self::Silent,
            UplinkTopic::Unreachable => Self::Unreachable,
            UplinkTopic::Backlog => return None,
            UplinkTopic::Ended => Self::Ended(Epoch::new(row.hold_ms)?),
        })
    }

    /// Whether `row` is that of an uplink's open connection.
    #[must_use]
    pub fn is_open(row: &Registration) -> bool {
        matches!(Self::decode(row), Some(Self::Open(_)))
    }

    /// The epoch in `row`, if it has one.
    #[must_use]
    pub fn epoch_of(row: &Registration) -> Option<Epoch> {
        match Self::decode(row)? {
            Self::Open(epoch) | Self::Offer(epoch) => epoch,
            Self::Ended(epoch) => Some(epoch),
            _ => None,
        }
    }

    /// How long the first missing probe preceded `row`, if that is [`Self::Lossy`].
    #[must_use]
    pub fn loss_age(row: &Registration) -> Option<Duration> {
        (Self::decode(row)? == Self::Lossy).then(|| Duration::from_millis(row.hold_ms.into()))
    }
}

impl RecordRow {
    /// A record of the uplink with the name `uplink`.
    #[must_use]
    pub fn uplink(uplink: &Name, record: UplinkRecord) -> Self {
        let (topic, hidden, epoch) = match record {
            UplinkRecord::Turn => (UplinkTopic::Holder, true, None),
            UplinkRecord::Open(epoch) => (UplinkTopic::Holder, false, epoch),
            UplinkRecord::Reconnecting => (UplinkTopic::Offer, true, None),
            UplinkRecord::Offer(epoch) => (UplinkTopic::Offer, false, epoch),
            UplinkRecord::Elected => (UplinkTopic::Successor, true, None),
            UplinkRecord::Ready => (UplinkTopic::Successor, false, None),
            UplinkRecord::Privileged => (UplinkTopic::Privileged, true, None),
            UplinkRecord::Lossy => (UplinkTopic::Lossy, true, None),
            UplinkRecord::Silent => (UplinkTopic::Silent, true, None),
            UplinkRecord::Unreachable => (UplinkTopic::Unreachable, true, None),
            UplinkRecord::Ended(epoch) => (UplinkTopic::Ended, true, Some(epoch)),
        };
        Self {
            name: topic.name_for(uplink),
            hidden,
            internal: true,
            hold_ms: epoch.map_or(0, Epoch::get),
        }
    }

    /// Sets the [age](UplinkRecord::loss_age) of an [`UplinkRecord::Lossy`].
    pub const fn set_loss_age(&mut self, age_ms: u32) {
        self.hold_ms = age_ms;
    }

    /// The row with the name of a [`RecordKey::Lease`]. The table awaits it like an instance, for
    /// `hold_ms`.
    #[must_use]
    pub const fn lease(name: Name, hold_ms: u32) -> Self {
        Self {
            name,
            hidden: true,
            internal: false,
            hold_ms,
        }
    }

    /// The row of [`RecordKey::Stopping`].
    #[must_use]
    pub fn stopping() -> Self {
        Self {
            name: RecordKey::Stopping.name(),
            hidden: true,
            internal: true,
            hold_ms: 0,
        }
    }

    /// The name under which the row is registered.
    #[must_use]
    pub const fn name(&self) -> &Name {
        &self.name
    }

    /// The request that registers the row.
    #[must_use]
    pub fn registration(&self, id: RegistrationId, claim: Claim) -> NewRegistration {
        NewRegistration {
            name: self.name.clone(),
            id,
            hidden: self.hidden,
            internal: self.internal,
            hold_ms: self.hold_ms,
            claim,
        }
    }
}

/// Whether stanzas can be sent to `row`. A hidden component takes them, but no hidden record does,
/// whatever its kind.
pub(crate) fn is_routable(row: &Registration) -> bool {
    row.name.domain.is_domain() || !row.hidden
}
