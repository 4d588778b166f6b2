//! This node's copy of the record, with its timers and the stanzas that it must send.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use switchyard_listener::Domain;
use switchyard_listener::internal::system::HashMap;
use switchyard_registry::{ConnectionKey, NodeId};
use tokio::time::Instant;

use super::guards::attempts::Replays;
use super::guards::bounced_leaves::BouncedLeaves;
use super::guards::former::{FormerInstances, LastEnd};
use super::guards::gates::Gates;
use super::guards::moved::MovedJoins;
use super::guards::sessions::SessionChecks;
use super::guards::suspects::{LostSuspects, Verdict};
use super::join::{Join, JoinChange, JoinId, JoinPhase, NO_STREAM};
use super::notices::Notices;
use super::presence::{Occupant, Presence, Protection};
use super::recent_notices::RecentNotices;
use super::record::{JoinRecord, MergeResult};
use super::usage::JoinUsage;
use super::view::RoomInstance;
use crate::config::DEFAULT_JOIN_BYTES;
use crate::instances::InstanceStreamId;

/// How long an instance may take to respond to the `unavailable` for a join that has moved away.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);
/// Bound on the presence that waits for a room's response or for the end of a stream.
const MAX_WAITING_BYTES: usize = 4 * 1024 * 1024;

/// Owns the room joins that this node knows. No I/O: stanzas, views and time are inputs, and the
/// caller takes the output.
pub(crate) struct Rooms {
    pub(super) own: NodeId,
    pub(super) record: JoinRecord,
    /// `node.max_join_bytes`
    pub(super) limit: usize,
    pub(crate) gates: Gates,
    pub(crate) replays: Replays,
    pub(super) notices: Notices,
    pub(super) bounced_leaves: BouncedLeaves,
    /// Only for the joins that have any.
    pub(super) progress: BTreeMap<JoinId, Box<JoinProgress>>,
    pub(super) domains: HashMap<Domain, DomainState>,
    /// The `unavailable` presence sent to this node's streams for joins that have moved away.
    pub(super) injected_leaves: HashMap<(InstanceStreamId, Arc<Occupant>), InjectedLeave>,
    injected_order: VecDeque<(Instant, (InstanceStreamId, Arc<Occupant>))>,
    /// Until the record is filled after a start: the leaves so far, each with its wall-clock time.
    pub(super) early_leaves: Option<Vec<(Arc<Occupant>, u64)>>,
    /// The size of the presence stanzas in `progress`.
    waiting: JoinUsage,
    /// Counts the calls of [`Self::check_soon`].
    wakeups: u64,
    pub(super) to_instances: Vec<InstanceStanza>,
    pub(super) output: RoomOutput,
}

/// A stanza for an instance of this node.
pub(crate) struct InstanceStanza {
    pub(crate) domain: Domain,
    pub(crate) stream: InstanceStreamId,
    pub(crate) bytes: Bytes,
    /// The id to give to [`Rooms::leave_acknowledged`] when the instance has it.
    pub(crate) leave: Option<JoinId>,
}

#[derive(Default)]
pub(crate) struct RoomOutput {
    pub(crate) to_users: Vec<Bytes>,
    pub(crate) replayed: u64,
    /// Joins that ended because no instance took them.
    pub(crate) lost: u64,
    /// Joins evicted from a full record. Their users stay in the room.
    pub(crate) unrecorded: u64,
    /// Joins that ended because instances crashed on them, each with the number of crashes.
    pub(crate) crashing: Vec<(Arc<Occupant>, u8)>,
}

#[derive(Default)]
pub(super) struct DomainState {
    /// Each with the time at which this node learnt of its phase and stream.
    pub(super) joins: BTreeMap<JoinId, Instant>,
    /// When each join needs its next check.
    pub(super) due: BTreeSet<(Instant, JoinId)>,
    /// From the last view.
    pub(super) members: Vec<RoomInstance>,
    pub(super) is_settled: bool,
    pub(super) is_cut_off: bool,
    /// The policy is not `standby`, so an instance can resume although another has taken its joins.
    pub(super) has_shares: bool,
    /// While this node is impaired: when to look again, since no route need change when that ends.
    pub(super) impaired_until: Option<Instant>,
    /// When this node last learnt that an instance has taken a join that had none.
    pub(super) claimed_at: Option<Instant>,
    pub(super) sessions: SessionChecks,
    /// A stream that has sent status 201 for a room that was not locked.
    pub(super) creates_open_rooms: Option<InstanceStreamId>,
    /// The last streams that have ended.
    pub(super) lost_streams: Vec<(InstanceStreamId, LostSuspects)>,
    pub(super) last_end: Option<LastEnd>,
    pub(super) verdict: Option<Verdict>,
    pub(super) moved_joins: MovedJoins,
    pub(super) recent_notices: RecentNotices,
}

