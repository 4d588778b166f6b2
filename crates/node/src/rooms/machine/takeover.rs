//! Brings the joins that have moved to a stream into its rooms (contract J2, J3, J5).
//!
//! A join goes through two queues, both in the original order of the joins. It is in `asking` until its
//! room has responded to disco#info, and in `pinging` until its self-ping shows whether to replay it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use switchyard_listener::internal::system::HashMap;
use tokio::time::Instant;

use super::context::{Context, Question};
use crate::instances::InstanceStreamId;
use crate::rooms::join::{Join, JoinId};
use crate::rooms::xml::{Affiliation, Occupant, Response};

/// After this time without a response to any question, the joins are replayed without one.
const SILENCE: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_TIME: Duration = Duration::from_secs(30);
const REPLAY_TIMEOUT: Duration = Duration::from_secs(30);
/// An instance that outlives a confirmation by this time has not crashed because of that join.
const CRASH_TIME: Duration = Duration::from_secs(2);
const COUNTED_DELAY: Duration = Duration::from_secs(10);
/// How long a counted replay has the instance to itself, and an admin's replay its room.
const TURN: Duration = Duration::from_secs(1);
/// So many counted joins keep their turn after their response, so that a crash right after a
/// confirmation is not blamed on the next one. They are the newest, and so the likeliest causes.
const FULL_TURNS: usize = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// It waits for its turn, or for a retry.
    Delayed,
    Asking,
    /// Its self-ping or [`Question::NickControl`] is open.
    Pinged,
    /// Its self-ping has a result, which may mean nothing.
    Answered,
    Inside,
    Outside,
    /// With the time of the replay.
    Replayed(Instant),
}

struct Attempt {
    stage: Stage,
    retries_until: Option<Instant>,
}

/// A question that is asked once for a room.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Asked {
    #[default]
    Not,
    Open,
    /// The response lets the room's self-pings decide.
    Useful,
    Useless,
}

#[derive(Default)]
struct RoomState {
    disco: Asked,
    control: Asked,
    /// The replay of an admin that has no response, and the joins behind it. biboumi opens a connection for
    /// each user, and whoever reaches an emptied IRC channel first becomes its admin.
    admin: Option<(JoinId, Vec<JoinId>)>,
}

pub(super) struct Takeover {
    stream: InstanceStreamId,
    attempts: BTreeMap<JoinId, Attempt>,
    rooms: HashMap<Box<str>, RoomState>,
    asking: BTreeSet<JoinId>,
    pinging: BTreeSet<JoinId>,
    /// Each with the time of its retry.
    retries: VecDeque<(Instant, JoinId)>,
    replays: VecDeque<(Instant, JoinId)>,
    /// The admins' replays, each with the time at which the joins behind it go on.
    admins: VecDeque<(Instant, Join)>,
    /// The replays that were confirmed within [`CRASH_TIME`].
    confirmed: VecDeque<(Instant, JoinId)>,
    counted: BTreeSet<JoinId>,
    /// The counted join whose turn it is.
    turn: Option<JoinId>,
    next_turn: Instant,
    /// When the instance last responded to a question, or had none open.
    heard_at: Instant,
    /// When it last confirmed a replay.
    confirmed_at: Instant,
    /// The number of joins of each bare JID, until one of its replays has a response (contract J4).
    users: HashMap<Box<str>, usize>,
    /// Its component reads nothing yet, so no time counts.
    pub(super) is_starting: bool,
}

impl Takeover {
    pub(super) fn new(stream: InstanceStreamId, is_starting: bool, now: Instant) -> Self {
        Self {
            stream,
            attempts: BTreeMap::new(),
            rooms: HashMap::default(),
            asking: BTreeSet::new(),
            pinging: BTreeSet::new(),
            retries: VecDeque::new(),
            replays: VecDeque::new(),
            admins: VecDeque::new(),
            confirmed: VecDeque::new(),
            counted: BTreeSet::new(),
            turn: None,
            next_turn: now,
            heard_at: now,
            confirmed_at: now,
            users: HashMap::default(),
            is_starting,
        }
    }

    pub(super) const fn stream(&self) -> InstanceStreamId {
        self.stream
    }

    pub(super) fn is_finished(&self) -> bool {
        self.attempts.is_empty()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.is_finished() && self.confirmed.is_empty()
    }

    /// Whether `join` is at another stream, or on its way into the room at this one.
    pub(super) fn lacks(&self, join: &Join) -> bool {
        join.place.stream != self.stream || self.attempts.contains_key(&join.id)
    }

