//! Pre-vote, built on `Hello`, and detection of a silent leader.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::ServerState;

use super::core::Core;

/// Enables elections only while a majority of the voters hears no leader (Raft dissertation §9.6).
/// An isolated node cannot win, and its rising terms would depose the leader. Never returns.
pub(crate) async fn run_pre_vote(core: Core) {
    let timings = core.config.timings;
    loop {
        // A node whose Raft waits for its disk cannot stand, so it asks nobody.
        let is_blocked = core.quorum.is_blocked(&core.raft.metrics().borrow());
        let needs_election =
            !is_blocked && !core.hears_leader().await && core.majority_lacks_leader().await;
        let may_stand = core.may_campaign.load(Ordering::Relaxed) && core.is_electable().await;
        core.raft
            .runtime_config()
            .elect(needs_election && may_stand);
        core.tasks.next_tick(timings.election_min / 5).await;
    }
}

/// Reports the leader's silence to the quorum monitor, so that its loss is noticed even if no
/// election starts. Never returns.
pub(crate) async fn watch_leader(core: Core) {
    loop {
        core.quorum
            .note_silence(core.time_since_leader_contact().await);
        core.tasks
            .next_tick(core.config.timings.election_min / 5)
            .await;
    }
}

impl Core {
    /// False until this node has the entries again that it has lost to an interrupted install.
    pub(crate) async fn is_electable(&self) -> bool {
        if !self.store.lacks_lost_entries(None) {
            return true;
        }
        let last = self.store.read(|db| Ok(db.last())).await;
        last.is_ok_and(|last| !self.store.lacks_lost_entries(last))
    }

    /// Whether this node has a live leader, and would therefore refuse to vote.
    pub(crate) async fn hears_leader(&self) -> bool {
        self.time_since_leader_contact().await < self.config.timings.election_max
    }

    /// The time since this node last heard from its leader. Zero for a leader that a quorum has
    /// acknowledged recently.
    async fn time_since_leader_contact(&self) -> Duration {
        let leads = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow();
            (metrics.state == ServerState::Leader).then(|| self.quorum.is_fresh_in(&metrics))
        };
        if let Some(is_heard) = leads {
            return match is_heard {
                true => Duration::ZERO,
                false => Duration::MAX,
            };
        }
        let heard = self.raft.with_raft_state(|state| {
            let is_committed = state.vote_ref().is_committed();
            state.vote_last_modified().filter(|_| is_committed)
        });
        let heard = heard.await.ok().flatten();
        heard.map_or(Duration::MAX, |heard| heard.elapsed())
    }

    /// Whether a majority of the voters, including this node, hears no leader.
    async fn majority_lacks_leader(&self) -> bool {
        let own = self.id().0;
        let logged = self.membership();
        let membership = logged.membership();
        if !membership.voter_ids().any(|id| id == own) {
            return false;
        }
        let others = membership.voter_ids().filter(|id| *id != own);
        let responses = others.map(|id| async move { (id, self.probe_member(id).await) });
        let mut responses: FuturesUnordered<_> = responses.collect();
        let mut leaderless = BTreeSet::from([own]);
        let is_majority = |leaderless: &BTreeSet<u64>| {
            let mut sets = membership.get_joint_config().iter();
            sets.all(|voters| voters.intersection(leaderless).count() * 2 > voters.len())
        };
        while !is_majority(&leaderless) {
            let Some((id, response)) = responses.next().await else {
                return false;
            };
            let name = self.name_of(id).unwrap_or_default();
            match response {
                Ok(response) => {
                    self.peers.reached(id, &name);
                    leaderless.extend((!response.hears_leader).then_some(id));
                }
                // Repeated attempts fail with varying messages, so keep the first.
                Err(_) if self.peers.is_unreachable(id) => {}
                Err(reason) => self.peers.failed(id, &name, &reason),
            }
        }
        true
    }
}
