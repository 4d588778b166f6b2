//! Decides when a domain's occupants get a session check (contract J3). No I/O.
//!
//! A server does not repeat a leave that it has bounced or lost in a gap of the uplink. Every node
//! follows the gaps and goes through the joins, but only the uplink's holder sends the checks, so
//! that they continue after a handover.

use std::collections::{BTreeSet, VecDeque};
use std::iter;
use std::time::Duration;

use switchyard_registry::NodeId;
use tokio::time::Instant;

use crate::rooms::join::{Join, JoinId, JoinPhase};
use crate::rooms::view::{OpenUplink, RoomInstance};

/// How long an uplink must stay open before the checks start.
const SETTLE_TIME: Duration = Duration::from_secs(1);
const STEP_SIZE: usize = 200;
const STEP_INTERVAL: Duration = Duration::from_millis(100);
/// A flapping uplink causes one pass in this time, after a burst of so many more.
const PASS_INTERVAL: Duration = Duration::from_secs(30);
const EXTRA_PASSES: u32 = 3;
/// A holder that hands over this soon after checks were due may have had a fault, and sent none.
const HANDOVER_TIME: Duration = Duration::from_secs(10);
/// For so long after a gap, joins from before it can still wait for an instance.
const BACKLOG_TIME: Duration = Duration::from_secs(60);
/// They reach a new instance within this time.
const ARRIVAL_TIME: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct SessionChecks {
    /// What this node last saw of each uplink.
    seen: Vec<Seen>,
    /// The node has yet to see the uplinks since its start, and whether it has missed a gap.
    after_start: Option<bool>,
    /// The unfinished pass is for all joins.
    follows_gap: bool,
    /// The registry revision at the end of the last gap.
    gap_revision: Option<u64>,
    gap_ended_at: Option<Instant>,
    /// New joins can be from before the last gap until then.
    late_until: Option<Instant>,
    sender: CheckSender,
    /// The joins that need a check, the longest waiting first.
    waiting: VecDeque<JoinId>,
    /// The same joins.
    listed: BTreeSet<JoinId>,
    /// The newest join at the last request.
    requested_until: Option<JoinId>,
    next_step: Option<Instant>,
    is_new_pass: bool,
    /// Each pass moves this on by [`PASS_INTERVAL`].
    busy_until: Option<Instant>,
    /// The sender of the last check, and when that was due.
    last_check: Option<(CheckSender, Instant)>,
}

#[derive(Clone, Copy)]
enum Seen {
    Nothing,
    NeverOpen,
    Open(OpenUplink),
}

/// The node that sends a domain's checks.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum CheckSender {
    /// The checks wait for an uplink or a lease.
    #[default]
    Nobody,
    Holder(NodeId),
    /// The domain has no uplink.
    InstanceNode,
}

/// The instance whose room has the user of `join`, or may have accepted it on a connection that was
/// lost. Without one the check waits, because its bounce must find the user there.
pub(crate) fn checkable_at<'a>(
    join: &Join,
    members: &'a [RoomInstance],
) -> Option<&'a RoomInstance> {
    let instance = members
        .iter()
        .find(|member| member.is_connected && member.is_at(&join.location));
    instance.filter(|instance| match join.phase {
        JoinPhase::Joined => true,
        JoinPhase::Requested => instance.connection != join.location.connection,
        JoinPhase::Replayed | JoinPhase::Refused => false,
    })
}

impl SessionChecks {
    /// The joins are older than this process.
    pub(crate) const fn note_start(&mut self, has_missed_gap: bool) {
        self.after_start = Some(has_missed_gap);
    }

    /// Whether a node that starts now must take up the checks, because it may become the holder.
    pub(crate) fn is_owed(&self) -> bool {
        self.follows_gap || self.after_start == Some(true)
    }

    /// Whether [`Self::observe`] has yet to see the uplinks since the start.
    pub(crate) const fn is_starting(&self) -> bool {
        self.after_start.is_some()
    }

    /// Whether [`Self::observe`] has yet to see an uplink. A domain without joins follows none.
    pub(crate) fn is_new(&self) -> bool {
        self.seen.is_empty()
    }

