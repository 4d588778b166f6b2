//! The state of replayed joins: their attempts, and what the instance has sent meanwhile.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use bytes::Bytes;
use memchr::memmem;
use switchyard_listener::{Stanza, StanzaKind, jid};
use tokio::time::Instant;

use super::join::{Join, JoinId, JoinPhase};
use super::view::RoomInstance;
use crate::instances::InstanceStreamId;

pub(super) const TICK: Duration = Duration::from_secs(1);
/// How long a connected component has to respond.
pub(super) const RESPONSE_WAIT: Duration = Duration::from_secs(16);
/// For this long, a join that fails without a message is repeated at each tick. slidge refuses
/// joins until it has logged the user in.
const LOGIN_TIME: Duration = Duration::from_secs(30);
/// The time between attempts is this, times the number of consecutive ones that caused messages.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(18);
/// Recipients are tracked up to this many more than there are replays.
const MAX_ADDRESSED: usize = 64 * 1024;
pub(super) const MAX_SEEN: usize = 16;

/// The replays under way at this node's instances.
#[derive(Default)]
pub(crate) struct Replays {
    pub(super) joins: HashMap<JoinId, Replay>,
    /// What each stream has sent to each bare JID while there were replays.
    pub(super) addressed: HashMap<(InstanceStreamId, Box<str>), Addressed>,
    /// The streams that have sent anything meanwhile, and how far each has got.
    pub(super) streams: HashMap<InstanceStreamId, Option<Accepted>>,
    /// How many replays each stream has been sent.
    sent: HashMap<InstanceStreamId, usize>,
    /// By room.
    pub(super) created: HashMap<Box<str>, CreatedRoom>,
    hasher: RandomState,
}

/// The replays that a stream has accepted.
#[derive(Clone, Copy)]
pub(super) struct Accepted {
    /// When it last accepted one.
    pub(super) at: Instant,
    pub(super) count: usize,
}

pub(super) struct Replay {
    pub(super) started: Instant,
    /// The last attempt.
    sent: Instant,
    /// The consecutive attempts before the last that caused messages.
    noisy: u32,
    /// Those of them that caused a report again, but no temporary error.
    pub(super) refusals: u32,
    /// When the user is told, unless it is deferred. `None` until a command has connected, which
    /// only its connector limits.
    pub(super) deadline: Option<Instant>,
    /// The last temporary error.
    pub(super) deferred: Option<Instant>,
    /// The instance is known to have had it without accepting it.
    pub(super) is_repeated: bool,
    pub(super) is_pinged: bool,
    /// How many replays its stream was sent before it.
    pub(super) position: usize,
    /// At the last check, the instance had accepted no more than that.
    pub(super) is_queued: bool,
    /// The client itself still waits for the room.
    pub(super) is_awaited: bool,
}

#[derive(Default)]
pub(super) struct Addressed {
    /// The last stanza.
    pub(super) at: Option<Instant>,
    /// The last message, other than a groupchat message.
    pub(super) messaged: Option<Instant>,
    /// The last such message that repeated an earlier one.
    repeated: Option<Instant>,
    /// Hashes of such messages from bare JIDs.
    seen: Vec<u64>,
    /// The addresses from which the gateway reports on the attempts.
    pub(super) reporters: Vec<String>,
}

/// A room that a replayed join has created, and that may be locked (XEP-0045 §10.1.1).
pub(super) struct CreatedRoom {
    pub(super) creator: JoinId,
    pub(super) deadline: Instant,
    /// The room's response, which would make a client configure the room.
    pub(super) response: Option<Bytes>,
}

impl Replays {
    pub(crate) fn is_empty(&self) -> bool {
        self.joins.is_empty()
    }

    pub(super) fn contains(&self, id: JoinId) -> bool {
        self.joins.contains_key(&id)
    }

    /// `join` has gone to `member`. `earlier` is its former version.
    pub(super) fn start(&mut self, earlier: &Join, member: &RoomInstance, now: Instant) {
        let sent = self.sent.entry(member.stream).or_default();
        let replay = self.joins.entry(earlier.id).or_insert_with(|| Replay {
            position: std::mem::replace(sent, *sent + 1),
            started: now,
            sent: now,
            noisy: 0,
            refusals: 0,
            deadline: (!member.runs_command).then(|| now + RESPONSE_WAIT),
            deferred: None,
            is_repeated: false,
            is_pinged: false,
            is_queued: false,
            is_awaited: earlier.phase == JoinPhase::Requested,
        });
        replay.is_repeated |= earlier.location.stream == member.stream;
    }

