use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Status;
use tonic::transport::Channel;

use super::membership::Membership;
use super::roster::Succession;
use crate::NodeId;
use crate::cluster::not_the_leader;
use crate::pb::peer as pb;
use crate::pb::peer::membership_client::MembershipClient;

/// Longest that all of it may take: the node may have to stop.
const PATIENCE: Duration = Duration::from_secs(4);
/// Longest that nothing can be written to the log meanwhile.
const STANDSTILL: Duration = Duration::from_secs(2);
/// Longest wait for a voter that is asked whom it reaches: it asks them itself.
const REACH: Duration = Duration::from_secs(2);

/// Sees to it, whenever this node leads, that the leader is one whom all members hear, if there is one: a member
/// that does not hear its leader is given up and learns of no change, however well the others hear it (contract
/// R5). Never ends.
pub(crate) async fn keep_all_heard(membership: Membership) {
    let shortest = membership.period();
    let (mut late, mut pause) = (BTreeSet::new(), shortest);
    loop {
        sleep(pause).await;
        let before = std::mem::replace(&mut late, membership.late());
        if late.is_empty() || !membership.core.is_leader() {
            pause = shortest;
            continue;
        }
        // Somebody who is down for days need not be looked for every second.
        pause = match late == before {
            true => (pause * 2).min(membership.core.config.timings.lease * 3),
            false => shortest,
        };
        membership.make_way(&late).await;
    }
}

impl Membership {
    /// Has another voter lead, if this node does: leadership transfer, Raft dissertation §3.10. Whoever
    /// registers meanwhile waits for some milliseconds, and not for an election. False if this node does not
    /// lead, or nobody can in its place.
    pub(crate) async fn transfer_leadership(&self) -> bool {
        let others = self.roster().voters().len() > 1;
        if !self.core.is_leader() || !others {
            return false;
        }
        let transferred = timeout(PATIENCE, async {
            let reached = self.reached().await;
            self.transfer(None, &reached).await
        });
        match transferred.await.unwrap_or_else(|_| Err(too_slow())) {
            Ok(successor) => {
                let name = self.core.name_of(successor.0);
                tracing::info!(
                    event = "leadership_transferred",
                    to = name,
                    "Transferred leadership"
                );
                true
            }
            Err(status) => {
                let reason = status.message();
                tracing::info!(
                    event = "leadership_transfer_failed",
                    reason,
                    "Leadership transfer failed: an election will follow"
                );
                false
            }
        }
    }

    /// Has another voter lead that reaches one of those who are `late`, whom this node does not reach, and all others
    /// as well.
    async fn make_way(&self, late: &BTreeSet<u64>) {
        let own = self.core.id().0;
        let roster = self.roster();
        let reached = self.reached().await;
        let others = reached.iter().copied().filter(|id| *id != own);
        let asked = others.map(|id| async move { Some((id, self.reach_of(id).await.ok()?)) });
        let asked = join_all(asked).await.into_iter().flatten();
        let mut reach: BTreeMap<u64, BTreeSet<u64>> = asked.collect();
        reach.insert(own, reached.clone());
        let Some(successor) = roster.better_placed(own, late, &reach) else {
            return;
        };
        let transferred = timeout(PATIENCE, self.transfer(Some(successor), &reached)).await;
        match transferred.unwrap_or_else(|_| Err(too_slow())) {
            Ok(successor) => tracing::info!(
                event = "leadership_rebalanced",
                to = self.core.name_of(successor.0),
                "Transferred leadership to a node that reaches more members"
            ),
            Err(status) => {
                tracing::debug!(%status, "Cannot transfer leadership to the node that reaches more members")
            }
        }
    }

    /// Whom another member reaches.
    async fn reach_of(&self, id: u64) -> Result<BTreeSet<u64>, Status> {
        let mut client = self.client(id)?;
        let header = Some(self.core.identity.header(id));
        let answer = timeout(REACH, client.reach(pb::ReachRequest { header })).await;
        let answer = answer.map_err(|_| Status::deadline_exceeded("request timed out"))??;
        Ok(answer.into_inner().members.into_iter().collect())
    }

    fn client(&self, id: u64) -> Result<MembershipClient<Channel>, Status> {
        let address = self.core.address(id, None);
        let address = address.ok_or_else(|| Status::unavailable("its address is unknown"))?;
        self.core.client_of(id, &address)
    }

    /// Has `chosen` lead, or whoever is fittest. Nobody but those whom this node has reached just now is counted on:
    /// others may have died within their leases.
    async fn transfer(
        &self,
        chosen: Option<u64>,
        reached: &BTreeSet<u64>,
    ) -> Result<NodeId, Status> {
        let _turn = self.turn().await?;
        let own = self.core.id().0;
        let succession = self.roster_of(reached).succession(own, chosen);
        let Succession { successor, silent } =
            succession.ok_or_else(|| Status::unavailable("no other voter is eligible to lead"))?;
        // A voter votes for nobody else until it has not heard from its leader for a lease. This node itself
        // last heard from one when it was elected; those that are hushed have just done so.
        let last_heard = match silent.is_empty() {
            true => self.ask_raft(|state| state.vote_last_modified()).await?,
            false => Some(Instant::now()),
        };
        let _hush = self.core.peers.hush(silent);
        if let Some(last_heard) = last_heard {
            let timings = &self.core.config.timings;
            sleep_until(last_heard + timings.election_max + timings.heartbeat / 5).await;
        }
        let transferred = timeout(STANDSTILL, self.make_lead(successor)).await;
        transferred.unwrap_or_else(|_| Err(too_slow()))?;
        Ok(NodeId(successor))
    }

    async fn make_lead(&self, successor: u64) -> Result<(), Status> {
        // Who lacks an entry that this node has gets no vote from it.
        let _no_writes = self.core.writes.write().await;
        let mut metrics = self.core.raft.metrics();
        let has_all = metrics.wait_for(|metrics| {
            let acknowledged = metrics.replication.as_ref();
            let acknowledged = acknowledged.and_then(|them| them.get(&successor).copied()?);
            metrics.current_leader != Some(metrics.id)
                || acknowledged.map(|log_id| log_id.index) >= metrics.last_log_index
        });
        if has_all.await.is_err() || !self.core.is_leader() {
            return Err(not_the_leader());
        }
        let mut client = self.client(successor)?;
        let header = Some(self.core.identity.header(successor));
        client.timeout_now(pb::TimeoutNowRequest { header }).await?;
        let leads = metrics.wait_for(|metrics| metrics.current_leader == Some(successor));
        leads.await.map(|_| ()).map_err(|_| not_the_leader())
    }
}

fn too_slow() -> Status {
    Status::deadline_exceeded("the leadership transfer timed out")
}
