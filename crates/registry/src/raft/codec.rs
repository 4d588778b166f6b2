//! Converts openraft's types and the table's commands to and from the messages of `raft.proto`,
//! which serve as both wire and disk format.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use openraft::{CommittedLeaderId, EntryPayload, LeaderId};

use super::type_config::{LogEntry, LogId, RaftMember, RaftMembership, StoredMembership, Vote};
use crate::pb::peer as pb;
use crate::table::{CommandBatch, HoldExpiry, Name, RowChange, RowChanges, TableCommand};
use crate::{
    Claim, ClusterVersion, ConnectionKey, DomainKey, Hold, Incarnation, InstanceId, InstanceRecord,
    InstanceRequest, NewRegistration, NodeId, NodeSecret, Placement, Policy, RegistrationId,
    Succession, TokenDigest,
};

/// A message that this version cannot decode.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidMessage {
    #[error("the message does not decode: {0}")]
    Decode(#[from] prost::DecodeError),
    #[error("the message lacks {0}")]
    Missing(&'static str),
    #[error("the message contains a command that this version does not support: upgrade this node")]
    UnknownCommand,
    #[error("{0:?} is not a valid domain")]
    Domain(String),
}

// === Raft's records ===

impl From<LogId> for pb::LogId {
    fn from(id: LogId) -> Self {
        Self {
            term: id.leader_id.term,
            leader: id.leader_id.node_id,
            index: id.index,
        }
    }
}

impl From<pb::LogId> for LogId {
    fn from(id: pb::LogId) -> Self {
        Self::new(CommittedLeaderId::new(id.term, id.leader), id.index)
    }
}

impl From<Vote> for pb::Vote {
    fn from(vote: Vote) -> Self {
        Self {
            term: vote.leader_id.term,
            candidate: vote.leader_id.node_id,
            committed: vote.committed,
        }
    }
}

impl From<pb::Vote> for Vote {
    fn from(vote: pb::Vote) -> Self {
        Self {
            leader_id: LeaderId::new(vote.term, vote.candidate),
            committed: vote.committed,
        }
    }
}

impl From<&RaftMembership> for pb::MembershipConfig {
    fn from(membership: &RaftMembership) -> Self {
        Self {
            voters: membership
                .get_joint_config()
                .iter()
                .map(|ids| pb::VoterSet {
                    ids: ids.iter().copied().collect(),
                })
                .collect(),
            members: membership
                .nodes()
                .map(|(id, member)| pb::Member {
                    id: *id,
                    name: member.name.clone(),
                    address: member.address.clone(),
                })
                .collect(),
        }
    }
}

impl From<pb::MembershipConfig> for RaftMembership {
    fn from(config: pb::MembershipConfig) -> Self {
        let voters: Vec<BTreeSet<u64>> = config
            .voters
            .into_iter()
            .map(|set| set.ids.into_iter().collect())
            .collect();
        let members: BTreeMap<u64, RaftMember> = config
            .members
            .into_iter()
            .map(|member| {
                let pb::Member { id, name, address } = member;
                (id, RaftMember { name, address })
            })
            .collect();
        Self::new(voters, members)
    }
}

impl From<&StoredMembership> for pb::StoredMembership {
    fn from(stored: &StoredMembership) -> Self {
        Self {
            log_id: stored.log_id().map(Into::into),
            config: Some(stored.membership().into()),
        }
    }
}

impl From<pb::StoredMembership> for StoredMembership {
    fn from(stored: pb::StoredMembership) -> Self {
        Self::new(
            stored.log_id.map(Into::into),
            stored.config.unwrap_or_default().into(),
        )
    }
}

impl From<&LogEntry> for pb::Entry {
    fn from(entry: &LogEntry) -> Self {
        use pb::entry::Payload;
        let payload = match &entry.payload {
            EntryPayload::Blank => None,
            EntryPayload::Normal(batch) => Some(Payload::Batch(batch.into())),
            EntryPayload::Membership(membership) => Some(Payload::Membership(membership.into())),
        };
        Self {
            log_id: Some(entry.log_id.into()),
            payload,
        }
    }
}

impl TryFrom<pb::Entry> for LogEntry {
    type Error = InvalidMessage;

    fn try_from(entry: pb::Entry) -> Result<Self, InvalidMessage> {
        use pb::entry::Payload;
        let payload = match entry.payload {
            None => EntryPayload::Blank,
            Some(Payload::Batch(batch)) => EntryPayload::Normal(batch.try_into()?),
            Some(Payload::Membership(config)) => EntryPayload::Membership(config.into()),
        };
        let log_id = entry
            .log_id
            .ok_or(InvalidMessage::Missing("a log id"))?
            .into();
        Ok(Self { log_id, payload })
    }
}

// === commands ===

impl From<&CommandBatch> for pb::Commands {
    fn from(batch: &CommandBatch) -> Self {
        Self {
            commands: batch.0.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<pb::Commands> for CommandBatch {
    type Error = InvalidMessage;

    fn try_from(batch: pb::Commands) -> Result<Self, InvalidMessage> {
        let commands = batch.commands.into_iter().map(TryInto::try_into);
        Ok(Self(commands.collect::<Result<_, _>>()?))
    }
}

impl From<&TableCommand> for pb::Command {
    fn from(command: &TableCommand) -> Self {
        use pb::command::Kind;
        let kind = match command {
            TableCommand::NodeJoined {
                node,
                name,
                address,
                boot,
                hosts,
                secret,
                version,
            } => Kind::NodeJoined(pb::NodeJoined {
                node: node.0,
                name: name.clone(),
                address: address.clone(),
                boot: *boot,
                hosts: hosts.iter().map(DomainKey::to_string).collect(),
                secret: secret.as_ref().to_vec(),
                cluster_version: encode_version(*version),
            }),
            TableCommand::NodeLeft { node, incarnation } => Kind::NodeLeft(pb::NodeLeft {
                node: node.0,
                incarnation: incarnation.0,
            }),
            TableCommand::NodeExpired { node, incarnation } => Kind::NodeExpired(pb::NodeExpired {
                node: node.0,
                incarnation: incarnation.0,
            }),
            TableCommand::NodeRemoved { node, name } => Kind::NodeRemoved(pb::NodeRemoved {
                node: node.0,
                name: name.clone(),
            }),
            TableCommand::HourPassed => Kind::HourPassed(pb::HourPassed {}),
            TableCommand::Expected(domains) => {
                let domains = domains.iter().map(|(domain, hold_ms)| pb::ExpectedDomain {
                    domain: domain.to_string(),
                    hold_ms: *hold_ms,
                });
                Kind::Expected(pb::Expected {
                    domains: domains.collect(),
                })
            }
            TableCommand::Changes(changes) => Kind::Changes(pb::Changes {
                node: changes.node.0,
                incarnation: changes.incarnation.0,
                sequence: changes.sequence,
                changes: changes.changes.iter().map(Into::into).collect(),
                lapses: Vec::new(),
            }),
            TableCommand::ExpireHolds(expiries) => Kind::Changes(pb::Changes {
                lapses: expiries.iter().map(encode_expiry).collect(),
                ..pb::Changes::default()
            }),
        };
        Self { kind: Some(kind) }
    }
}

impl TryFrom<pb::Command> for TableCommand {
    type Error = InvalidMessage;

    fn try_from(command: pb::Command) -> Result<Self, InvalidMessage> {
        use pb::command::Kind;
        Ok(match command.kind.ok_or(InvalidMessage::UnknownCommand)? {
            Kind::NodeJoined(joined) => Self::NodeJoined {
                node: NodeId(joined.node),
                name: joined.name,
                address: joined.address,
                boot: joined.boot,
                hosts: hosts(joined.hosts)?,
                secret: NodeSecret::new(&joined.secret),
                version: decode_version(joined.cluster_version, &joined.secret),
            },
            Kind::NodeLeft(left) => Self::NodeLeft {
                node: NodeId(left.node),
                incarnation: Incarnation(left.incarnation),
            },
            Kind::NodeExpired(expired) => Self::NodeExpired {
                node: NodeId(expired.node),
                incarnation: Incarnation(expired.incarnation),
            },
            Kind::NodeRemoved(removed) => Self::NodeRemoved {
                node: NodeId(removed.node),
                name: removed.name,
            },
            Kind::HourPassed(pb::HourPassed {}) => Self::HourPassed,
            Kind::Expected(expected) => {
                let domains = expected.domains.into_iter();
                let domains =
                    domains.map(|expected| Ok((domain(&expected.domain)?, expected.hold_ms)));
                Self::Expected(domains.collect::<Result<_, InvalidMessage>>()?)
            }
            Kind::Changes(changes) if !changes.lapses.is_empty() => {
                let expiries = changes.lapses.into_iter().map(decode_expiry);
                Self::ExpireHolds(expiries.collect::<Result<_, _>>()?)
            }
            Kind::Changes(changes) => Self::Changes(RowChanges {
                node: NodeId(changes.node),
                incarnation: Incarnation(changes.incarnation),
                sequence: changes.sequence,
                changes: changes
                    .changes
                    .into_iter()
                    .map(TryInto::try_into)
                    .collect::<Result<_, _>>()?,
            }),
        })
    }
}

impl From<&RowChange> for pb::RowChange {
    fn from(change: &RowChange) -> Self {
        use pb::row_change::Kind;
        let kind = match change {
            RowChange::Register(new, placement, request) => Kind::Register(pb::Register {
                domain: new.name.domain.to_string(),
                is_subdomain: new.name.is_subdomain,
                connection: new.id.0,
                hidden: new.hidden,
                internal: new.internal,
                hold_ms: new.hold_ms,
                claim: pb::Claim::from(new.claim).into(),
                placement: encode_placement(*placement),
                seat: request.as_ref().map(Into::into),
            }),
            RowChange::Unregister(name, id, hold) => Kind::Unregister(pb::Unregister {
                domain: name.domain.to_string(),
                is_subdomain: name.is_subdomain,
                connection: id.0,
                vacancy: hold.as_ref().map(Into::into),
            }),
        };
        Self { kind: Some(kind) }
    }
}

impl TryFrom<pb::RowChange> for RowChange {
    type Error = InvalidMessage;

    fn try_from(change: pb::RowChange) -> Result<Self, InvalidMessage> {
        use pb::row_change::Kind;
        Ok(match change.kind.ok_or(InvalidMessage::UnknownCommand)? {
            Kind::Register(register) => {
                let new = NewRegistration {
                    name: name(&register.domain, register.is_subdomain)?,
                    id: RegistrationId(register.connection),
                    hidden: register.hidden,
                    internal: register.internal,
                    hold_ms: register.hold_ms,
                    claim: claim(register.claim)?,
                };
                let request = register.seat.map(InstanceRequest::decode).transpose()?;
                Self::Register(new, placement(register.placement)?, request)
            }
            Kind::Unregister(unregister) => Self::Unregister(
                name(&unregister.domain, unregister.is_subdomain)?,
                RegistrationId(unregister.connection),
                unregister.vacancy.map(Into::into),
            ),
        })
    }
}

fn encode_expiry(expiry: &HoldExpiry) -> pb::Lapse {
    pb::Lapse {
        domain: expiry.name.domain.to_string(),
        is_subdomain: expiry.name.is_subdomain,
        key: Some(expiry.key.into()),
        is_final: expiry.is_final,
    }
}

fn decode_expiry(message: pb::Lapse) -> Result<HoldExpiry, InvalidMessage> {
    Ok(HoldExpiry {
        name: name(&message.domain, message.is_subdomain)?,
        key: message
            .key
            .ok_or(InvalidMessage::Missing("a connection"))?
            .into(),
        is_final: message.is_final,
    })
}

impl From<Claim> for pb::Claim {
    fn from(claim: Claim) -> Self {
        match claim {
            Claim::Shared => Self::Shared,
            Claim::Exclusive => Self::Exclusive,
            Claim::TakeOver => Self::TakeOver,
        }
    }
}

/// Rejects an unknown claim, because nodes that interpret it differently would diverge.
fn claim(number: i32) -> Result<Claim, InvalidMessage> {
    Ok(match pb::Claim::try_from(number) {
        Ok(pb::Claim::Shared) => Claim::Shared,
        Ok(pb::Claim::Exclusive) => Claim::Exclusive,
        Ok(pb::Claim::TakeOver) => Claim::TakeOver,
        Err(_) => return Err(InvalidMessage::UnknownCommand),
    })
}

/// The default is left out, so that older releases read the same bytes as before.
pub(super) fn encode_placement(placement: Placement) -> Option<pb::Placement> {
    let policy = match placement.policy {
        Policy::Local => pb::Policy::Local,
        Policy::Sender => pb::Policy::Sender,
        Policy::Recipient => pb::Policy::Recipient,
        Policy::Standby => pb::Policy::Standby,
    };
    (placement != Placement::default()).then_some(pb::Placement {
        policy: policy.into(),
        shares_node: placement.shares_node,
        is_draining: placement.is_draining,
    })
}

pub(super) fn placement(message: Option<pb::Placement>) -> Result<Placement, InvalidMessage> {
    let message = message.unwrap_or_default();
    Ok(Placement {
        policy: match pb::Policy::try_from(message.policy) {
            Ok(pb::Policy::Local) => Policy::Local,
            Ok(pb::Policy::Sender) => Policy::Sender,
            Ok(pb::Policy::Recipient) => Policy::Recipient,
            Ok(pb::Policy::Standby) => Policy::Standby,
            Err(_) => return Err(InvalidMessage::UnknownCommand),
        },
        shares_node: message.shares_node,
        is_draining: message.is_draining,
    })
}

/// Decodes a name.
pub(super) fn name(name: &str, is_subdomain: bool) -> Result<Name, InvalidMessage> {
    Ok(Name {
        domain: domain(name)?,
        is_subdomain,
    })
}

/// Decodes a node's served hosts.
pub(super) fn hosts(hosts: Vec<String>) -> Result<BTreeSet<DomainKey>, InvalidMessage> {
    hosts.iter().map(|host| domain(host)).collect()
}

/// Decodes a domain. Its writer has prepared it, and preparing it again could make nodes of
/// different versions disagree.
pub(super) fn domain(name: &str) -> Result<DomainKey, InvalidMessage> {
    DomainKey::read(name).ok_or_else(|| InvalidMessage::Domain(name.to_owned()))
}

/// Versions 1 and 2 have no version field, and their records are stored unchanged.
pub(super) fn encode_version(version: ClusterVersion) -> u32 {
    if version >= ClusterVersion::V3 {
        version.0
    } else {
        0
    }
}

/// Without a version field, the secret tells the releases apart: only version 2 has one. A record
/// that passed through an older node has lost fields, so the result can be too low but never too
/// high.
pub(super) fn decode_version(stated: u32, secret: &[u8]) -> ClusterVersion {
    match (stated, secret) {
        (0, []) => ClusterVersion::V1,
        (0, _) => ClusterVersion::V2,
        _ => ClusterVersion(stated),
    }
}

// === instance records ===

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

impl From<&Hold> for pb::Vacancy {
    fn from(hold: &Hold) -> Self {
        Self {
            hold_ms: hold.hold_ms,
            keeps_token: hold.keeps_token,
        }
    }
}

impl From<pb::Vacancy> for Hold {
    fn from(hold: pb::Vacancy) -> Self {
        Self::new(hold.hold_ms, hold.keeps_token)
    }
}

impl From<&InstanceRequest> for pb::SeatRequest {
    fn from(request: &InstanceRequest) -> Self {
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

impl InstanceRequest {
    fn decode(request: pb::SeatRequest) -> Result<Self, InvalidMessage> {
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

impl From<InstanceRecord> for pb::Seat {
    fn from(record: InstanceRecord) -> Self {
        Self {
            instance: Some(record.instance.0.into()),
            source: encode_source(record.source),
            token: record.token.map(Vec::from).unwrap_or_default(),
            heir_to: record.heir_to.map(Into::into),
            resumptions: record.resumptions,
            has_inherited_rank: record.has_inherited_rank,
        }
    }
}

impl InstanceRecord {
    pub(super) fn decode(record: pb::Seat) -> Result<Self, InvalidMessage> {
        let instance = record
            .instance
            .ok_or(InvalidMessage::Missing("an instance"))?;
        Ok(Self {
            instance: InstanceId(instance.into()),
            source: source(&record.source)?,
            token: token(&record.token)?,
            resumptions: record.resumptions,
            heir_to: record.heir_to.map(Into::into),
            has_inherited_rank: record.has_inherited_rank,
        })
    }
}

fn encode_source(source: IpAddr) -> Vec<u8> {
    match source {
        IpAddr::V4(address) => address.octets().into(),
        IpAddr::V6(address) => address.octets().into(),
    }
}

fn source(bytes: &[u8]) -> Result<IpAddr, InvalidMessage> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from))
        .map_err(|_| InvalidMessage::Missing("a source address"))
}

fn token(bytes: &[u8]) -> Result<Option<TokenDigest>, InvalidMessage> {
    let token = (!bytes.is_empty()).then(|| bytes.try_into()).transpose();
    token.map_err(|_| InvalidMessage::Missing("a whole token digest"))
}
