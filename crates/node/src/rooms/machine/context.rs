//! What the parts of the state machine share: the record, the time and the output.

use std::hash::BuildHasher;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::internal::system::RandomState;
use switchyard_listener::{Delivery, Domain};
use switchyard_registry::NodeId;
use tokio::time::Instant;

use super::leaves::Leaves;
use super::notices::Notices;
use super::requests::Requests;
use crate::instances::InstanceStreamId;
use crate::rooms::join::{Join, JoinId, NO_STREAM};
use crate::rooms::record::Record;
use crate::rooms::xml::{OWN_ID, Occupant};
use crate::undeliverable::Undeliverable;

/// How often the timers of a takeover are checked.
pub(super) const TICK: Duration = Duration::from_millis(50);

/// An instance on this node, and the domain under which it is addressed.
pub(in crate::rooms) type Recipient = (Domain, InstanceStreamId);

#[derive(Default)]
pub(in crate::rooms) struct Output {
    /// They must reach their instances before any other stanza.
    pub(in crate::rooms) to_instances: Vec<(Recipient, Bytes)>,
    /// Users' stanzas that follow those.
    pub(in crate::rooms) released: Vec<(Recipient, Delivery)>,
    /// Users' stanzas to bounce, or without a reason to drop.
    pub(in crate::rooms) refused: Vec<(Delivery, Option<Undeliverable>)>,
    pub(in crate::rooms) to_users: Vec<Bytes>,
    pub(in crate::rooms) replayed: u64,
    /// Joins whose users are told that they have left.
    pub(in crate::rooms) lost: u64,
    /// Joins evicted from a full record. Their users stay in the room.
    pub(in crate::rooms) unrecorded: u64,
    /// Joins that have ended because instances crashed after them.
    pub(in crate::rooms) dropped: Vec<Join>,
}

/// What a node asks an instance in a user's name (contract J2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Question {
    /// disco#info: does the room exist?
    Room,
    /// A self-ping: does it have the user?
    Ping,
    /// The same from an unused resource: do the room's results mean anything?
    Control,
    /// Again from an unused resource: does `item-not-found` mean that the nickname has changed?
    NickControl,
}

pub(super) struct Context {
    pub(super) own: NodeId,
    pub(super) now: Instant,
    pub(super) record: Record,
    pub(super) requests: Requests,
    pub(super) leaves: Leaves,
    pub(super) notices: Notices,
    /// The size of all stanzas that wait for a join.
    pub(super) waiting_bytes: usize,
    pub(super) hasher: RandomState,
    pub(super) out: Output,
}

impl Context {
    /// Sends `stanza` to the stream of `join`.
    pub(super) fn send(&mut self, join: &Join, stanza: Bytes) {
        let recipient = (join.domain.clone(), join.place.stream);
        self.out.to_instances.push((recipient, stanza));
    }

    /// Takes the user out of the room at the stream of `join`, and drops the room's response.
    pub(super) fn send_leave(&mut self, join: &Join) {
        self.send(join, join.occupant.leave(join.presence.nick()));
        self.leaves.add(join, self.now);
    }

    /// Ends a join: its instance gets a leave, and its user a notice.
    pub(super) fn end(&mut self, join: &Join) {
        self.record.end(join.id, NO_STREAM);
        self.requests.remove(&join.occupant);
        let notice = join.occupant.notice(join.presence.nick());
        self.notices.add(&join.occupant, notice, false, self.now);
        self.out.lost += 1;
    }

    /// Ends the joins of `room` that `is_meant` selects.
    pub(super) fn end_room(&mut self, room: &str, is_meant: impl Fn(&Join) -> bool) {
        let joins = self.record.within(room).filter(|join| is_meant(join));
        for join in Vec::from_iter(joins.cloned()) {
            self.end(&join);
        }
    }

    /// Stores the new version that `change` makes of a join.
    pub(super) fn edit(&mut self, id: JoinId, change: impl FnOnce(&mut Join)) {
        let Some(known) = self.record.get(id) else {
            return;
        };
        let mut join = known.clone();
        change(&mut join);
        if join != *known {
            join.edit = (join.edit.0.saturating_add(1), self.own);
            self.record.put(join);
        }
    }

    /// Whether the user is in the room, or has asked to be.
    pub(super) fn knows(&self, occupant: &Occupant) -> bool {
        self.record.find(occupant).is_some() || self.requests.contains(occupant)
    }

    pub(super) fn ask(&mut self, question: Question, join: &Join) {
        let (id, nick) = (self.id_of(question, join.id), join.presence.nick());
        let stanza = match question {
            Question::Room => join.occupant.disco_info(&id),
            Question::Ping => join.occupant.ping(&id, nick),
            _ => join.occupant.with_unused_resource().ping(&id, nick),
        };
        self.send(join, stanza);
    }

    /// The question that this node has sent with `id`.
    pub(super) fn question_of(&self, id: &[u8]) -> Option<(Question, JoinId)> {
        use Question::{Control, NickControl, Ping, Room};
        let text = str::from_utf8(id).ok()?.strip_prefix(OWN_ID)?;
        let mut numbers = text
            .split('-')
            .skip(1)
            .map(|it| u64::from_str_radix(it, 16));
        let mut next = || numbers.next()?.ok();
        let (time, node, tag) = (next()?, NodeId(next()?), next()?);
        let questions = [Ping, Room, Control, NickControl].map(|it| (it, JoinId { time, node }));
        questions
            .into_iter()
            .find(|it| self.hasher.hash_one(it) == tag)
    }

    /// Users cannot guess the tag. One could otherwise provoke an error that ends all joins of a room.
    fn id_of(&self, question: Question, id: JoinId) -> String {
        let tag = self.hasher.hash_one((question, id));
        format!("{OWN_ID}-{:x}-{:x}-{tag:x}", id.time, id.node.0)
    }
}
