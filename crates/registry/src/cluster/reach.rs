//! Asks other members which of their peers respond.

use std::collections::BTreeSet;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::timeout;
use tonic::Status;

use super::core::Core;
use crate::pb::peer as pb;
use crate::timers::REACH_TIMEOUT;

impl Core {
    /// The members that `id` reaches.
    pub(crate) async fn reach_of(&self, id: u64) -> Result<BTreeSet<u64>, Status> {
        let mut client = self.member_client(id)?;
        let header = Some(self.identity.header(id));
        let response = timeout(REACH_TIMEOUT, client.reach(pb::ReachRequest { header })).await;
        let response = response.map_err(|_| Status::deadline_exceeded("request timed out"))??;
        Ok(response.into_inner().members.into_iter().collect())
    }

    /// Whether a majority of the voters probes `suspect` now, and gets no response.
    pub(crate) async fn majority_misses(&self, suspect: u64) -> bool {
        let voters = Vec::from_iter(self.membership().voter_ids());
        let misses = |voter| async move {
            match voter == self.id().0 {
                true => self.probe_member(suspect).await.is_err(),
                false => (self.reach_of(voter).await).is_ok_and(|it| !it.contains(&suspect)),
            }
        };
        let others = voters.iter().copied().filter(|voter| *voter != suspect);
        let mut votes = FuturesUnordered::from_iter(others.map(misses));
        let mut count = 0;
        while count * 2 <= voters.len() {
            let Some(has_missed) = votes.next().await else {
                return false;
            };
            count += usize::from(has_missed);
        }
        true
    }
}