    /// Whether no replay of this bare JID has had a response.
    pub(super) fn is_connecting(&self, user: &str) -> bool {
        self.users.contains_key(user)
    }

    /// `join` has moved here.
    pub(super) fn begin(&mut self, cx: &mut Context, join: &Join) {
        let attempt = Attempt {
            stage: Stage::Delayed,
            retries_until: None,
        };
        self.attempts.insert(join.id, attempt);
        *self
            .users
            .entry(join.occupant.bare_user().into())
            .or_default() += 1;
        if join.is_counted {
            self.room(join.occupant.room());
            self.counted.insert(join.id);
            self.next_turn = cx.now + COUNTED_DELAY;
        } else {
            self.ask(cx, join);
        }
    }

    /// `join` has ended, moved away or arrived in its room.
    pub(super) fn finish(&mut self, join: &Join, now: Instant) {
        if self.attempts.remove(&join.id).is_none() {
            return;
        }
        self.dequeue(join.id, now);
        self.let_follow(join);
        let user = join.occupant.bare_user();
        match self.users.get_mut(user) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.users.remove(user)),
        }
        if self.is_finished() {
            (self.rooms, self.retries, self.replays) = Default::default();
        }
    }

    /// A stanza for `room` is about to reach the instance, and could create it. The question must come
    /// first, even if all its joins wait for their turns.
    pub(super) fn ask_ahead(&mut self, cx: &mut Context, room: &str) {
        if let Some(questions) = self.rooms.get_mut(room)
            && questions.disco == Asked::Not
        {
            let is_here = |join: &&Join| self.attempts.contains_key(&join.id);
            let asker = cx.record.within(room).find(is_here).cloned();
            if let Some(join) = asker {
                questions.disco = Asked::Open;
                cx.ask(Question::Room, &join);
            }
        }
    }

    /// The instance has responded to a question about `room`, which was asked for the join `id`.
    pub(super) fn answer(
        &mut self,
        cx: &mut Context,
        room: &str,
        (question, id): (Question, JoinId),
        response: Response,
    ) {
        (self.heard_at, self.is_starting) = (cx.now, false);
        let stream = self.stream;
        match (question, response) {
            (Question::Room, Response::NotFound | Response::Gone) => {
                // A join that has never moved was confirmed by the room as it is now.
                cx.end_room(room, |it| it.place.stream == stream && it.place.moves > 0);
                self.rooms.remove(room);
            }
            (Question::Room | Question::Control, _) => {
                let Some(questions) = self.rooms.get_mut(room) else {
                    return;
                };
                match (question, response) {
                    (Question::Room, _) => questions.disco = Asked::Useful,
                    (_, Response::Result) => questions.control = Asked::Useless,
                    (_, Response::Wait) => questions.control = Asked::Not,
                    _ => questions.control = Asked::Useful,
                }
                if (question, response) == (Question::Room, Response::Wait) {
                    // The error can concern only the user who asked, so another asks next.
                    let ids = cx.record.within(room).map(|join| join.id);
                    let mut ids = Vec::from_iter(ids.filter(|it| self.asking.contains(it)));
                    ids.sort_unstable_by_key(|it| (*it <= id, *it));
                    ids.into_iter().for_each(|id| _ = self.retry(id, cx.now));
                }
            }
            _ if self.stage(id) != Some(Stage::Pinged) => {}
            (_, Response::Wait) if self.retry(id, cx.now) => {}
            (Question::Ping, Response::Result) => {
                self.set(id, Stage::Answered);
                if self.room(room).control == Asked::Not
                    && let Some(join) = cx.record.get(id).cloned()
                {
                    self.room(room).control = Asked::Open;
                    cx.ask(Question::Control, &join);
                }
            }
            // XEP-0410 uses it for an occupant whose nickname has changed, and jabber-muc for anybody.
            (Question::Ping, Response::NotFound) => {
                if let Some(join) = cx.record.get(id).cloned() {
                    cx.ask(Question::NickControl, &join);
                }
            }
            (Question::NickControl, Response::OtherError) => self.set(id, Stage::Inside),
            _ => self.set(id, Stage::Outside),
        }
    }

    /// The room has confirmed `join`.
    pub(super) fn confirm(&mut self, cx: &mut Context, join: &Join) {
        let was_replayed = self.is_replayed(join.id);
        if was_replayed {
            self.confirmed_at = cx.now;
            self.confirmed.push_back((cx.now, join.id));
        }
        self.is_starting = false;
        self.users.remove(join.occupant.bare_user());
        self.finish(join, cx.now);
        cx.edit(join.id, |it| {
            it.place.is_confirmed = true;
            it.is_counted &= was_replayed;
        });
    }

    /// The room has sent an error to `user`, who can be a bare JID. False if the user must not get it.
    pub(super) fn refuse(&mut self, cx: &mut Context, user: &Occupant, error: Response) -> bool {
        let clients = (user.user() == user.bare_user()).then(|| cx.record.within(user.as_str()));
        let joins = clients.into_iter().flatten().chain(cx.record.find(user));
        let mut is_passed = true;
        for join in Vec::from_iter(joins.filter(|it| self.is_replayed(it.id)).cloned()) {
            self.users.remove(user.bare_user());
            match error == Response::Wait && self.retry(join.id, cx.now) {
                true => is_passed = false,
                false => cx.end(&join),
            }
        }
        is_passed
    }

    /// Moves the joins through the queues, as far as the responses allow.
    pub(super) fn advance(&mut self, cx: &mut Context) {
        if self.next_turn <= cx.now
            && !self.is_starting
            && let Some(join) = self
                .counted
                .pop_first()
                .and_then(|id| cx.record.get(id).cloned())
        {
            // The two questions can each meet silence.
            (self.turn, self.next_turn) = (Some(join.id), cx.now + 2 * SILENCE + TURN);
            self.ask(cx, &join);
        }
        while let Some(join) = self
            .asking
            .first()
            .and_then(|id| cx.record.get(*id).cloned())
        {
            match self.room(join.occupant.room()).disco {
                Asked::Open => break,
                Asked::Not => {
                    self.ask(cx, &join);
                    break;
                }
                Asked::Useful => {
                    cx.ask(Question::Ping, &join);
                    self.set(join.id, Stage::Pinged);
                }
                Asked::Useless => self.set(join.id, Stage::Outside),
            }
            self.asking.remove(&join.id);
            self.pinging.insert(join.id);
        }
        while let Some(join) = self
            .pinging
            .first()
            .and_then(|id| cx.record.get(*id).cloned())
        {
            match (self.stage(join.id), self.room(join.occupant.room()).control) {
                (Some(Stage::Pinged), _) | (Some(Stage::Answered), Asked::Open) => break,
                (Some(Stage::Answered), Asked::Not) if self.retry(join.id, cx.now) => {}
                (Some(Stage::Inside), _) | (Some(Stage::Answered), Asked::Useful) => {
                    self.confirm(cx, &join);
                }
                _ if join.had_password => cx.end(&join),
                _ => self.replay(cx, &join),
            }
            self.pinging.remove(&join.id);
        }
    }

    /// Runs the timers. Unless this node `is_healthy`, another may be serving the joins, so none ends.
    pub(super) fn tick(&mut self, cx: &mut Context, is_healthy: bool) {
        let now = cx.now;
        if self.is_starting {
            self.heard_at = now;
        }
        if self.is_starting || !is_healthy {
            self.confirmed_at = now;
        }
        if self.heard_at + SILENCE <= now && self.has_questions() {
            self.give_up_questions();
            self.heard_at = now;
        }
        while let Some((_, admin)) = self.admins.pop_front_if(|(at, _)| *at <= now) {
            self.let_follow(&admin);
        }
        while let Some((_, id)) = self.retries.pop_front_if(|(at, _)| *at <= now) {
            if self.stage(id) == Some(Stage::Delayed)
                && let Some(join) = cx.record.get(id).cloned()
            {
                let room = self.room(join.occupant.room());
                if room.disco != Asked::Open {
                    room.disco = Asked::Not;
                }
                self.ask(cx, &join);
            }
        }
        let is_over = |at: Instant| at.max(self.confirmed_at) + REPLAY_TIMEOUT <= now;
        while let Some((at, id)) = self.replays.pop_front_if(|(at, _)| is_over(*at)) {
            if self
                .attempts
                .get(&id)
                .is_some_and(|it| it.stage == Stage::Replayed(at))
                && let Some(join) = cx.record.get(id).cloned()
            {
                cx.end(&join);
            }
        }
        while let Some((_, id)) = self
            .confirmed
            .pop_front_if(|(at, _)| *at + CRASH_TIME <= now)
        {
            cx.edit(id, |it| it.is_counted = false);
        }
    }

    /// The instance has ended, which counts against the joins that can have caused that.
    pub(super) fn blame(self, cx: &mut Context) {
        if self.is_starting {
            return;
        }
        let ids = self.replays.iter().map(|(_, id)| *id);
        let mut blamed = BTreeSet::from_iter(ids.filter(|id| self.is_replayed(*id)));
        // A crash right after a confirmation leaves the later replays unanswered too.
        let count = if blamed.is_empty() { usize::MAX } else { 1 };
        let recent = self.confirmed.iter().rev().take(count);
        blamed.extend(
            recent
                .filter(|(at, _)| cx.now < *at + CRASH_TIME)
                .map(|(_, id)| *id),
        );
        // A question can crash a component too.
        if blamed.is_empty() {
            blamed.extend(self.asking.iter().chain(&self.pinging));
        }
        let joins = blamed.iter().filter_map(|id| cx.record.get(*id));
        let joins = Vec::from_iter(joins.filter(|it| it.place.stream == self.stream).cloned());
        if let Some(cause) = joins.iter().rfind(|join| join.is_counted) {
            cx.end(cause);
            return cx.out.dropped.push(cause.clone());
        }
        for join in joins {
            cx.edit(join.id, |it| it.is_counted = true);
        }
    }

    fn ask(&mut self, cx: &mut Context, join: &Join) {
        if !self.has_questions() {
            self.heard_at = cx.now;
        }
        let room = self.room(join.occupant.room());
        if room.disco == Asked::Not {
            room.disco = Asked::Open;
            cx.ask(Question::Room, join);
        }
        self.set(join.id, Stage::Asking);
        self.asking.insert(join.id);
    }

    fn has_questions(&self) -> bool {
        !self.asking.is_empty() || !self.pinging.is_empty()
    }

    fn give_up_questions(&mut self) {
        let rooms = self.rooms.values_mut();
        for asked in rooms.flat_map(|room| [&mut room.disco, &mut room.control]) {
            if *asked == Asked::Open {
                *asked = Asked::Useless;
            }
        }
        for attempt in self.attempts.values_mut() {
            if attempt.stage == Stage::Pinged {
                attempt.stage = Stage::Outside;
            }
        }
    }

    fn replay(&mut self, cx: &mut Context, join: &Join) {
        match &mut self.room(join.occupant.room()).admin {
            Some((_, behind)) => {
                behind.push(join.id);
                return self.set(join.id, Stage::Outside);
            }
            admin if join.affiliation == Some(Affiliation::Admin) => {
                *admin = Some((join.id, Vec::new()));
                self.admins.push_back((cx.now + TURN, join.clone()));
            }
            None => {}
        }
        cx.send(join, join.presence.bytes().clone());
        cx.out.replayed += 1;
        self.set(join.id, Stage::Replayed(cx.now));
        self.replays.push_back((cx.now, join.id));
        if self.turn == Some(join.id) {
            self.next_turn = cx.now + TURN;
        }
    }

    /// Queues the joins that wait behind `admin` again.
    fn let_follow(&mut self, admin: &Join) {
        let room = self.rooms.get_mut(admin.occupant.room());
        if let Some((_, mut behind)) = room.and_then(|it| it.admin.take_if(|it| it.0 == admin.id)) {
            behind.retain(|id| self.stage(*id) == Some(Stage::Outside));
            self.pinging.extend(behind);
        }
    }

    /// Starts again after an error of type `wait`. False if the join has been retried for long enough.
    fn retry(&mut self, id: JoinId, now: Instant) -> bool {
        let Some(attempt) = self.attempts.get_mut(&id) else {
            return false;
        };
        if *attempt.retries_until.get_or_insert(now + RETRY_TIME) <= now {
            return false;
        }
        attempt.stage = Stage::Delayed;
        self.dequeue(id, now);
        self.retries.push_back((now + RETRY_INTERVAL, id));
        true
    }

    fn dequeue(&mut self, id: JoinId, now: Instant) {
        for queue in [&mut self.asking, &mut self.pinging, &mut self.counted] {
            queue.remove(&id);
        }
        if self.turn.take_if(|turn| *turn == id).is_some() {
            self.next_turn = now + TURN * u32::from(self.counted.len() < FULL_TURNS);
        }
    }

    fn room(&mut self, room: &str) -> &mut RoomState {
        self.rooms.entry(room.into()).or_default()
    }

    fn stage(&self, id: JoinId) -> Option<Stage> {
        self.attempts.get(&id).map(|attempt| attempt.stage)
    }

    fn is_replayed(&self, id: JoinId) -> bool {
        matches!(self.stage(id), Some(Stage::Replayed(_)))
    }

    fn set(&mut self, id: JoinId, stage: Stage) {
        if let Some(attempt) = self.attempts.get_mut(&id) {
            attempt.stage = stage;
        }
    }
}