/// An `unavailable` that this node sent for a user, to the instance that a join has left.
pub(super) struct InjectedLeave {
    pub(super) at: Instant,
    /// The instance has yet to confirm that the user has left.
    pub(super) is_pending: bool,
    /// The leave of a replay that the room had not accepted. A gateway that is still connecting may
    /// ignore it, and then join.
    pub(super) repetition: Option<Bytes>,
}

/// What only this node knows about a join.
#[derive(Default, PartialEq)]
pub(super) struct JoinProgress {
    pub(super) due: Option<Instant>,
    pub(super) unconfirmed_since: Option<Instant>,
    /// When its stream lost its connection.
    pub(super) lost_at: Option<Instant>,
    /// Since when an instance could have taken it over.
    pub(super) orphaned_since: Option<Instant>,
    /// When this node first wanted to move it, but had no newer revision. For a leave in transit: when
    /// it first wanted to send that.
    pub(super) deferred_since: Option<Instant>,
    /// The cluster had no quorum or no uplink at `lost_at`, or its node ended the stream.
    pub(super) is_lost_in_outage: bool,
    /// It had been accepted when this node learnt of it, so it can be much older than it seems here.
    pub(super) is_age_unknown: bool,
    /// This node has replayed it to a stream that had it before, and may have got the user's leave.
    pub(super) may_follow_leave: bool,
    /// For an unsent leave: the connection whose acknowledgement it waits for.
    pub(super) queued_on: Option<ConnectionKey>,
    /// When to ask its room for its features.
    pub(super) query_at: Option<Instant>,
    /// A new presence, which replaces the recorded one when the room accepts it.
    pub(super) update: Option<Presence>,
    /// A shutdown notice, and when the user gets it if the stream is still open.
    pub(super) withheld: Option<(Instant, Option<Bytes>)>,
    pub(super) former_instances: FormerInstances,
}

impl JoinProgress {
    fn waiting_bytes(&self) -> usize {
        let withheld = self.withheld.as_ref().and_then(|it| it.1.as_ref());
        let update = self.update.as_ref().map(Presence::bytes);
        withheld.into_iter().chain(update).map(Bytes::len).sum()
    }
}

impl Rooms {
    pub(crate) fn new(own: NodeId) -> Self {
        Self {
            own,
            record: JoinRecord::default(),
            limit: DEFAULT_JOIN_BYTES,
            gates: Gates::default(),
            replays: Replays::default(),
            notices: Notices::default(),
            bounced_leaves: BouncedLeaves::default(),
            progress: BTreeMap::new(),
            domains: HashMap::default(),
            injected_leaves: HashMap::default(),
            injected_order: VecDeque::new(),
            early_leaves: None,
            waiting: JoinUsage::default(),
            wakeups: 0,
            to_instances: Vec::new(),
            output: RoomOutput::default(),
        }
    }

    /// The number of joins.
    pub(crate) fn len(&self) -> usize {
        self.record.len()
    }

    /// Whether new joins are about to evict others, or already do.
    pub(crate) const fn is_full(&self) -> bool {
        self.record.is_full(self.limit)
    }

    /// The domains that have joins or leaves to repeat, each with the time of its next check.
    pub(crate) fn domains(&self) -> impl Iterator<Item = (&Domain, Option<Instant>)> {
        let domains = self.domains.iter();
        domains.map(|(domain, state)| {
            let first = state.due.first().map(|(at, _)| *at);
            let expiry = state.moved_joins.next_expiry();
            let is_open = !state.is_cut_off && state.impaired_until.is_none();
            let confirmation = state.recent_notices.next_expiry().filter(|_| is_open);
            let times = [first, state.impaired_until, expiry, confirmation];
            (domain, times.into_iter().flatten().min())
        })
    }

    /// For each domain that has any, the number of replayed joins that have waited for `age`.
    pub(crate) fn overdue_replays(&self, age: Duration, now: Instant) -> Vec<(Domain, usize)> {
        let is_overdue = |(id, since): &(&JoinId, &Instant)| {
            **since + age <= now
                && self
                    .record
                    .get(**id)
                    .is_some_and(|join| join.phase == JoinPhase::Replayed)
        };
        let domains = self
            .domains
            .iter()
            .filter(|(domain, _)| self.record.has_replays(domain));
        let counts = domains.map(|(domain, state)| {
            (
                domain.clone(),
                state.joins.iter().filter(is_overdue).count(),
            )
        });
        counts.filter(|(_, count)| *count > 0).collect()
    }

