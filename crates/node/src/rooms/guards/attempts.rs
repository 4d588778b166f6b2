//! The state of replayed joins: their attempts, and what the instance has sent meanwhile.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::time::Duration;

use bytes::Bytes;
use memchr::memmem;
use switchyard_listener::internal::system::{HashMap, RandomState};
use switchyard_listener::{Stanza, StanzaKind, jid};
use tokio::time::Instant;

use super::logins::Logins;
use super::pacing::AttemptPacer;
pub(crate) use super::pacing::TICK;
use super::room_check::RoomCheck;
use super::suspects::SuspectQueue;
use crate::instances::InstanceStreamId;
use crate::rooms::join::{Exposure, Join, JoinId, JoinPhase};
use crate::rooms::presence::{Protection, RoomNotice};
use crate::rooms::view::RoomInstance;

/// How long a connected component has to respond.
pub(crate) const RESPONSE_WAIT: Duration = Duration::from_secs(16);
/// It gets this much more for each join beyond [`SMALL_BATCH`], because some libraries respond only
/// after a whole read.
const JOIN_TIME: Duration = Duration::from_secs(1);
const SMALL_BATCH: usize = 10;
const LARGEST_BATCH: usize = 300;
/// For this long, a join that fails without a message is repeated at each tick. slidge refuses
/// joins until it has logged the user in.
const LOGIN_TIME: Duration = Duration::from_secs(30);
/// The time between attempts is this, times the number of consecutive ones that caused messages.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(18);
/// Recipients are tracked up to this many more than there are replays.
const MAX_ADDRESSED: usize = 64 * 1024;
pub(crate) const MAX_SEEN: usize = 16;

/// The replays under way at this node's instances.
#[derive(Default)]
pub(crate) struct Replays {
    pub(crate) joins: BTreeMap<JoinId, Box<Replay>>,
    /// What each stream has sent to each bare JID while there were replays.
    pub(crate) addressed: HashMap<(InstanceStreamId, Box<str>), Addressed>,
    /// The streams that have sent anything meanwhile, and how far each has got.
    pub(crate) streams: HashMap<InstanceStreamId, Option<Accepted>>,
    /// How many replays each stream has been sent.
    sent: HashMap<InstanceStreamId, usize>,
    /// By room.
    pub(crate) created: HashMap<Box<str>, CreatedRoom>,
    /// By stream and room.
    checks: HashMap<(InstanceStreamId, Box<str>), RoomCheck>,
    pub(crate) logins: Logins,
    pub(crate) suspects: HashMap<InstanceStreamId, SuspectQueue>,
    pub(crate) pacers: HashMap<InstanceStreamId, AttemptPacer>,
    hasher: RandomState,
}

/// The replays that a stream has accepted.
#[derive(Clone, Copy)]
pub(crate) struct Accepted {
    /// When it last accepted one.
    pub(crate) at: Instant,
    pub(crate) count: usize,
    /// The highest [`Replay::position`] among them.
    pub(crate) furthest: usize,
}

pub(crate) struct Replay {
    pub(crate) started: Instant,
    /// The last attempt.
    sent: Instant,
    /// The consecutive attempts before the last that caused messages.
    noisy: u32,
    /// Those of them that caused a report again, but no temporary error.
    pub(crate) refusals: u32,
    /// When the user is told, unless it is deferred. `None` until a command has connected, which
    /// only its connector limits.
    pub(crate) deadline: Option<Instant>,
    /// The last temporary error.
    pub(crate) deferred: Option<Instant>,
    /// The instance is known to have had it without accepting it.
    pub(crate) is_repeated: bool,
    pub(crate) is_pinged: bool,
    /// How many replays its stream was sent before it.
    pub(crate) position: usize,
    /// At the last check, the instance had accepted no more than that.
    pub(crate) is_queued: bool,
    /// The client itself still waits for the room.
    pub(crate) is_awaited: bool,
    /// It waits for its turn (contract J7).
    pub(crate) is_unsent: bool,
    /// The time after `started` before which that turn cannot come.
    pub(crate) head_start: Duration,
    /// The instance has responded to its ping, or has accepted a later join.
    pub(crate) is_reached: bool,
    /// Its room has a [`RoomCheck`].
    is_checked: bool,
    /// The room has told its user of another occupant.
    pub(crate) has_company: bool,
    pub(crate) accepted_at: Option<Instant>,
    /// The room's acceptance, while it cannot count yet.
    pub(crate) withheld: Option<Box<RoomNotice>>,
}

#[derive(Default)]
pub(crate) struct Addressed {
    /// The last stanza.
    pub(crate) at: Option<Instant>,
    /// The last message, other than a groupchat message.
    pub(crate) messaged: Option<Instant>,
    /// The last such message that repeated an earlier one.
    repeated: Option<Instant>,
    /// Hashes of such messages from bare JIDs.
    seen: Vec<u64>,
    /// The addresses from which the gateway reports on the attempts.
    pub(crate) reporters: Vec<String>,
}

/// A room that a replayed join has created, and that may be locked (XEP-0045 §10.1.1).
pub(crate) struct CreatedRoom {
    pub(crate) creator: JoinId,
    pub(crate) deadline: Instant,
    /// The room's response, which would make a client configure the room.
    pub(crate) response: Option<Bytes>,
}

impl Replays {
    pub(crate) fn is_empty(&self) -> bool {
        self.joins.is_empty()
    }

    pub(crate) fn contains(&self, id: JoinId) -> bool {
        self.joins.contains_key(&id)
    }

