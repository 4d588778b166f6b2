//! What lets an instance outlive its connection (contract C). Needs cluster version 4.

use std::net::IpAddr;

use crate::{NodeId, Registration, RegistrationId};

/// Names an instance on every node and is never reused. It is normally the key of the instance's first connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct InstanceId(pub ConnectionKey);

/// Names one connection in the cluster.
pub type ConnectionKey = (NodeId, RegistrationId);

/// The hash of the secret that resumes an instance.
pub type TokenDigest = [u8; 32];

/// The part of a row that passes from one connection of an instance to the next, together with the row's rank.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Seat {
    /// The instance.
    pub instance: InstanceId,
    /// The address of its latest connection.
    pub source: IpAddr,
    /// If present, only this token continues the instance. Otherwise any connection from `source` does.
    pub token: Option<TokenDigest>,
    /// How many connections have continued it.
    pub resumptions: u32,
    /// See [`Succession::HeirTo`]. An heir takes no traffic.
    pub heir_to: Option<ConnectionKey>,
    /// A node of cluster version 3 would derive another rank for this row from the log.
    pub(crate) has_inherited_rank: bool,
}

/// What a connection asks for, so that its instance can outlive it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct SeatRequest {
    /// See [`Seat::source`].
    pub source: IpAddr,
    /// See [`Seat::token`].
    pub token: Option<TokenDigest>,
    /// Which instance it continues.
    pub succession: Succession,
}

/// Which instance a connection continues. All but [`Self::Resumes`] also accept an awaited instance from the same
/// source, and start a new instance if there is nothing to continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Succession {
    /// No particular one.
    Any,
    /// That of this connection or an earlier one of its node, which is known to be dead.
    Replaces(ConnectionKey),
    /// The same for a node that does not respond, as soon as that connection leaves the table.
    HeirTo(ConnectionKey),
    /// That of this connection, which has the same token. Otherwise the registration is refused.
    Resumes(ConnectionKey),
}

/// How a node ends a connection whose instance is expected back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Vacancy {
    /// How long the instance keeps its role and share, in milliseconds.
    pub hold_ms: u32,
    /// Whether its token stays valid.
    pub keeps_token: bool,
}

/// An instance with a seat.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Seated {
    /// Its row. If it is awaited, this is its last row, and `hold_ms` is that of the [`Vacancy`].
    pub registration: Registration,
    /// Its seat.
    pub seat: Seat,
    /// It has no connection, and keeps its role and share.
    pub is_awaited: bool,
}

impl Seat {
    /// The seat of a new instance.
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

impl SeatRequest {
    /// A request with these fields.
    #[must_use]
    pub const fn new(source: IpAddr, token: Option<TokenDigest>, succession: Succession) -> Self {
        Self {
            source,
            token,
            succession,
        }
    }
}

impl Vacancy {
    /// A vacancy with these fields.
    #[must_use]
    pub const fn new(hold_ms: u32, keeps_token: bool) -> Self {
        Self {
            hold_ms,
            keeps_token,
        }
    }
}

impl Seated {
    /// An instance with these fields.
    #[must_use]
    pub const fn new(registration: Registration, seat: Seat, is_awaited: bool) -> Self {
        Self {
            registration,
            seat,
            is_awaited,
        }
    }

    /// Its present or last connection.
    #[must_use]
    pub const fn key(&self) -> ConnectionKey {
        (self.registration.node, self.registration.id)
    }
}