    /// True if all joins need a check. `uplinks` is `None` while the table may be out of date.
    pub(crate) fn observe(
        &mut self,
        own: NodeId,
        uplinks: Option<&[Option<OpenUplink>]>,
        now: Instant,
    ) -> bool {
        let Some(uplinks) = uplinks else {
            self.sender = CheckSender::Nobody;
            return false;
        };
        self.sender = match uplinks.iter().flatten().next() {
            Some(open) => CheckSender::Holder(open.connection.0),
            None if uplinks.is_empty() => CheckSender::InstanceNode,
            None => CheckSender::Nobody,
        };
        let is_holder = self.sender == CheckSender::Holder(own);
        let mut is_gap = self
            .after_start
            .take()
            .is_some_and(|has_missed_gap| has_missed_gap || is_holder);
        self.seen.resize(uplinks.len(), Seen::Nothing);
        for (seen, uplink) in self.seen.iter_mut().zip(uplinks) {
            match (*seen, *uplink) {
                (Seen::Nothing, None) => *seen = Seen::NeverOpen,
                (Seen::NeverOpen, Some(_)) => is_gap = true,
                (Seen::Open(last), Some(open)) => is_gap |= !open.continues(last),
                _ => {}
            }
            *seen = uplink.map_or(*seen, Seen::Open);
        }
        let has_successor = matches!(self.sender, CheckSender::Holder(_));
        let former =
            (self.last_check).take_if(|(sender, _)| has_successor && *sender != self.sender);
        is_gap |= former.is_some_and(|(sender, due)| {
            sender != CheckSender::Holder(own) && now < due + HANDOVER_TIME
        });
        self.follows_gap |= is_gap;
        is_gap
    }

    /// Schedules a check of `joins`.
    pub(crate) fn request(&mut self, joins: impl Iterator<Item = JoinId>, now: Instant) {
        self.waiting
            .extend(joins.filter(|id| self.listed.insert(*id)));
        self.requested_until = self.listed.last().copied();
        let debt = self.busy_until.map_or(Duration::ZERO, |until| until - now);
        let pause = debt.saturating_sub(EXTRA_PASSES * PASS_INTERVAL);
        (self.next_step, self.is_new_pass) = (Some(now + pause.max(SETTLE_TIME)), true);
    }

    /// Schedules a check of all `joins` after a gap that has ended at `revision`.
    pub(crate) fn request_after_gap(
        &mut self,
        joins: impl Iterator<Item = JoinId>,
        revision: u64,
        now: Instant,
    ) {
        (self.gap_revision, self.gap_ended_at) = (Some(revision), Some(now));
        self.request(joins, now);
    }

    /// An instance has become active. The pass may have ended although joins were still waiting, because
    /// the table can list a lost instance as connected.
    pub(crate) fn note_new_instance(&mut self, now: Instant) {
        if self.gap_ended_at.is_some_and(|at| now < at + BACKLOG_TIME) {
            self.late_until = Some(now + ARRIVAL_TIME);
        }
    }

    /// Lets a holder assume that a gap has ended at `revision`, because it may not have seen one.
    pub(crate) fn assume_gap<'a>(
        &mut self,
        own: NodeId,
        joins: impl Iterator<Item = &'a Join>,
        revision: u64,
        now: Instant,
    ) {
        if self.sender == CheckSender::Holder(own) {
            self.gap_revision = Some(revision);
            joins.for_each(|join| self.include(join, now));
        }
    }

    /// Schedules a check of a new `join` if it can be from before the last gap. Its node may have been
    /// frozen, or it may have waited for the same instance as an unfinished pass.
    pub(crate) fn include(&mut self, join: &Join, now: Instant) {
        let (id, place, oldest) = (join.id, &join.location, self.listed.first());
        // A move has replaced the revision at which it was recorded.
        let may_precede = |gap: u64| place.revision < gap || place.moves > 0;
        let is_late = self.gap_revision.is_some_and(may_precede)
            || self.late_until.is_some_and(|until| now < until);
        if join.phase != JoinPhase::Refused && is_late {
            self.request(iter::once(id), now);
        } else if oldest.is_some_and(|oldest| Some(*oldest) <= self.requested_until)
            && self.listed.insert(id)
        {
            self.waiting.push_back(id);
        }
    }

    /// Gives some waiting joins to `check`, which returns false if one must wait longer. Returns
    /// when to continue.
    pub(crate) fn step(
        &mut self,
        mut check: impl FnMut(JoinId, CheckSender) -> bool,
        now: Instant,
    ) -> Option<Instant> {
        if self
            .next_step
            .filter(|_| self.sender != CheckSender::Nobody)?
            > now
        {
            return self.next_step;
        }
        if std::mem::take(&mut self.is_new_pass) {
            self.busy_until =
                Some(self.busy_until.map_or(now, |until| until.max(now)) + PASS_INTERVAL);
        }
        for _ in 0..self.waiting.len().min(STEP_SIZE) {
            match self.waiting.pop_front() {
                Some(id) if check(id, self.sender) => {
                    self.listed.remove(&id);
                    self.last_check = Some((self.sender, now));
                }
                postponed => self.waiting.extend(postponed),
            }
        }
        self.next_step = Some(now + STEP_INTERVAL);
        if self.waiting.is_empty() {
            (self.waiting, self.listed, self.next_step) = Default::default();
            self.follows_gap = false;
        }
        self.next_step
    }
}