    /// `join` has moved to `member`. `earlier` is its former version, and `protection` that of its
    /// room.
    pub(crate) fn start(
        &mut self,
        (earlier, join): (&Join, &Join),
        member: &RoomInstance,
        protection: Protection,
        now: Instant,
    ) {
        let is_repeated = earlier.location.stream == member.stream;
        if let Some(replay) = self.joins.get_mut(&join.id) {
            replay.is_repeated |= is_repeated;
            return;
        }
        let sent = self.sent.entry(member.stream).or_default();
        let replay = Replay {
            position: std::mem::replace(sent, *sent + 1),
            started: now,
            sent: now,
            noisy: 0,
            refusals: 0,
            deadline: (!member.runs_command).then(|| now + RESPONSE_WAIT),
            deferred: None,
            is_repeated,
            is_pinged: false,
            is_queued: false,
            is_awaited: earlier.phase == JoinPhase::Requested,
            is_unsent: join.exposure == Exposure::Unsent,
            head_start: join.location.crashes.head_start(),
            is_reached: false,
            is_checked: protection.is_protected(),
            has_company: false,
            accepted_at: None,
            withheld: None,
        };
        if replay.is_unsent && join.location.crashes.is_suspect() {
            let queue = self.suspects.entry(member.stream).or_default();
            queue.add(earlier, join.location.crashes.trial);
        }
        if replay.is_checked {
            let check = self
                .checks
                .entry((member.stream, join.occupant.room.clone()));
            check.or_insert_with(|| RoomCheck::new(protection)).replays += 1;
        }
        self.logins.start(join);
        self.joins.insert(join.id, Box::new(replay));
    }

    pub(crate) fn check_of(
        &mut self,
        stream: InstanceStreamId,
        room: &str,
    ) -> Option<&mut RoomCheck> {
        (!self.checks.is_empty()).then(|| self.checks.get_mut(&(stream, room.into())))?
    }

    /// The extra time that `stream` gets for the replays that it has been sent.
    pub(crate) fn batch_time(&self, stream: InstanceStreamId) -> Duration {
        let sent = self.sent.get(&stream).copied().unwrap_or(0);
        JOIN_TIME * sent.saturating_sub(SMALL_BATCH).min(LARGEST_BATCH) as u32
    }

    /// The instance has accepted the replay of `join`.
    pub(crate) fn accept(&mut self, join: &Join, at: Instant) {
        let Some(replay) = self.joins.get_mut(&join.id) else {
            return;
        };
        replay.accepted_at = Some(at);
        let accepted = self.streams.entry(join.location.stream).or_default();
        let furthest = accepted
            .map_or(0, |accepted| accepted.furthest)
            .max(replay.position);
        let count = accepted.map_or(0, |it| it.count) + 1;
        *accepted = Some(Accepted {
            at,
            count,
            furthest,
        });
    }

    pub(crate) fn end(&mut self, join: &Join) {
        self.logins.end(join);
        let Some(replay) = self.joins.remove(&join.id) else {
            return;
        };
        let (stream, room) = (join.location.stream, &join.occupant.room);
        if let Some(check) = self.check_of(stream, room).filter(|_| replay.is_checked) {
            check.replays -= 1;
            if check.replays == 0 {
                self.checks.remove(&(stream, room.clone()));
            }
        }
        if let Some(queue) = self.suspects.get_mut(&stream) {
            queue.remove(join.id);
        }
        if self.created_by(join).is_some() {
            self.created.remove(&join.occupant.room);
        }
        if let Some(addressed) = self.addressed.get_mut(&join.stream_and_user()) {
            addressed.reporters.clear();
        }
        if self.joins.is_empty() {
            *self = Self {
                logins: std::mem::take(&mut self.logins),
                ..Self::default()
            };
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
        self.note_written(stream);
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

    pub(crate) fn note_written(&mut self, stream: InstanceStreamId) {
        if let Some(pacer) = self.pacers.get_mut(&stream) {
            pacer.note_written();
        }
    }

    pub(crate) fn created_by(&self, join: &Join) -> Option<&CreatedRoom> {
        let created = self.created.get(&join.occupant.room);
        created.filter(|it| it.creator == join.id)
    }
}

impl Replay {
    /// Starts the timers of a suspect whose turn has come.
    pub(crate) fn note_sent(&mut self, now: Instant) {
        if std::mem::take(&mut self.is_unsent) {
            (self.started, self.sent) = (now, now);
            self.deadline = self.deadline.and(Some(now + RESPONSE_WAIT));
        }
    }

    /// Whether the next attempt is due.
    pub(crate) fn repeats(
        &mut self,
        addressed: Option<&Addressed>,
        pacer: &mut AttemptPacer,
        now: Instant,
    ) -> bool {
        let (messaged, repeated) = addressed.map_or((None, None), |it| (it.messaged, it.repeated));
        let since = |time: Instant, event: Option<Instant>| event.is_some_and(|it| it >= time);
        self.is_repeated |= since(self.started, messaged) || self.deferred.is_some();
        let noisy = (self.noisy + 1) * u32::from(since(self.sent, messaged));
        let interval = match noisy {
            0 if since(self.sent, self.deferred) && now < self.started + LOGIN_TIME => TICK,
            _ => (RETRY_INTERVAL * noisy.max(1)).min(MAX_RETRY_INTERVAL),
        };
        let is_due = self.is_repeated
            && self.deadline.is_some()
            && self.sent + interval <= now
            && pacer.admits(now);
        if is_due {
            let is_refused = since(self.sent, repeated) && !since(self.sent, self.deferred);
            self.refusals = (self.refusals + 1) * u32::from(is_refused);
            (self.sent, self.noisy) = (now, noisy);
        }
        is_due
    }
}

/// Reports can differ in their ids and timestamps.
fn body_of(message: &[u8]) -> Option<&[u8]> {
    message.get(memmem::find(message, b"<body")?..memmem::find(message, b"</body>")?)
}
