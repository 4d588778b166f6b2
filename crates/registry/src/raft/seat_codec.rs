//! Between the types of [`crate::seat`] and their messages in `raft.proto`.

use std::net::IpAddr;

use super::codec::Invalid;
use crate::pb::peer as pb;
use crate::{
    ConnectionKey, InstanceId, NodeId, RegistrationId, Seat, SeatRequest, Succession, TokenDigest,
    Vacancy,
};

impl From<ConnectionKey> for pb::ConnectionKey {
    fn from((node, id): ConnectionKey) -> Self {
        Self {
            node: node.0,
            connection: id.0,
        }
    }
}

impl From<pb::ConnectionKey> for ConnectionKey {
    fn from(key: pb::ConnectionKey) -> Self {
        (NodeId(key.node), RegistrationId(key.connection))
    }
}

impl From<&Vacancy> for pb::Vacancy {
    fn from(vacancy: &Vacancy) -> Self {
        Self {
            hold_ms: vacancy.hold_ms,
            keeps_token: vacancy.keeps_token,
        }
    }
}

impl From<pb::Vacancy> for Vacancy {
    fn from(vacancy: pb::Vacancy) -> Self {
        Self::new(vacancy.hold_ms, vacancy.keeps_token)
    }
}

impl From<&SeatRequest> for pb::SeatRequest {
    fn from(request: &SeatRequest) -> Self {
        use pb::seat_request::Succession as Wire;
        Self {
            source: encode_source(request.source),
            token: request.token.map(Vec::from).unwrap_or_default(),
            succession: match request.succession {
                Succession::Any => None,
                Succession::Replaces(key) => Some(Wire::Replaces(key.into())),
                Succession::HeirTo(key) => Some(Wire::HeirTo(key.into())),
                Succession::Resumes(key) => Some(Wire::Resumes(key.into())),
            },
        }
    }
}

impl SeatRequest {
    pub(super) fn decode(request: pb::SeatRequest) -> Result<Self, Invalid> {
        use pb::seat_request::Succession as Wire;
        Ok(Self {
            source: source(&request.source)?,
            token: token(&request.token)?,
            succession: match request.succession {
                None => Succession::Any,
                Some(Wire::Replaces(key)) => Succession::Replaces(key.into()),
                Some(Wire::HeirTo(key)) => Succession::HeirTo(key.into()),
                Some(Wire::Resumes(key)) => Succession::Resumes(key.into()),
            },
        })
    }
}

impl From<Seat> for pb::Seat {
    fn from(seat: Seat) -> Self {
        Self {
            instance: Some(seat.instance.0.into()),
            source: encode_source(seat.source),
            token: seat.token.map(Vec::from).unwrap_or_default(),
            heir_to: seat.heir_to.map(Into::into),
            resumptions: seat.resumptions,
            has_inherited_rank: seat.has_inherited_rank,
        }
    }
}

impl Seat {
    pub(super) fn decode(seat: pb::Seat) -> Result<Self, Invalid> {
        let instance = seat.instance.ok_or(Invalid::Missing("an instance"))?;
        Ok(Self {
            instance: InstanceId(instance.into()),
            source: source(&seat.source)?,
            token: token(&seat.token)?,
            resumptions: seat.resumptions,
            heir_to: seat.heir_to.map(Into::into),
            has_inherited_rank: seat.has_inherited_rank,
        })
    }
}

fn encode_source(source: IpAddr) -> Vec<u8> {
    match source {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}

fn source(bytes: &[u8]) -> Result<IpAddr, Invalid> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .map_err(|_| Invalid::Missing("a source address"))
}

fn token(bytes: &[u8]) -> Result<Option<TokenDigest>, Invalid> {
    let token = (!bytes.is_empty()).then(|| bytes.try_into()).transpose();
    token.map_err(|_| Invalid::Missing("a whole token digest"))
}
