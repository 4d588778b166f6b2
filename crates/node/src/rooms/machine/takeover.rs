//! Brings the joins that have moved to a stream into its rooms (contract J2, J3, J5).
//!
//! A join goes through two queues, both in the original order of the joins. It is in `asking` until its
//! room has responded to disco#info, and in `pinging` until its self-ping shows whether to replay it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use switchyard_listener::system::HashMap;

use super::context::{Context, Question, TICK, Time};
use crate::rooms::join::{Join, JoinId};
use crate::rooms::proto::join::Affiliation;
use crate::rooms::xml::Response;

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
/// The counted joins share so many turns, or each would add a second to the wait of the others. The
/// oldest and the newest are the likeliest causes, and have the first two to themselves.
const TURNS: usize = 7;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// It waits in `counted` or `asking`.
    Queued,
    /// It starts again at that time, after an error of type `wait`.
    Paused(Time),
    /// Its self-ping or [`Question::NickControl`] is open.
    Pinged,
    /// Its self-ping has a result, which may mean nothing.
    Answered,
    Inside,
    Outside,
    /// It waits for the response to an admin's replay.
    BehindAdmin,
    Replayed(Time),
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

#[derive(Clone, Copy, Default)]
struct Room {
    disco: Asked,
    control: Asked,
    /// The first admin that was replayed. biboumi opens a connection for each user, and the first to reach an
    /// emptied IRC channel becomes its admin.
    admin: Option<JoinId>,
}

#[derive(Default)]
pub(super) struct Takeover {
    stages: BTreeMap<JoinId, Stage>,
    /// When the retries of a join end.
    retries: BTreeMap<JoinId, Time>,
    rooms: HashMap<Box<str>, Room>,
    asking: BTreeSet<JoinId>,
    pinging: BTreeSet<JoinId>,
    /// The replays that were confirmed within [`CRASH_TIME`].
    confirmed: VecDeque<(Time, JoinId)>,
    counted: BTreeSet<JoinId>,
    /// The last of the counted joins whose turn it is, and whether there are others.
    turn: Option<JoinId>,
    is_turn_shared: bool,
    /// That join, also after its response.
    latest: Option<JoinId>,
    next_turn: Time,
    past_turns: usize,
    /// When the instance last responded to a question, or had none open.
    heard_at: Time,
    /// When it last confirmed a replay.
    confirmed_at: Time,
    /// Its component reads nothing yet, so no time counts.
    pub(super) is_starting: bool,
}

impl Takeover {
    pub(super) fn is_finished(&self) -> bool {
        self.stages.is_empty()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.is_finished() && self.confirmed.is_empty()
    }

    /// Whether the join is on its way into its room.
    pub(super) fn has(&self, id: JoinId) -> bool {
        self.stages.contains_key(&id)
    }

    /// `join` has moved here.
    pub(super) fn begin(&mut self, cx: &mut Context, join: &Join) {
        if !join.is_counted {
            return self.ask(cx, join);
        }
        self.room(join.occupant.room());
        self.stages.insert(join.id, Stage::Queued);
        self.counted.insert(join.id);
        (self.next_turn, self.past_turns) = (cx.now + COUNTED_DELAY, 0);
    }

    /// The join has ended, moved away or arrived in its room.
    pub(super) fn finish(&mut self, id: JoinId, now: Time) {
        self.stages.remove(&id);
        self.retries.remove(&id);
        self.dequeue(id, now);
        if self.is_finished() {
            self.rooms.clear();
        }
    }