    /// The position of the latest change.
    pub(crate) const fn head(&self) -> u64 {
        self.record.head()
    }

    /// The changes that a node needs if it has those up to position `seen`.
    pub(crate) fn since(&self, seen: u64) -> impl Iterator<Item = (u64, JoinChange)> {
        self.record.since(seen)
    }

    /// Differs after each change to the record, and after each call that needs a prompt
    /// [`Self::reconcile`].
    pub(crate) const fn version(&self) -> u64 {
        self.head() + self.wakeups
    }

    /// Takes the stanzas for instances. The caller must send them before anything else can reach
    /// those instances.
    pub(crate) fn take_for_instances(&mut self) -> Vec<InstanceStanza> {
        std::mem::take(&mut self.to_instances)
    }

    pub(crate) fn take_output(&mut self) -> RoomOutput {
        std::mem::take(&mut self.output)
    }

    /// Brings the stores back within their bounds. Call it after each batch of changes.
    ///
    /// An evicted join ends on every node, because a copy that kept it would miss the user's leave.
    pub(crate) fn trim(&mut self, now: Instant) {
        while let Some(join) = self.record.excess(self.limit).cloned() {
            self.end(&join, now);
            self.output.unrecorded += u64::from(!join.id.is_leave_in_transit());
        }
        self.wakeups += u64::from(self.notices.departures.schedule(now));
        while let Some(id) = self.waiting.newest_over(MAX_WAITING_BYTES) {
            self.update_progress(id, |it| {
                it.update = None;
                it.withheld = it.withheld.take().map(|(at, _)| (at, None));
            });
        }
        while let Some(join) = self.gates.excess().and_then(|id| self.record.get(id)) {
            self.gates.shorten(join);
        }
    }

    /// Applies a change, from this node or another.
    pub(crate) fn merge(&mut self, mut change: JoinChange, now: Instant) {
        // Late news from the old instance must not count as the new one's acceptance.
        if let JoinChange::Put(join, _) = &mut change
            && join.edit.1 != self.own
            && join.phase != JoinPhase::Refused
            && self.replays.contains(join.id)
            && let Some(known) = self.record.get(join.id)
            && join.edit > known.edit
            && join.location <= known.location
        {
            (join.phase, join.exposure) = (known.phase, known.exposure);
            join.edit = (join.edit.0.saturating_add(1), self.own);
        }
        // A node that was cut off can have a join whose user has left since.
        if let JoinChange::Put(join, _) = &change
            && self.record.is_unknown(join.id)
        {
            if self.precedes_last_join(join) {
                change = self.end_outdated(join, now);
            } else if join.phase != JoinPhase::Refused && self.bounced_leaves.has_ended(join) {
                change = JoinChange::End(join.id, NO_STREAM);
            }
        }
        let (id, exempt) = match &change {
            JoinChange::Put(join, _) => (join.id, None),
            JoinChange::End(id, stream) => (*id, Some(*stream)),
        };
        let was_confirmed = matches!(change, JoinChange::End(..)) && self.record.is_confirmed(id);
        // A full record also ends joins whose users stay in their rooms.
        let may_be_eviction = self.is_full();
        match self.record.merge(change) {
            MergeResult::Unchanged => {}
            MergeResult::Stored(earlier) => self.stored(id, earlier, now),
            MergeResult::Ended(join) => {
                if !id.is_leave_in_transit() {
                    self.notices.ended(&join, was_confirmed, now);
                    if !may_be_eviction {
                        self.keep_notice(&join, now);
                    }
                }
                self.note_verdict(&join, now);
                self.gates.reject_rerouted(&join, now);
                // It was replayed here before this node knew of its end.
                let needs_leave = exempt != Some(join.location.stream)
                    || self.update_progress(id, |it| it.may_follow_leave);
                let is_local = self.is_local(&join);
                if needs_leave && is_local {
                    self.send_to_current(&join, join.presence.leave());
                }
                // An end that names another stream means that the user has joined again there. The
                // old stream then needs the leave, on whichever node it resumes.
                if exempt.is_some_and(|stream| ![join.location.stream, NO_STREAM].contains(&stream))
                {
                    self.note_moved_join(&join, now);
                }
                if let Some((_, notice)) = self.forget(&join).withheld {
                    let notice = notice.unwrap_or_else(|| join.presence.removal());
                    self.output.to_users.push(notice);
                }
                // Its stream may have resumed since, on a node that never heard of that replay.
                let is_own_replay = (join.phase, join.edit.1) == (JoinPhase::Replayed, self.own);
                // A join bounces when its connection ends, and that leave can be lost with it.
                let has_bounced = (exempt, join.phase) == (Some(NO_STREAM), JoinPhase::Requested);
                if (has_bounced || needs_leave && !is_local && is_own_replay)
                    && !join.location.is_plain()
                {
                    self.keep_leave(Arc::clone(&join.occupant), &join.presence.leave(), now);
                }
            }
        }
    }

