//! What the parts of the state machine share: the record, the time and the output.

use std::collections::{BTreeMap, VecDeque};
use std::hash::BuildHasher;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::system::{HashMap, RandomState};
use switchyard_listener::{Delivery, Domain, jid};
use switchyard_registry::NodeId;

use super::requests::Requests;
use crate::instances::InstanceStreamId;
use crate::rooms::join::{Join, JoinId, NO_STREAM};
use crate::rooms::record::Record;
use crate::rooms::xml::{OWN_ID, Occupant, Presence};
use crate::undeliverable::Undeliverable;

/// How often the timers of a takeover are checked.
pub(super) const TICK: Duration = Duration::from_millis(50);
/// How long an instance may take to respond to a node's leave.
pub(super) const LEAVE_TIMEOUT: Duration = Duration::from_secs(60);
/// The most notices that one route gets in a tick.
const NOTICE_STEP: usize = 1000;

/// The time since the node started.
pub(crate) type Time = Duration;
/// An instance on this node, and the domain under which it is addressed.
pub(crate) type Recipient = (Domain, InstanceStreamId);

#[derive(Default)]
pub(crate) struct Output {
    /// They must reach their instances before any other stanza.
    pub(crate) to_instances: Vec<(Recipient, Bytes)>,
    /// Users' stanzas that follow those.
    pub(crate) released: Vec<(Recipient, Delivery)>,
    /// Users' stanzas to bounce, or without a reason to drop.
    pub(crate) refused: Vec<(Delivery, Option<Undeliverable>)>,
    pub(crate) to_users: Vec<Bytes>,
    pub(crate) replayed: u64,
    /// Joins whose users are told that they have left.
    pub(crate) lost: u64,
    /// Joins evicted from a full record. Their users stay in the room.
    pub(crate) unrecorded: u64,
    /// Joins that have ended because instances crashed after them.
    pub(crate) dropped: Vec<Join>,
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

/// A presence that tells a user whether they are in a room (true) or not, and since when it waits.
type QueuedNotice = (Occupant, Bytes, bool, Time);

#[derive(Default)]
pub(crate) struct Context {
    pub(crate) now: Time,
    /// The wall clock, in microseconds since 1970.
    pub(crate) clock: u64,
    pub(crate) record: Record,
    pub(crate) out: Output,
    pub(super) own: u64,
    pub(super) requests: Requests,
    /// The leaves that this node has sent. Until their time, the room's presence for those users is
    /// dropped. biboumi ignores a leave while it connects to IRC, so one for an unconfirmed join (true)
    /// is repeated if the room confirms that.
    pub(super) leaves: HashMap<(InstanceStreamId, Occupant), (Time, bool)>,
    /// By the domains of the room and the user. They wait here while their route has a backlog or its
    /// uplink is down, because nothing would report their loss.
    pub(super) notices: BTreeMap<(Domain, Domain), VecDeque<QueuedNotice>>,
    /// The size of all stanzas that wait for a join.
    pub(super) waiting_bytes: usize,
    pub(super) hasher: RandomState,
}

impl Context {
    /// Sends `stanza` to the stream of `join`.
    pub(super) fn send(&mut self, join: &Join, stanza: Bytes) {
        let recipient = (join.domain.clone(), join.place.stream);
        self.out.to_instances.push((recipient, stanza));
    }

    /// Takes the user out of the room at the stream of `join`.
    pub(super) fn send_leave(&mut self, join: &Join) {
        self.send(join, join.occupant.leave(&join.presence.nick));
        let leave = (self.now + LEAVE_TIMEOUT, !join.place.is_confirmed);
        (self.leaves).insert((join.place.stream, join.occupant.clone()), leave);
    }

    /// Records under `id` that the stream of `join` must get a leave when it resumes.
    pub(super) fn owe_leave(&mut self, id: JoinId, join: Join) {
        if let Some(presence) = Presence::plain(&join.occupant, join.presence.nick) {
            self.record.owe(Join {
                id,
                presence,
                ..join
            });
        }
    }