    /// The instance has accepted the replay of `join`.
    pub(super) fn accept(&mut self, join: &Join, at: Instant) {
        let accepted = self.streams.entry(join.location.stream).or_default();
        let count = accepted.map_or(0, |it| it.count) + 1;
        *accepted = Some(Accepted { at, count });
    }

    pub(super) fn end(&mut self, join: &Join) {
        if self.joins.remove(&join.id).is_none() {
            return;
        }
        if self.created_by(join).is_some() {
            self.created.remove(&join.occupant.room);
        }
        if let Some(addressed) = self.addressed.get_mut(&pair(join)) {
            addressed.reporters.clear();
        }
        if self.joins.is_empty() {
            *self = Self::default();
        }
    }

    /// `stream` sends `stanza`. False if it only repeats a report on an earlier attempt.
    pub(crate) fn observe(
        &mut self,
        stream: InstanceStreamId,
        (buffer, stanza): (&[u8], &Stanza),
        now: Instant,
    ) -> bool {
        let (from, xml) = (stanza.sender_in(buffer), stanza.span.of(buffer));
        let user = jid::bare_prepared(stanza.recipient_in(buffer));
        let (false, Ok(user)) = (self.is_empty(), user) else {
            return true;
        };
        self.streams.entry(stream).or_default();
        let pair = (stream, user.into());
        let limit = MAX_ADDRESSED + self.sent.values().sum::<usize>();
        if self.addressed.len() >= limit && !self.addressed.contains_key(&pair) {
            return true;
        }
        let addressed = self.addressed.entry(pair).or_default();
        addressed.at = Some(now);
        if stanza.kind != StanzaKind::Message || stanza.type_in(buffer) == "groupchat" {
            return true;
        }
        addressed.messaged = Some(now);
        let hash = self.hasher.hash_one((from, body_of(xml).unwrap_or(xml)));
        if addressed.seen.contains(&hash) {
            addressed.repeated = Some(now);
            return addressed.reporters.iter().all(|it| it.as_bytes() != from);
        }
        if !from.contains(&b'/') {
            addressed.seen.insert(0, hash);
            addressed.seen.truncate(MAX_SEEN);
        }
        true
    }

    pub(super) fn created_by(&self, join: &Join) -> Option<&CreatedRoom> {
        let created = self.created.get(&join.occupant.room);
        created.filter(|it| it.creator == join.id)
    }
}

impl Replay {
    /// Whether the next attempt is due.
    pub(super) fn repeats(&mut self, addressed: Option<&Addressed>, now: Instant) -> bool {
        let (messaged, repeated) = addressed.map_or((None, None), |it| (it.messaged, it.repeated));
        let since = |time: Instant, event: Option<Instant>| event.is_some_and(|it| it >= time);
        self.is_repeated |= since(self.started, messaged) || self.deferred.is_some();
        let noisy = (self.noisy + 1) * u32::from(since(self.sent, messaged));
        let interval = match noisy {
            0 if since(self.sent, self.deferred) && now < self.started + LOGIN_TIME => TICK,
            _ => (RETRY_INTERVAL * noisy.max(1)).min(MAX_RETRY_INTERVAL),
        };
        let is_due = self.is_repeated && self.deadline.is_some() && self.sent + interval <= now;
        if is_due {
            let is_refused = since(self.sent, repeated) && !since(self.sent, self.deferred);
            self.refusals = (self.refusals + 1) * u32::from(is_refused);
            (self.sent, self.noisy) = (now, noisy);
        }
        is_due
    }
}

pub(super) fn pair(join: &Join) -> (InstanceStreamId, Box<str>) {
    (join.location.stream, join.occupant.bare_user().into())
}

/// Reports can differ in their ids and timestamps.
fn body_of(message: &[u8]) -> Option<&[u8]> {
    message.get(memmem::find(message, b"<body")?..memmem::find(message, b"</body>")?)
}