    /// Whether its user sent `join` before another that has ended.
    fn precedes_last_join(&self, join: &Join) -> bool {
        let Some((id, location)) = self.notices.last_join(&join.occupant) else {
            return false;
        };
        // A node that wakes from a freeze dates its old input with the present time. It still has
        // its old table, with a connection that has ended since, even if its instance has resumed.
        let has_lost_connection = || {
            let domain = self.domains.get(&join.occupant.domain);
            let mut members = domain.into_iter().flat_map(|state| &state.members);
            !members.any(|member| member.connection == join.location.connection)
        };
        join.id < id
            || join.phase == JoinPhase::Requested
                && join.location.connection.0 != self.own
                && join.location.revision < location.revision
                && has_lost_connection()
    }

    fn stored(&mut self, id: JoinId, earlier: Option<Join>, now: Instant) {
        let Some(join) = self.record.get(id).cloned() else {
            return;
        };
        if let Some(earlier) = &earlier
            && earlier.id == id
            && earlier.location.stream != join.location.stream
        {
            self.note_former_instance((earlier, &join), now);
        }
        let domain = self.domains.entry(join.occupant.domain.clone());
        let place = |join: &Join| (join.id, join.phase, join.location.stream);
        if earlier.as_ref().map(place) != Some(place(&join)) {
            let domain = domain.or_default();
            if domain.joins.insert(id, now).is_none() {
                domain.sessions.include(&join, now);
            }
            if let Some(earlier) = &earlier
                && earlier.location.moves < join.location.moves
                && !domain
                    .members
                    .iter()
                    .any(|member| member.is_at(&earlier.location))
            {
                domain.claimed_at = Some(now);
            }
            // A demoted instance can become active again.
            domain
                .lost_streams
                .retain(|(stream, _)| *stream != join.location.stream);
        }
        if earlier.is_none() && (join.phase, join.location.moves) == (JoinPhase::Joined, 0) {
            self.update_progress(id, |it| it.is_age_unknown = true);
        }
        if let Some(earlier) = earlier {
            if earlier.location.stream != join.location.stream {
                self.gates.abandon(&earlier, None);
                self.replays.end(&earlier);
                self.notices.replaced(earlier.location.stream);
                self.inject_leave(&earlier, now);
                self.note_moved_join(&earlier, now);
                self.update_progress(id, |it| {
                    *it = JoinProgress {
                        due: it.due,
                        former_instances: std::mem::take(&mut it.former_instances),
                        ..JoinProgress::default()
                    };
                });
            }
            if earlier.id != id {
                self.forget(&earlier);
            } else if earlier.phase != join.phase {
                self.update_progress(id, |it| it.unconfirmed_since = None);
            }
        }
        match join.phase {
            JoinPhase::Replayed => {}
            JoinPhase::Refused => self.gates.reject(id),
            _ => self.gates.open(&join, Some(join.location.stream)),
        }
        if join.phase == JoinPhase::Joined
            && !self.replays.logins.is_empty()
            && let Some(other) = self
                .replays
                .logins
                .accept(&join)
                .and_then(|id| self.record.get(id))
        {
            self.gates.release_private(other);
        }
        if join.phase != JoinPhase::Replayed {
            self.replays.end(&join);
            let order = self.gates.orders.get(&id);
            if order.is_some_and(|order| !order.applies_to(&join)) {
                self.gates.orders.remove(&id);
            }
        }
        self.check_soon(&join, now);
    }

    /// Makes the user leave the room at the instance that had `join`, if that is on this node.
    pub(super) fn inject_leave(&mut self, join: &Join, now: Instant) {
        let may_be_inside =
            join.phase != JoinPhase::Refused || join.is_failed_replay() || join.is_unsent_leave();
        if !self.is_local(join) || !may_be_inside {
            return;
        }
        let leave = join.presence.leave();
        self.send_to_current(join, leave.clone());
        self.expire_injected_leaves(now);
        let key = (join.location.stream, Arc::clone(&join.occupant));
        self.injected_order.push_back((now, key.clone()));
        let injected = InjectedLeave {
            at: now,
            is_pending: true,
            repetition: (join.phase == JoinPhase::Replayed).then_some(leave),
        };
        self.injected_leaves.insert(key, injected);
    }