    /// The user has joined or left at `stream`. Another stream can still accept their earlier request.
    pub(super) fn withdraw_request(&mut self, occupant: &Occupant, stream: InstanceStreamId) {
        if let Some(mut request) = self.requests.remove(occupant)
            && request.place.stream != stream
            && !request.place.is_plain()
        {
            request.place.is_confirmed = false;
            self.owe_leave(request.id, request);
        }
    }

    /// Ends a join: its instance gets a leave, and its user a notice.
    pub(super) fn end(&mut self, join: &Join) {
        self.record.end(join.id, NO_STREAM);
        self.requests.remove(&join.occupant);
        self.notify(
            &join.occupant,
            join.occupant.notice(&join.presence.nick),
            false,
        );
        self.out.lost += 1;
    }

    /// Ends the joins of `room` that `is_meant` selects.
    pub(super) fn end_room(&mut self, room: &str, is_meant: impl Fn(&Join) -> bool) {
        let joins = self.record.within(room).filter(|join| is_meant(join));
        let joins = Vec::from_iter(joins.cloned());
        joins.iter().for_each(|join| self.end(join));
    }

    /// Stores the new version that `change` makes of a join.
    pub(super) fn edit(&mut self, id: JoinId, change: impl FnOnce(&mut Join)) {
        if let Some(mut join) = self.record.get(id).cloned() {
            change(&mut join);
            if self.record.get(id) != Some(&join) {
                join.edit = (join.edit.0.saturating_add(1), NodeId(self.own));
                self.record.put(join);
            }
        }
    }

    /// Whether the user is in the room, or has asked to be.
    pub(super) fn knows(&self, occupant: &Occupant) -> bool {
        self.record.find(occupant).is_some() || self.requests.get(occupant).is_some()
    }

    /// Queues a presence that tells the user whether they are inside the room.
    pub(super) fn notify(&mut self, occupant: &Occupant, stanza: Bytes, is_inside: bool) {
        let server = jid::prepared_domain(occupant.bare_user().as_bytes()).ok();
        if let Some(route) = occupant.domain().zip(server) {
            let notice = (occupant.clone(), stanza, is_inside, self.now);
            self.notices.entry(route).or_default().push_back(notice);
        }
    }

    /// Sends the notices that still hold, on the routes that can take them.
    pub(super) fn send_notices(&mut self, is_clear: impl Fn(&Domain, &Domain) -> bool) {
        let mut notices = std::mem::take(&mut self.notices);
        notices.retain(|(from, to), queue| {
            // The stanzas that a room has sent before the cause of a notice need time to be routed.
            let due = queue.partition_point(|(.., since)| *since + TICK / 2 <= self.now);
            let count = due.min(NOTICE_STEP) * usize::from(is_clear(from, to));
            for (occupant, stanza, is_inside, _) in queue.drain(..count) {
                let holds = is_inside == self.knows(&occupant);
                self.out.to_users.extend(holds.then_some(stanza));
            }
            !queue.is_empty()
        });
        self.notices = notices;
    }

    /// Users cannot guess the id. One could otherwise provoke an error that ends all joins of a room.
    pub(super) fn ask(&mut self, question: Question, join: &Join) {
        let (JoinId(time, node), occupant) = (join.id, &join.occupant);
        let tag = self.hasher.hash_one((question, join.id));
        let id = format!("{OWN_ID}-{time:x}-{:x}-{tag:x}", node.0);
        let unused = || format!("{}/{OWN_ID}", occupant.bare_user());
        let stanza = match question {
            Question::Room => occupant.disco_info(&id),
            Question::Ping => occupant.ping(&id, &join.presence.nick),
            _ => Occupant::new(occupant.room(), &unused()).ping(&id, &join.presence.nick),
        };
        self.send(join, stanza);
    }

    /// The question that this node has sent with `id`.
    pub(super) fn question_of(&self, id: &[u8]) -> Option<(Question, JoinId)> {
        use Question::{Control, NickControl, Ping, Room};
        let mut numbers = str::from_utf8(id).ok()?.rsplit('-');
        let mut next = || u64::from_str_radix(numbers.next()?, 16).ok();
        let (tag, node, time) = (next()?, NodeId(next()?), next()?);
        let all = [Ping, Room, Control, NickControl].map(|it| (it, JoinId(time, node)));
        all.into_iter().find(|it| self.hasher.hash_one(it) == tag)
    }
}
