//! A change of the record as a protobuf message, for peers and for the `joins` file.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::jid;
use switchyard_registry::{NodeId, RegistrationId};

use crate::instances::{InstanceStreamId, millis};
use crate::rooms::guards::gate_order::GateOrder;
use crate::rooms::join::{CrashCount, Exposure, Trial};
use crate::rooms::presence::{PasswordUse, Protection};
use crate::rooms::proto::join;
use crate::rooms::proto::room_protection::Password;
use crate::rooms::{Join, JoinChange, JoinId, JoinLocation, JoinPhase, Occupant, Presence, proto};

pub(in crate::rooms) fn encode(change: JoinChange) -> proto::Change {
    let (id, stream, join) = match change {
        JoinChange::End(id, stream) => (id, stream, None),
        JoinChange::Put(join, protection) => {
            (join.id, join.location.stream, Some((join, protection)))
        }
    };
    let join = join.map(|(it, protection)| proto::Join {
        room: it.occupant.room.to_string(),
        user: it.occupant.user.to_string(),
        edits: it.edit.0,
        editor: it.edit.1.0,
        phase: i32::from(match it.phase {
            JoinPhase::Requested => join::Phase::Requested,
            JoinPhase::Replayed => join::Phase::Replayed,
            JoinPhase::Joined => join::Phase::Joined,
            JoinPhase::Refused => join::Phase::Refused,
        }),
        presence: it.presence.bytes().clone(),
        moves: it.location.moves,
        node: it.location.connection.0.0,
        registration: it.location.connection.1.0,
        revision: it.location.revision,
        hold_ms: millis(it.location.hold),
        crashes: it.location.crashes.immediate.into(),
        short_runs: it.location.crashes.short_runs.into(),
        crash_delay_ms: (it.location.crashes.delay_ms).map_or(0, NonZeroU32::get),
        same_delays: it.location.crashes.same_delays.into(),
        failures: it.location.crashes.failures.into(),
        has_failed: it.location.crashes.has_failed,
        ended_after_ms: (it.location.crashes.ended_after_ms).map_or(0, NonZeroU32::get),
        survivors: it.location.crashes.survivors.into(),
        unsent_moves: it.location.crashes.unsent_moves.into(),
        was_spared: it.location.crashes.was_spared,
        trial: i32::from(match it.location.crashes.trial {
            Trial::None => join::Trial::None,
            Trial::Immediate => join::Trial::Immediate,
            Trial::Delayed => join::Trial::Delayed,
        }),
        waited: Vec::new(),
        waited_moves: 0,
        exposure: i32::from(match it.exposure {
            Exposure::Sent => join::Exposure::Sent,
            Exposure::Unsent => join::Exposure::Unsent,
            Exposure::Answered => join::Exposure::Answered,
        }),
        protection: (protection != Protection::default()).then(|| proto::RoomProtection {
            version: protection.version,
            password: i32::from(match protection.password {
                PasswordUse::None => Password::None,
                PasswordUse::Offered => Password::Offered,
                PasswordUse::Required => Password::Required,
            }),
            members_only: protection.is_members_only,
            advertised: protection.is_advertised,
        }),
    });
    proto::Change {
        time: id.time,
        first_node: id.node.0,
        stream_high: stream.0,
        stream_low: stream.1,
        join,
        accepted_moves: 0,
    }
}

pub(super) const fn id_of(change: &proto::Change) -> JoinId {
    JoinId {
        time: change.time,
        node: NodeId(change.first_node),
    }
}

pub(super) fn decode_order(change: &proto::Change) -> Option<(JoinId, GateOrder)> {
    let join = change
        .join
        .as_ref()
        .filter(|join| !join.waited.is_empty())?;
    let order = GateOrder {
        moves: join.waited_moves,
        checksums: join.waited.clone(),
    };
    Some((id_of(change), order))
}

/// `None` for a change that this release does not understand.
pub(in crate::rooms) fn decode(change: proto::Change) -> Option<JoinChange> {
    decode_update(change, None)
}

/// Like [`decode`], but does not parse again what the `known` version of the join already has.
pub(super) fn decode_update(change: proto::Change, known: Option<&Join>) -> Option<JoinChange> {
    let id = id_of(&change);
    let stream = InstanceStreamId(change.stream_high, change.stream_low);
    let Some(it) = change.join else {
        return Some(JoinChange::End(id, stream));
    };
    let room = it.protection.unwrap_or_default();
    let protection = Protection {
        version: room.version,
        password: match room.password() {
            Password::None => PasswordUse::None,
            Password::Offered => PasswordUse::Offered,
            Password::Required => PasswordUse::Required,
        },
        is_members_only: room.members_only,
        is_advertised: room.advertised,
    };
    let trial = match it.trial() {
        join::Trial::None => Trial::None,
        join::Trial::Immediate => Trial::Immediate,
        join::Trial::Delayed => Trial::Delayed,
    };
    let join = Join {
        id,
        exposure: match it.exposure() {
            join::Exposure::Sent => Exposure::Sent,
            join::Exposure::Unsent => Exposure::Unsent,
            join::Exposure::Answered => Exposure::Answered,
        },
        phase: match it.phase() {
            join::Phase::Unspecified => return None,
            join::Phase::Requested => JoinPhase::Requested,
            join::Phase::Replayed => JoinPhase::Replayed,
            join::Phase::Joined => JoinPhase::Joined,
            join::Phase::Refused => JoinPhase::Refused,
        },
        occupant: match known.map(|join| &join.occupant) {
            Some(known) if *known.room == it.room && *known.user == it.user => Arc::clone(known),
            _ => Arc::new(Occupant {
                domain: jid::prepared_domain(it.room.as_bytes()).ok()?,
                room: it.room.into(),
                user: it.user.into(),
            }),
        },
        edit: (it.edits, NodeId(it.editor)),
        presence: match known.map(|join| &join.presence) {
            Some(known) if *known.bytes() == it.presence => known.clone(),
            // A slice would keep its whole request.
            _ => Presence::stored(Bytes::copy_from_slice(&it.presence)),
        },
        location: JoinLocation {
            moves: it.moves,
            stream,
            connection: (NodeId(it.node), RegistrationId(it.registration)),
            revision: it.revision,
            hold: Duration::from_millis(it.hold_ms.into()),
            crashes: CrashCount {
                immediate: it.crashes.try_into().unwrap_or(u8::MAX),
                short_runs: it.short_runs.try_into().unwrap_or(u8::MAX),
                delay_ms: NonZeroU32::new(it.crash_delay_ms),
                same_delays: it.same_delays.try_into().unwrap_or(u8::MAX),
                failures: it.failures.try_into().unwrap_or(u8::MAX),
                has_failed: it.has_failed,
                ended_after_ms: NonZeroU32::new(it.ended_after_ms),
                survivors: it.survivors.try_into().unwrap_or(u8::MAX),
                unsent_moves: it.unsent_moves.try_into().unwrap_or(u8::MAX),
                was_spared: it.was_spared,
                trial,
            },
        },
    };
    Some(JoinChange::Put(join, protection))
}