    /// A stanza for `room` is about to reach the instance, and could create it. The question must come
    /// first, even if all its joins wait for their turns.
    pub(super) fn ask_ahead(&mut self, cx: &mut Context, room: &str) {
        if self
            .rooms
            .get(room)
            .is_some_and(|it| it.disco == Asked::Not)
        {
            let asker = cx.record.within(room).find(|it| self.has(it.id)).cloned();
            asker.inspect(|join| self.ask_once(cx, Question::Room, join));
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
        let join = cx.record.get(id).cloned();
        let stage = match (question, response) {
            // The room has gone, with its joins. One that moves here later must ask again.
            (Question::Room, Response::NotFound | Response::Gone) => {
                return self.room(room).disco = Asked::Not;
            }
            (Question::Room, Response::Wait) => {
                for other in cx.record.within(room).map(|join| join.id) {
                    // The error can concern only the user who asked, so another asks next.
                    let now = cx.now + TICK * u32::from(other == id);
                    _ = self.asking.contains(&other) && self.retry(other, now);
                }
                return self.room(room).disco = Asked::Useful;
            }
            (Question::Room, _) => return self.room(room).disco = Asked::Useful,
            (Question::Control, Response::Result) => {
                return self.room(room).control = Asked::Useless;
            }
            (Question::Control, Response::Wait) => return self.room(room).control = Asked::Not,
            (Question::Control, _) => return self.room(room).control = Asked::Useful,
            _ if self.stages.get(&id) != Some(&Stage::Pinged) => return,
            (_, Response::Wait) if self.retry(id, cx.now) => return,
            (Question::Ping, Response::Result) => {
                join.inspect(|join| self.ask_once(cx, Question::Control, join));
                Stage::Answered
            }
            // XEP-0410 uses it for an occupant whose nickname has changed, and jabber-muc for anybody.
            (Question::Ping, Response::NotFound) => {
                join.inspect(|join| cx.ask(Question::NickControl, join));
                Stage::Pinged
            }
            (Question::NickControl, Response::OtherError) => Stage::Inside,
            _ => Stage::Outside,
        };
        self.stages.insert(id, stage);
    }

    /// The room has the user of the join `id`.
    pub(super) fn confirm(&mut self, cx: &mut Context, id: JoinId) {
        let was_replayed = self.replayed_at(id).is_some();
        if was_replayed {
            self.confirmed_at = cx.now;
            self.confirmed.push_back((cx.now, id));
        }
        self.is_starting = false;
        self.finish(id, cx.now);
        cx.edit(id, |join| {
            join.place.is_confirmed = true;
            join.is_counted &= was_replayed;
        });
    }

    /// The room has sent an error to the user of `join`. True if the user must not get it.
    pub(super) fn refuse(&mut self, cx: &mut Context, join: &Join, error: Response) -> bool {
        let is_replayed = self.replayed_at(join.id).is_some();
        let is_retried = is_replayed && error == Response::Wait && self.retry(join.id, cx.now);
        if is_replayed && !is_retried {
            cx.end(join);
        }
        is_retried
    }

    /// Moves the joins through the queues, as far as the responses allow.
    pub(super) fn advance(&mut self, cx: &mut Context) {
        let first =
            |queue: &BTreeSet<JoinId>, cx: &Context| cx.record.get(*queue.first()?).cloned();
        if !self.counted.is_empty() && self.next_turn <= cx.now && !self.is_starting {
            self.begin_turn(cx);
        }
        while let Some(join) = first(&self.asking, cx) {
            self.ask_once(cx, Question::Room, &join);
            let stage = match self.room(join.occupant.room()).disco {
                Asked::Not | Asked::Open => break,
                Asked::Useful => Stage::Pinged,
                Asked::Useless => Stage::Outside,
            };
            if stage == Stage::Pinged {
                cx.ask(Question::Ping, &join);
            }
            self.stages.insert(join.id, stage);
            self.pinging.extend(self.asking.pop_first());
        }
        while let Some(join) = first(&self.pinging, cx) {
            let control = self.room(join.occupant.room()).control;
            match (self.stages.get(&join.id).copied(), control) {
                (Some(Stage::Pinged), _) | (Some(Stage::Answered), Asked::Open) => break,
                (Some(Stage::Answered), Asked::Not) if self.retry(join.id, cx.now) => {}
                (Some(Stage::Answered), Asked::Useful) => self.confirm(cx, join.id),
                (Some(Stage::Inside), _) => self.confirm(cx, join.id),
                _ if join.had_password => cx.end(&join),
                _ => self.replay(cx, &join),
            }
            self.pinging.remove(&join.id);
        }
    }

    /// Runs the timers. Unless this node `is_healthy`, another may be serving the joins, so none ends.
    pub(super) fn tick(&mut self, cx: &mut Context, is_healthy: bool) {
        let now = cx.now;
        if self.is_starting || !is_healthy {
            self.confirmed_at = now;
        }
        let is_silent = !self.is_starting && self.has_questions() && self.heard_at + SILENCE <= now;
        if self.is_starting || is_silent {
            self.heard_at = now;
        }
        let rooms = self.rooms.values_mut().take_while(|_| is_silent);
        let questions = rooms.flat_map(|room| [&mut room.disco, &mut room.control]);
        for asked in questions.filter(|asked| **asked == Asked::Open) {
            *asked = Asked::Useless;
        }
        let is_due = |(_, stage): &(&JoinId, &Stage)| match **stage {
            Stage::Paused(until) => until <= now,
            Stage::Replayed(at) => at.max(self.confirmed_at) + REPLAY_TIMEOUT <= now,
            stage => stage == Stage::BehindAdmin || stage == Stage::Pinged && is_silent,
        };
        let due = self.stages.iter().filter(is_due);
        let due = due.filter_map(|(id, stage)| Some((cx.record.get(*id)?.clone(), *stage)));
        for (join, stage) in Vec::from_iter(due) {
            if let Stage::Replayed(_) = stage {
                cx.end(&join);
            } else if let Stage::Paused(_) = stage {
                let disco = &mut self.room(join.occupant.room()).disco;
                *disco = if *disco == Asked::Open {
                    Asked::Open
                } else {
                    Asked::Not
                };
                self.ask(cx, &join);
            } else {
                self.stages.insert(join.id, Stage::Outside);
                self.pinging.insert(join.id);
            }
        }
        while let Some((_, id)) = self.confirmed.pop_front_if(|it| it.0 + CRASH_TIME <= now) {
            cx.edit(id, |join| join.is_counted = false);
        }
    }

    /// The instance has ended, which counts against the joins that can have caused that.
    pub(super) fn blame(self, cx: &mut Context) {
        let ids = self.stages.keys().copied();
        let mut blamed = BTreeSet::from_iter(ids.filter(|id| self.replayed_at(*id).is_some()));
        // A crash right after a confirmation leaves the later replays unanswered too.
        let count = if blamed.is_empty() { usize::MAX } else { 1 };
        let recent = self.confirmed.iter().rev().take(count);
        blamed.extend(recent.filter_map(|(at, id)| (cx.now < *at + CRASH_TIME).then_some(id)));
        // A question can crash a component too.
        if blamed.is_empty() {
            blamed = &self.asking | &self.pinging;
        }
        blamed.retain(|_| !self.is_starting);
        let mut joins = blamed.iter().filter_map(|id| cx.record.get(*id));
        let is_suspect = |join: &&Join| join.is_counted;
        let latest = self
            .latest
            .and_then(|id| cx.record.get(id))
            .filter(|it| blamed.contains(&it.id));
        if let Some(cause) = latest
            .filter(is_suspect)
            .or_else(|| joins.rfind(is_suspect))
            .cloned()
        {
            // The joins that have had no turn are innocent.
            for id in self.counted {
                cx.edit(id, |join| join.is_counted = false);
            }
            if !self.is_turn_shared {
                cx.end(&cause);
                return cx.out.dropped.push(cause);
            }
        }
        for id in blamed {
            cx.edit(id, |join| join.is_counted = true);
        }
    }

    fn begin_turn(&mut self, cx: &mut Context) {
        let size = match self.past_turns {
            0 | 1 => 1,
            past => self
                .counted
                .len()
                .div_ceil(TURNS.saturating_sub(past).max(1)),
        };
        self.past_turns += 1;
        // The two questions can each meet silence.
        (self.is_turn_shared, self.next_turn) = (size > 1, cx.now + 2 * SILENCE + TURN);
        for _ in 0..size {
            self.turn = match self.past_turns {
                2 => self.counted.pop_last(),
                _ => self.counted.pop_first(),
            };
            self.latest = self.turn;
            let join = self.turn.and_then(|id| cx.record.get(id)).cloned();
            join.inspect(|join| self.ask(cx, join));
        }
    }

    fn ask(&mut self, cx: &mut Context, join: &Join) {
        if !self.has_questions() {
            self.heard_at = cx.now;
        }
        self.ask_once(cx, Question::Room, join);
        self.stages.insert(join.id, Stage::Queued);
        self.asking.insert(join.id);
    }

    fn ask_once(&mut self, cx: &mut Context, question: Question, join: &Join) {
        let Room { disco, control, .. } = self.room(join.occupant.room());
        let asked = if question == Question::Room {
            disco
        } else {
            control
        };
        if *asked == Asked::Not {
            *asked = Asked::Open;
            cx.ask(question, join);
        }
    }

    fn has_questions(&self) -> bool {
        !self.asking.is_empty() || !self.pinging.is_empty()
    }

    fn replay(&mut self, cx: &mut Context, join: &Join) {
        let admin = self.room(join.occupant.room()).admin;
        if admin
            .and_then(|id| self.replayed_at(id))
            .is_some_and(|at| cx.now < at + TURN)
        {
            self.stages.insert(join.id, Stage::BehindAdmin);
            return;
        }
        if admin.is_none() && join.affiliation == Affiliation::Admin {
            self.room(join.occupant.room()).admin = Some(join.id);
        }
        cx.send(join, join.presence.bytes().clone());
        cx.out.replayed += 1;
        self.stages.insert(join.id, Stage::Replayed(cx.now));
        if self.turn == Some(join.id) {
            self.next_turn = cx.now + TURN;
        }
    }

    /// Starts again after an error of type `wait`. False if the join has been retried for long enough.
    fn retry(&mut self, id: JoinId, now: Time) -> bool {
        let may_retry = now < *self.retries.entry(id).or_insert(now + RETRY_TIME);
        if may_retry {
            self.stages.insert(id, Stage::Paused(now + RETRY_INTERVAL));
            self.dequeue(id, now);
        }
        may_retry
    }

    fn dequeue(&mut self, id: JoinId, now: Time) {
        for queue in [&mut self.asking, &mut self.pinging, &mut self.counted] {
            queue.remove(&id);
        }
        if self.turn.take_if(|turn| *turn == id).is_some() {
            // A crash right after a confirmation must not be blamed on the next turn.
            self.next_turn = now + TURN;
        }
    }

    fn room(&mut self, room: &str) -> &mut Room {
        self.rooms.entry(room.into()).or_default()
    }

    fn replayed_at(&self, id: JoinId) -> Option<Time> {
        match self.stages.get(&id)? {
            Stage::Replayed(at) => Some(*at),
            _ => None,
        }
    }
}