    pub(super) fn expire_injected_leaves(&mut self, now: Instant) {
        let is_over = |at: Instant| at + LEAVE_TIMEOUT <= now;
        while let Some((_, key)) = self.injected_order.pop_front_if(|(at, _)| is_over(*at)) {
            if self
                .injected_leaves
                .get(&key)
                .is_some_and(|it| is_over(it.at))
            {
                self.injected_leaves.remove(&key);
            }
        }
    }

    pub(super) fn is_local(&self, join: &Join) -> bool {
        let domain = self.domains.get(&join.occupant.domain);
        let mut members = domain.into_iter().flat_map(|it| &it.members);
        members.any(|it| it.is_local && it.stream == join.location.stream)
    }

    fn forget(&mut self, join: &Join) -> JoinProgress {
        self.schedule(join, None);
        self.gates.reject(join.id);
        self.replays.end(join);
        let domain = &join.occupant.domain;
        if let Some(state) = self.domains.get_mut(domain) {
            state.joins.remove(&join.id);
        }
        self.forget_if_unused(domain);
        self.waiting.remove(join.id);
        *self.progress.remove(&join.id).unwrap_or_default()
    }

    /// A domain outlasts its last join while a stream that resumes would need a leave, or a user
    /// another notice.
    pub(super) fn forget_if_unused(&mut self, domain: &Domain) {
        let state = self.domains.get(domain);
        if state.is_some_and(|state| {
            state.joins.is_empty()
                && state.moved_joins.next_expiry().is_none()
                && state.recent_notices.next_expiry().is_none()
        }) {
            self.domains.remove(domain);
        }
    }

    pub(super) fn send_to_current(&mut self, join: &Join, stanza: Bytes) {
        self.to_instances.push(InstanceStanza {
            domain: join.occupant.domain.clone(),
            stream: join.location.stream,
            bytes: stanza,
            leave: join.is_unsent_leave().then_some(join.id),
        });
    }

    /// For how long `join` had been in its phase `at` that time.
    pub(super) fn age_of_phase(&self, join: &Join, at: Instant) -> Duration {
        let domain = self.domains.get(&join.occupant.domain);
        let since = domain.and_then(|domain| domain.joins.get(&join.id));
        since.map_or(Duration::ZERO, |since| at - *since)
    }

    pub(super) fn put(&mut self, join: Join, now: Instant) {
        self.merge(JoinChange::Put(join, Protection::default()), now);
    }

    /// Stores a new phase, exposure and presence.
    pub(super) fn edit(&mut self, join: Join, now: Instant) {
        if let Some(known) = self.record.get(join.id).filter(|known| **known != join) {
            let edit = (known.edit.0.saturating_add(1), self.own);
            self.put(Join { edit, ..join }, now);
        }
    }

    pub(super) fn end(&mut self, join: &Join, now: Instant) {
        self.merge(JoinChange::End(join.id, join.location.stream), now);
    }

    pub(super) fn check_soon(&mut self, join: &Join, now: Instant) {
        self.wakeups += 1;
        self.schedule(join, Some(now));
    }

    /// Sets the time of the next check.
    pub(super) fn schedule(&mut self, join: &Join, at: Option<Instant>) {
        let earlier = self.update_progress(join.id, |it| std::mem::replace(&mut it.due, at));
        if let Some(domain) = self.domains.get_mut(&join.occupant.domain) {
            if let Some(earlier) = earlier {
                domain.due.remove(&(earlier, join.id));
            }
            domain.due.extend(at.map(|at| (at, join.id)));
        }
    }

    /// Runs `change` on the progress of a join.
    pub(super) fn update_progress<T>(
        &mut self,
        id: JoinId,
        change: impl FnOnce(&mut JoinProgress) -> T,
    ) -> T {
        let (mut fresh, known) = (JoinProgress::default(), self.progress.get_mut(&id));
        let is_known = known.is_some();
        let progress = known.map_or(&mut fresh, Box::as_mut);
        let before = progress.waiting_bytes();
        let result = change(progress);
        let bytes = progress.waiting_bytes();
        match (is_known, *progress == JoinProgress::default()) {
            (true, true) => drop(self.progress.remove(&id)),
            (false, false) => drop(self.progress.insert(id, Box::new(fresh))),
            _ => {}
        }
        if bytes != before {
            self.waiting.remove(id);
            if let Some(join) = self.record.get(id).filter(|_| bytes > 0) {
                self.waiting.add(id, &join.occupant, bytes);
            }
        }
        result
    }
}
