//! One user's join of one room, as nodes record and exchange it.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use switchyard_listener::internal::system;
use switchyard_registry::{ConnectionKey, NodeId};

use super::presence::{Occupant, Presence, Protection};
use crate::instances::InstanceStreamId;

/// The memory that a join needs besides its stanza and addresses, mostly for its entries in the
/// indexes.
const OVERHEAD: usize = 1024;

/// Identifies a join, and orders the joins of the cluster.
///
/// A takeover goes through the joins in this order, so ordered maps miss the CPU's cache less often
/// than hash maps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct JoinId {
    /// Microseconds since 1970, but later than every join that the node knew of.
    pub(crate) time: u64,
    pub(crate) node: NodeId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JoinPhase {
    /// The instance has the user's join, and has not responded.
    Requested,
    /// The instance has a replayed join, and has not responded.
    Replayed,
    Joined,
    /// The room has refused it, or has responded to an earlier stanza. It is never replayed, but
    /// can still be accepted.
    Refused,
}

/// Whether a join could be the cause if its instance crashed now.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Exposure {
    #[default]
    Sent,
    /// The component has not received it.
    Unsent,
    /// The component has responded to it as a suspect, or has announced its own shutdown.
    Answered,
}

/// Whether the current instance gets a join as a suspect, and for which kind of crash.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Trial {
    #[default]
    None,
    Immediate,
    Delayed,
}

/// How many instances in a row have ended after they got a join (contract J7).
///
/// Between two moves, a change must make this greater, because the greater one wins a merge.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CrashCount {
    /// Before they accepted it, or right afterwards.
    pub(crate) immediate: u8,
    /// Within a minute of that.
    pub(crate) short_runs: u8,
    /// The milliseconds from the acceptance to the last end, if that can be a pattern.
    pub(crate) delay_ms: Option<NonZeroU32>,
    /// How many took about that time.
    pub(crate) same_delays: u8,
    /// How many have failed within a minute.
    pub(crate) failures: u8,
    /// The current instance is among them. Only its own node sees that, so it counts before the move.
    pub(crate) has_failed: bool,
    /// The milliseconds, at least one, from the acceptance until the current instance ended, as its own
    /// node saw it. That end counts at the move, even if the node is lost first.
    pub(crate) ended_after_ms: Option<NonZeroU32>,
    /// The instances that the join has left with its share since that pattern began, and that still run.
    pub(crate) survivors: u8,
    pub(crate) trial: Trial,
    /// How many have ended without getting it.
    pub(crate) unsent_moves: u8,
    /// One more instance has ended at once, and that was blamed on suspects.
    pub(crate) was_spared: bool,
}

/// The stream that has a join.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct JoinLocation {
    /// How often the join has moved. In a merge, the location with more moves wins.
    pub(crate) moves: u32,
    pub(crate) stream: InstanceStreamId,
    /// The connection that received the join.
    pub(crate) connection: ConnectionKey,
    /// The registry revision at that time. A node with an older table leaves the join where it is.
    pub(crate) revision: u64,
    /// The listener's `hold`.
    pub(crate) hold: Duration,
    /// Of the streams that had the join before.
    pub(crate) crashes: CrashCount,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Join {
    pub(crate) id: JoinId,
    pub(crate) occupant: Arc<Occupant>,
    /// The version of `phase`, `exposure` and `presence`, and the node that wrote it.
    pub(crate) edit: (u32, NodeId),
    pub(crate) phase: JoinPhase,
    pub(crate) exposure: Exposure,
    pub(crate) presence: Presence,
    pub(crate) location: JoinLocation,
}

/// In a [`JoinChange::End`], makes the instance that has the join get `unavailable`.
pub(super) const NO_STREAM: InstanceStreamId = InstanceStreamId(0, 0);

/// A change to the record, as nodes replicate it.
#[derive(Clone)]
pub(crate) enum JoinChange {
    /// Also tells what is known about the room.
    Put(Join, Protection),
    /// Ends a join. The given stream needs no `unavailable`.
    End(JoinId, InstanceStreamId),
}

impl JoinId {
    /// The [`Self::time`] of the moment `age` ago.
    pub(super) fn time_before(age: Duration) -> u64 {
        let now = system::now().duration_since(SystemTime::UNIX_EPOCH);
        u64::try_from(now.unwrap_or_default().saturating_sub(age).as_micros()).unwrap_or(0)
    }

    /// The id for the [unsent leave](Join::is_unsent_leave) of this join. It precedes the user's next
    /// join, and no join has it. It includes the join's `moves`, because nodes that were cut off from
    /// each other can each keep a leave for another instance.
    pub(super) fn of_unsent_leave(self, moves: u32) -> Self {
        self.tagged(1 << 15 | u64::from(moves.min(u8::MAX.into())))
    }

    /// The id for the leave of this join while that is on its way. It precedes the unsent leave.
    pub(super) const fn of_leave_in_transit(self) -> Self {
        self.tagged(1 << 14)
    }

    /// Node ids have 48 bits, which leaves 16 for `tag`.
    const fn tagged(self, tag: u64) -> Self {
        Self {
            time: self.time,
            node: NodeId(self.node.0 & ((1 << 48) - 1) | tag << 48),
        }
    }

    pub(super) const fn is_leave_in_transit(self) -> bool {
        self.node.0 >> 62 == 1
    }
}

/// Whether `stream` ends with its connection.
pub(super) fn is_plain(stream: InstanceStreamId, (node, registration): ConnectionKey) -> bool {
    stream == InstanceStreamId(node.0, registration.0)
}

impl JoinLocation {
    pub(super) fn is_plain(&self) -> bool {
        is_plain(self.stream, self.connection)
    }
}

impl Join {
    /// Whether it only stands for a leave that its instance may have missed. As a refused join, it is
    /// copied and saved, and no release replays it.
    pub(super) fn is_unsent_leave(&self) -> bool {
        (self.phase, self.exposure) == (JoinPhase::Refused, Exposure::Unsent)
    }

    /// Whether it only stands for a leave that has reached its instance, and ended no known join.
    pub(super) fn is_published_leave(&self) -> bool {
        (self.phase, self.exposure) == (JoinPhase::Refused, Exposure::Answered)
    }

    /// Whether its replay was given up. A slow instance can still accept that.
    pub(super) fn is_failed_replay(&self) -> bool {
        (self.phase, self.exposure) == (JoinPhase::Refused, Exposure::Sent)
            && self.location.moves > 0
    }

    /// Its stream, and the bare JID of its user.
    pub(super) fn stream_and_user(&self) -> (InstanceStreamId, Box<str>) {
        (self.location.stream, self.occupant.bare_user().into())
    }

    /// The bytes that it is charged in the record.
    pub(crate) fn size(&self) -> usize {
        OVERHEAD + self.text_len()
    }

    /// The length of its stanza and addresses.
    pub(super) fn text_len(&self) -> usize {
        let Occupant { room, user, .. } = &*self.occupant;
        self.presence.bytes().len() + room.len() + user.len()
    }
}
