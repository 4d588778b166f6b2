//! Detects the loss of the quorum, so that requests fail fast.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::{RaftMetrics, ServerState};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::Timings;
use crate::raft::disk::DiskStall;
use crate::raft::wire::Reachability;
use crate::raft::{Raft, RaftMember};
use crate::tasks::BackgroundTasks;
use crate::timers::QUORUM_CHECK_INTERVAL;

/// Tracks whether the cluster has a quorum. It is lost after 1.5 election timeouts without a
/// leader, or sooner if a majority of the voters is known to be unreachable or Raft has failed.
#[derive(Clone)]
pub(crate) struct Quorum {
    raft: Raft,
    /// The maximum election timeout.
    election_timeout: Duration,
    peers: Arc<Reachability>,
    stall: DiskStall,
    /// For this long, a stall of the own disk does not count as time without a leader.
    stall_grace: Duration,
    /// When stalled disks last kept all members from leading, and whether that was still brief.
    stalled_cluster: Arc<Mutex<Option<(Instant, bool)>>>,
    /// When the leader last supplied entries in place of the stalled disk.
    fetched_at: Arc<Mutex<Option<Instant>>>,
    lost: Arc<watch::Sender<bool>>,
    /// The leader has been silent for so long that an election should have finished.
    is_silent: Arc<AtomicBool>,
    leader_contact: Arc<Mutex<LeaderContact>>,
}

/// When this node has heard from a leader, or led with a quorum.
struct LeaderContact {
    /// A silence of this length is a gap: an election should have finished.
    min_gap: Duration,
    latest: Option<Instant>,
    gap_ended_at: Option<Instant>,
}

impl LeaderContact {
    fn new(election_timeout: Duration) -> Self {
        Self {
            min_gap: election_timeout * 2,
            latest: None,
            gap_ended_at: None,
        }
    }

    fn note(&mut self, at: Instant) {
        if self.is_in_gap(at) {
            self.gap_ended_at = Some(at);
        }
        self.latest = self.latest.max(Some(at));
    }

    fn is_in_gap(&self, now: Instant) -> bool {
        self.latest.is_some_and(|at| at + self.min_gap <= now)
    }

    fn had_gap_within(&self, time: Duration, now: Instant) -> bool {
        self.is_in_gap(now) || self.gap_ended_at.is_some_and(|at| now < at + time)
    }
}

/// Whether the node of `metrics` is the only voter.
pub(crate) fn is_sole_voter(metrics: &RaftMetrics<u64, RaftMember>) -> bool {
    metrics.membership_config.voter_ids().eq([metrics.id])
}

impl Quorum {
    pub(crate) fn new(
        raft: Raft,
        timings: Timings,
        peers: Arc<Reachability>,
        stall: DiskStall,
    ) -> Self {
        Self {
            raft,
            election_timeout: timings.election_max,
            peers,
            stall,
            stall_grace: timings.lease / 2,
            fetched_at: Arc::default(),
            stalled_cluster: Arc::default(),
            lost: Arc::new(watch::Sender::new(false)),
            is_silent: Arc::default(),
            leader_contact: Arc::new(Mutex::new(LeaderContact::new(timings.election_max))),
        }
    }

    /// True when proposals and reads should fail at once.
    pub(crate) fn is_lost(&self) -> bool {
        *self.lost.borrow()
    }

    /// Watches [`Self::is_lost`].
    pub(crate) fn subscribe(&self) -> watch::Receiver<bool> {
        self.lost.subscribe()
    }

    /// Waits until the quorum is lost.
    pub(crate) async fn until_lost(&self) {
        let mut lost = self.lost.subscribe();
        // Cannot fail: `self` holds the sender.
        let _ = lost.wait_for(|lost| *lost).await;
    }

    /// Waits until there is a quorum.
    pub(crate) async fn until_restored(&self) {
        let mut lost = self.lost.subscribe();
        // Cannot fail: `self` holds the sender.
        let _ = lost.wait_for(|lost| !*lost).await;
    }

    /// Records the time since this node last heard from its leader.
    pub(super) fn note_silence(&self, silence: Duration) {
        let is_silent = silence >= self.leader_contact.lock().min_gap;
        self.is_silent.store(is_silent, Ordering::Relaxed);
        self.note_contact(Instant::now().checked_sub(silence));
    }

    fn note_contact(&self, at: Option<Instant>) {
        if let Some(at) = at {
            self.leader_contact.lock().note(at);
        }
    }

    /// Records that all members have promised to count leases and holds from `sent_at` or later.
    pub(crate) fn note_stalled_cluster(&self, sent_at: Instant, is_brief: bool) {
        // A new leader assumes that its predecessor fell silent this much earlier.
        self.note_contact(sent_at.checked_sub(self.election_timeout * 3 / 2));
        *self.stalled_cluster.lock() = Some((sent_at, is_brief));
    }

    /// Whether all members wait for stalled disks, or for the election that follows.
    pub(crate) fn is_cluster_stalled(&self) -> bool {
        let stalled = *self.stalled_cluster.lock();
        stalled.is_some_and(|(at, _)| at.elapsed() < self.stall_grace)
    }

