//! Detects the loss of the quorum, so that requests fail fast.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::{RaftMetrics, ServerState};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::config::Timings;
use crate::raft::wire::Reachability;
use crate::raft::{Raft, RaftMember};
use crate::tasks::BackgroundTasks;

/// Tracks whether the cluster has a quorum. It is lost after 1.5 election timeouts without a
/// leader, or sooner if a majority of the voters is known to be unreachable.
#[derive(Clone)]
pub(crate) struct Quorum {
    raft: Raft,
    /// The maximum election timeout.
    election_timeout: Duration,
    peers: Arc<Reachability>,
    lost: Arc<watch::Sender<bool>>,
    /// The leader has been silent for so long that an election should have finished.
    is_silent: Arc<AtomicBool>,
    leader_contact: Arc<Mutex<Option<Instant>>>,
}

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Quorum {
    pub(crate) fn new(raft: Raft, timings: Timings, peers: Arc<Reachability>) -> Self {
        Self {
            raft,
            election_timeout: timings.election_max,
            peers,
            lost: Arc::new(watch::Sender::new(false)),
            is_silent: Arc::default(),
            leader_contact: Arc::default(),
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
        let is_silent = silence >= self.election_timeout * 2;
        self.is_silent.store(is_silent, Ordering::Relaxed);
        if let Some(heard) = Instant::now().checked_sub(silence) {
            *self.leader_contact.lock() = Some(heard);
        }
    }

    /// When this node last heard from its leader, or led with a quorum.
    pub(crate) fn leader_contact(&self) -> Option<Instant> {
        *self.leader_contact.lock()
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
    fn has_majority(&self) -> bool {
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
        self.is_fresh_in(&self.raft.metrics().borrow())
    }

    /// Like [`Self::is_fresh`], for metrics that the caller has borrowed.
    pub(crate) fn is_fresh_in(&self, metrics: &RaftMetrics<u64, RaftMember>) -> bool {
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
            without_leader = match self.is_fresh() {
                true => Duration::ZERO,
                false => without_leader + CHECK_INTERVAL,
            };
            let lost = without_leader > self.max_leaderless_time();
            self.lost
                .send_if_modified(|present| std::mem::replace(present, lost) != lost);
            tasks.next_tick(CHECK_INTERVAL).await;
        }
    }
}
