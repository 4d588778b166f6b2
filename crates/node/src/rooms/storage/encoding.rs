//! A change of the record as a protobuf message, for peers and for the `joins` file.

use std::time::Duration;

use prost::Message;
use switchyard_registry::{NodeId, RegistrationId};

use crate::instances::{InstanceStreamId, millis};
use crate::rooms::join::{Join, JoinChange, JoinId, Place};
use crate::rooms::proto::{self, Change, join::Phase, room_protection::Password};
use crate::rooms::record::Record;
use crate::rooms::xml::{Occupant, Presence};

/// A request between nodes is filled until it reaches this size.
pub(crate) const REQUEST_BYTES: usize = 128 * 1024;

/// One request's worth of the changes after position `seen`, and the position of the last.
pub(super) fn changes_since(record: &Record, seen: u64) -> (u64, Vec<Change>) {
    let (mut last, mut bytes) = (seen, 0);
    let changes = record.since(seen).map_while(|(position, change)| {
        let change = (bytes < REQUEST_BYTES).then(|| encode(change))?;
        (last, bytes) = (position, bytes + change.encoded_len());
        Some(change)
    });
    let changes = changes.collect();
    (last, changes)
}

pub(super) fn encode(change: JoinChange) -> Change {
    let phase = match &change {
        JoinChange::Owe(_) => Phase::Leaving,
        JoinChange::Put(join) if join.place.is_confirmed => Phase::Joined,
        _ => Phase::Replayed,
    };
    let (id, stream, join) = match change {
        JoinChange::End(id, stream) => (id, stream, None),
        JoinChange::Put(join) | JoinChange::Owe(join) => (join.id, join.place.stream, Some(join)),
    };
    let join = join.map(|it| proto::Join {
        room: it.occupant.room().to_owned(),
        user: it.occupant.user().to_owned(),
        edits: it.edit.0,
        editor: it.edit.1.0,
        presence: it.presence.bytes().clone(),
        affiliation: it.affiliation.into(),
        had_password: it.had_password,
        crashes: it.is_counted.into(),
        moves: it.place.moves,
        phase: phase.into(),
        node: it.place.connection.0.0,
        registration: it.place.connection.1.0,
        revision: it.place.revision,
        hold_ms: millis(it.place.hold),
        ..proto::Join::default()
    });
    Change {
        time: id.0,
        first_node: id.1.0,
        stream_high: stream.0,
        stream_low: stream.1,
        join,
        accepted_moves: 0,
    }
}

/// Applies `change` to `record`, unless it is of a kind that is not kept.
pub(super) fn merge(record: &mut Record, change: Change) -> Option<()> {
    let id = JoinId(change.time, NodeId(change.first_node));
    let stream = InstanceStreamId(change.stream_high, change.stream_low);
    let Some(it) = change.join else {
        record.end(id, stream);
        return Some(());
    };
    let (known, edit) = (record.get(id), (it.edits, NodeId(it.editor)));
    if !matches!(it.phase(), Phase::Joined | Phase::Replayed | Phase::Leaving) {
        return (it.phase() == Phase::Refused && known?.edit < edit)
            .then(|| record.end(id, stream));
    }
    let place = Place {
        moves: it.moves,
        revision: it.revision,
        stream,
        connection: (NodeId(it.node), RegistrationId(it.registration)),
        hold: Duration::from_millis(it.hold_ms.into()),
        is_confirmed: it.phase() == Phase::Joined,
    };
    // Reading a presence removes its password. A known one is not read again.
    let read = || Some(Presence::read(&it.presence)?.0);
    let mut join = match known.filter(|join| *join.presence.bytes() == it.presence) {
        Some(known) => known.clone(),
        None => Join::new(Occupant::new(&it.room, &it.user), read()?, place)?,
    };
    (join.id, join.place, join.edit) = (id, place, edit);
    (join.affiliation, join.is_counted) = (it.affiliation(), it.crashes > 0);
    join.had_password = it.had_password
        || it.protection.unwrap_or_default().password() == Password::Required
        || Presence::has_password(&it.presence);
    match it.phase() {
        Phase::Leaving => record.owe(join),
        _ => record.put(join),
    }
    Some(())
}
