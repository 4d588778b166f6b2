//! A change of the record as a protobuf message, for peers and for the `joins` file.

use std::time::Duration;

use switchyard_registry::{NodeId, RegistrationId};

use crate::instances::{InstanceStreamId, millis};
use crate::rooms::join::{Join, JoinChange, JoinId, Place};
use crate::rooms::proto::join::{self, Phase};
use crate::rooms::proto::room_protection::Password;
use crate::rooms::proto::{self, Change};
use crate::rooms::record::Record;
use crate::rooms::xml::{Affiliation, Occupant, Presence};

/// A request between nodes is filled until it reaches this size.
pub(crate) const REQUEST_BYTES: usize = 128 * 1024;
/// The most that the numbers and field headers of one change take.
const FIELD_BYTES: usize = 192;

/// One request's worth of the changes after position `seen`, and the position of the last.
pub(super) fn changes_since(record: &Record, seen: u64) -> (u64, Vec<Change>) {
    let (mut last, mut changes, mut bytes) = (seen, Vec::new(), 0);
    for (position, change) in record.since(seen) {
        bytes += FIELD_BYTES;
        if let JoinChange::Put(join) = &change {
            bytes += join.presence.bytes().len() + join.occupant.as_str().len();
        }
        last = position;
        changes.push(encode(change));
        if bytes >= REQUEST_BYTES {
            break;
        }
    }
    (last, changes)
}

pub(super) fn encode(change: JoinChange) -> Change {
    let (id, stream, join) = match change {
        JoinChange::End(id, stream) => (id, stream, None),
        JoinChange::Put(join) => (join.id, join.place.stream, Some(join)),
    };
    let join = join.map(|it| proto::Join {
        room: it.occupant.room().to_owned(),
        user: it.occupant.user().to_owned(),
        edits: it.edit.0,
        editor: it.edit.1.0,
        phase: i32::from(match it.place.is_confirmed {
            true => Phase::Joined,
            false => Phase::Replayed,
        }),
        presence: it.presence.bytes().clone(),
        affiliation: i32::from(match it.affiliation {
            None => join::Affiliation::Unspecified,
            Some(Affiliation::Ordinary) => join::Affiliation::Ordinary,
            Some(Affiliation::Admin) => join::Affiliation::Admin,
            Some(Affiliation::Owner) => join::Affiliation::Owner,
        }),
        had_password: it.had_password,
        crashes: it.is_counted.into(),
        moves: it.place.moves,
        node: it.place.connection.0.0,
        registration: it.place.connection.1.0,
        revision: it.place.revision,
        hold_ms: millis(it.place.hold),
        ..proto::Join::default()
    });
    Change {
        time: id.time,
        first_node: id.node.0,
        stream_high: stream.0,
        stream_low: stream.1,
        join,
        ..Change::default()
    }
}

/// `None` for a change that is not kept. What `record` already has is not parsed again.
pub(super) fn decode(change: Change, record: &Record) -> Option<JoinChange> {
    let id = JoinId {
        time: change.time,
        node: NodeId(change.first_node),
    };
    let stream = InstanceStreamId(change.stream_high, change.stream_low);
    let Some(it) = change.join else {
        return Some(JoinChange::End(id, stream));
    };
    let (known, edit) = (record.get(id), (it.edits, NodeId(it.editor)));
    let is_confirmed = match it.phase() {
        Phase::Joined => true,
        Phase::Replayed => false,
        Phase::Refused if known?.edit < edit => return Some(JoinChange::End(id, stream)),
        _ => return None,
    };
    let occupant = Occupant::new(&it.room, &it.user);
    let known =
        known.filter(|join| join.occupant == occupant && *join.presence.bytes() == it.presence);
    let (domain, occupant, presence) = match known.cloned() {
        Some(join) => (join.domain, join.occupant, join.presence),
        // This also removes a password.
        None => (
            occupant.domain()?,
            occupant,
            Presence::read(&it.presence)?.0,
        ),
    };
    Some(JoinChange::Put(Join {
        id,
        domain,
        occupant,
        place: Place {
            moves: it.moves,
            revision: it.revision,
            stream,
            connection: (NodeId(it.node), RegistrationId(it.registration)),
            hold: Duration::from_millis(it.hold_ms.into()),
            is_confirmed,
        },
        edit,
        presence,
        affiliation: match it.affiliation() {
            join::Affiliation::Unspecified => None,
            join::Affiliation::Ordinary => Some(Affiliation::Ordinary),
            join::Affiliation::Admin => Some(Affiliation::Admin),
            join::Affiliation::Owner => Some(Affiliation::Owner),
        },
        had_password: it.had_password
            || it
                .protection
                .is_some_and(|room| room.password() == Password::Required)
            || Presence::has_password(&it.presence),
        is_counted: it.crashes > 0,
    }))
}
