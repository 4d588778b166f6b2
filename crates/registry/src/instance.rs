//! The state that lets an instance outlive its connection (contract C).

use std::net::IpAddr;

use crate::{NodeId, Registration, RegistrationId};

/// Names an instance on every node and is never reused. It is normally the key of the instance's
/// first connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct InstanceId(pub ConnectionKey);

/// Names one connection in the cluster.
pub type ConnectionKey = (NodeId, RegistrationId);

/// The hash of the secret that resumes an instance.
pub type TokenDigest = [u8; 32];

/// An instance record: the part of a row that passes, with the row's rank, from one connection of
/// an instance to the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InstanceRecord {
    /// The instance.
    pub instance: InstanceId,
    /// The address of its latest connection.
    pub source: IpAddr,
    /// If present, only this token continues the instance. Otherwise any connection from `source`
    /// does.
    pub token: Option<TokenDigest>,
    /// How many connections have continued it.
    pub resumptions: u32,
    /// Set for a pending successor, which takes no traffic. See [`Succession::HeirTo`].
    pub heir_to: Option<ConnectionKey>,
    /// A node of cluster version 3 would derive another rank for this row from the log.
    pub(crate) has_inherited_rank: bool,
}

/// A connection's request for an instance record, so that its instance can outlive it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InstanceRequest {
    /// See [`InstanceRecord::source`].
    pub source: IpAddr,
    /// See [`InstanceRecord::token`].
    pub token: Option<TokenDigest>,
    /// Which instance it continues.
    pub succession: Succession,
}

/// Which instance a connection continues. All but [`Self::Resumes`] also accept an awaited instance
/// from the same source, and start a new instance if there is nothing to continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Succession {
    /// No particular instance.
    Any,
    /// The instance of this connection, or of an earlier one on its node, which is known to be
    /// dead.
    Replaces(ConnectionKey),
    /// Like [`Self::Replaces`], for a node that does not respond. The new connection is a *pending
    /// successor* until the old one leaves the table.
    HeirTo(ConnectionKey),
    /// The instance of this connection, which must have the same token. Otherwise the registration
    /// is refused.
    Resumes(ConnectionKey),
}

/// The hold of an instance whose connection has ended and which is expected back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Hold {
    /// How long the instance keeps its role and share, in milliseconds.
    pub hold_ms: u32,
    /// Whether its token stays valid.
    pub keeps_token: bool,
}

/// A connected or awaited instance with its record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisteredInstance {
    /// Its row. If it is awaited, this is its last row, and `hold_ms` is that of the [`Hold`].
    pub registration: Registration,
    /// Its instance record.
    pub seat: InstanceRecord,
    /// It has no connection, and keeps its role and share.
    pub is_awaited: bool,
}

impl InstanceRecord {
    /// Creates the record of a new instance.
    #[must_use]
    pub const fn new(instance: InstanceId, source: IpAddr, token: Option<TokenDigest>) -> Self {
        Self {
            instance,
            source,
            token,
            resumptions: 0,
            heir_to: None,
            has_inherited_rank: false,
        }
    }

    /// Whether a plain connection from `source` may continue this instance.
    #[must_use]
    pub fn is_open_to(&self, source: IpAddr) -> bool {
        self.token.is_none() && self.heir_to.is_none() && self.source == source
    }
}

impl InstanceRequest {
    /// Creates a request.
    #[must_use]
    pub const fn new(source: IpAddr, token: Option<TokenDigest>, succession: Succession) -> Self {
        Self {
            source,
            token,
            succession,
        }
    }
}

impl Hold {
    /// Creates a hold.
    #[must_use]
    pub const fn new(hold_ms: u32, keeps_token: bool) -> Self {
        Self {
            hold_ms,
            keeps_token,
        }
    }
}

impl RegisteredInstance {
    /// Combines a row with its instance record.
    #[must_use]
    pub const fn new(registration: Registration, seat: InstanceRecord, is_awaited: bool) -> Self {
        Self {
            registration,
            seat,
            is_awaited,
        }
    }

    /// Its current or last connection.
    #[must_use]
    pub const fn key(&self) -> ConnectionKey {
        (self.registration.node, self.registration.id)
    }
}