    fn waits_for_brief_stall(&self) -> bool {
        let is_brief = matches!(*self.stalled_cluster.lock(), Some((_, true)));
        let own = self.stall.age();
        (!own.is_zero() && own < self.stall_grace) || (is_brief && self.is_cluster_stalled())
    }

    /// Records that the leader has responded to a `Fetch` that was sent at `sent_at`.
    pub(super) fn note_fetch(&self, sent_at: Instant) {
        *self.fetched_at.lock() = Some(sent_at);
        self.note_contact(Some(sent_at));
    }

    /// Whether the table follows a leader although Raft does not.
    pub(super) fn is_fetching(&self) -> bool {
        let fetched_at = *self.fetched_at.lock();
        fetched_at.is_some_and(|at| at.elapsed() < self.election_timeout * 2)
    }

    /// Whether Raft has waited for the disk for so long that `metrics` may be out of date. The only
    /// voter cannot be replaced, so its metrics stay true.
    pub(super) fn is_blocked(&self, metrics: &RaftMetrics<u64, RaftMember>) -> bool {
        self.stall.age() >= self.election_timeout && !is_sole_voter(metrics)
    }

    /// When this node last heard from its leader, or led with a quorum.
    pub(crate) fn leader_contact(&self) -> Option<Instant> {
        self.leader_contact.lock().latest
    }

    /// Whether that contact has a gap, or had one within the last `time`.
    pub(crate) fn had_gap_within(&self, time: Duration) -> bool {
        let contact = self.leader_contact.lock();
        contact.had_gap_within(time, Instant::now())
    }

    /// How long there may be no leader before the quorum counts as lost.
    fn max_leaderless_time(&self) -> Duration {
        if self.has_majority() {
            self.election_timeout * 3 / 2
        } else {
            // Reachability may be stale. A candidate requests votes at once and a leader sends
            // heartbeats, so this is long enough to refresh it.
            self.election_timeout / 4
        }
    }

    /// Whether the voters that are not known to be unreachable form a majority.
    pub(crate) fn has_majority(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let voters = || metrics.membership_config.voter_ids();
        let is_silent = |id: &u64| *id != metrics.id && self.peers.is_unreachable(*id);
        let silent = voters().filter(is_silent).count();
        let voters = voters().count();
        voters == 0 || (voters - silent) * 2 > voters
    }

    /// True if a live leader is known. If it is this node, a quorum must have acknowledged it
    /// recently.
    fn is_fresh(&self) -> bool {
        self.is_fetching() || self.is_fresh_in(&self.raft.metrics().borrow())
    }

    /// Like [`Self::is_fresh`], according to Raft alone.
    pub(crate) fn is_fresh_in(&self, metrics: &RaftMetrics<u64, RaftMember>) -> bool {
        if self.is_blocked(metrics) {
            return false;
        }
        if metrics.state != ServerState::Leader {
            let leader = metrics.current_leader;
            let is_heard = !self.is_silent.load(Ordering::Relaxed);
            return is_heard && leader.is_some_and(|leader| leader != metrics.id);
        }
        metrics
            .millis_since_quorum_ack
            .is_some_and(|millis| u128::from(millis) <= self.election_timeout.as_millis())
    }

    /// Keeps [`Self::is_lost`] up to date. Never returns.
    pub(crate) async fn monitor(self, tasks: BackgroundTasks) {
        // Count ticks, not elapsed time: a suspension of this process says nothing about the peers.
        let mut without_leader = Duration::ZERO;
        loop {
            // A leader whose disk has stalled must fall silent, so that another is elected.
            let is_blocked = self.is_blocked(&self.raft.metrics().borrow());
            self.raft.runtime_config().heartbeat(!is_blocked);
            without_leader = match self.is_fresh() {
                true => Duration::ZERO,
                false if self.waits_for_brief_stall() => without_leader,
                false => without_leader + QUORUM_CHECK_INTERVAL,
            };
            let has_failed = self.raft.metrics().borrow().running_state.is_err();
            let lost = has_failed || without_leader > self.max_leaderless_time();
            self.lost
                .send_if_modified(|present| std::mem::replace(present, lost) != lost);
            tasks.next_tick(QUORUM_CHECK_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether there was a gap in the 3 seconds before `now`. All times are in milliseconds.
    fn had_gap(contacts: &[u64], now: u64) -> bool {
        let (mut contact, start) = (LeaderContact::new(Duration::from_secs(1)), Instant::now());
        for at in contacts {
            contact.note(start + Duration::from_millis(*at));
        }
        contact.had_gap_within(Duration::from_secs(3), start + Duration::from_millis(now))
    }

    #[test]
    fn a_gap_in_the_contact_counts_while_it_lasts_and_from_its_end() {
        assert!(had_gap(&[0], 2000));
        assert!(had_gap(&[0, 5000, 6500], 7900));
        assert!(!had_gap(&[0, 5000, 6500], 8000));
    }

    #[test]
    fn a_short_silence_or_an_outdated_contact_is_no_gap() {
        assert!(!had_gap(&[0, 1900], 2000));
        assert!(!had_gap(&[0, 1500, 100, 3000], 3100));
    }
}
