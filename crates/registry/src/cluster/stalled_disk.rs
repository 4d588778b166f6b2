//! Keeps the table current while the disk stalls (contract R8).
//!
//! openraft waits for each write, so a stall freezes it. Committed entries are durable on other
//! nodes, so this node fetches them from the leader and applies them without storing them. It
//! acknowledges nothing, and counts towards no quorum.

use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::core::{Core, not_the_leader};
use super::leader_search::find_leader;
use super::quorum::is_sole_voter;
use crate::NodeId;
use crate::pb::peer as pb;
use crate::raft::LogEntry;
use crate::timers::STALL_LIMIT;

const MAX_FETCHED_ENTRIES: u64 = 64;

/// Fetches committed entries for as long as each stall lasts. Never returns.
pub(crate) async fn fetch_while_stalled(core: Core) {
    let timings = core.config.timings;
    loop {
        core.store.stall.until(timings.election_min).await;
        if let Err(status) = core.fetch().await {
            tracing::debug!(%status, "Cannot fetch entries from the leader");
            // Raft learns of no election meanwhile.
            let _ = timeout(timings.heartbeat * 2, find_leader(&core)).await;
            sleep(timings.heartbeat).await;
        } else if core.has_left_for_stall() {
            sleep(timings.election_min).await;
        }
    }
}

impl Core {
    async fn fetch(&self) -> Result<(), Status> {
        let (applied, sent_at) = (self.replica.read(|state| state.revision()), Instant::now());
        let (limit, local) = (self.config.timings.election_max, async {
            Err(not_the_leader())
        });
        let fetched = self.call_leader(limit, local, |client, header| async move {
            let header = Some(header);
            let mut client = client.max_decoding_message_size(usize::MAX);
            let response = client.fetch(pb::FetchRequest { header, applied }).await?;
            Ok(response.into_inner().entries)
        });
        let entries = fetched.await?.into_iter().map(LogEntry::try_from);
        let entries = entries.collect::<Result<_, _>>();
        self.machine
            .apply_ahead(entries.map_err(|error| Status::internal(error.to_string()))?);
        self.quorum.note_fetch(sent_at);
        Ok(())
    }

    /// As leader, returns the committed entries after `applied` to the node `from`.
    pub(crate) async fn serve_fetch(
        &self,
        from: NodeId,
        applied: u64,
    ) -> Result<Vec<LogEntry>, Status> {
        // The node grants leases to commands on the strength of this contact (contract C7).
        self.peers.heard(from.0);
        let first = applied.saturating_add(1);
        let deadline = Instant::now() + self.config.timings.heartbeat;
        if self.wait_applied(first, deadline).await.is_err() {
            return Ok(Vec::new());
        }
        let last = self.store.committed().min(applied + MAX_FETCHED_ENTRIES);
        let entries = self.store.read(move |db| db.entries(first..=last)).await;
        let entries = entries.map_err(|error| Status::unavailable(error.to_string()))?;
        match entries.first() {
            Some(entry) if entry.log_id.index == first => Ok(entries),
            _ => Err(Status::out_of_range("the log no longer has these entries")),
        }
    }

    /// The read index of the only voter during a stall. No other node can commit anything, so it
    /// needs no confirmation from Raft.
    pub(super) fn stalled_read_index(&self) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow();
        let leads_alone = metrics.state.is_leader() && is_sole_voter(&metrics);
        let applied = self.replica.read(|state| state.applied)?;
        (leads_alone && applied.leader_id.term == metrics.current_term).then_some(applied.index)
    }

    /// Whether this node has withdrawn and lost its incarnation while its disk still stalls. Joining
    /// needs a write, so nothing that it could learn from its peers is urgent.
    pub(crate) fn has_left_for_stall(&self) -> bool {
        let incarnation = self
            .replica
            .read(|state| state.table.node(self.id())?.incarnation);
        self.fitness.is_withdrawn() && incarnation.is_none() && self.check_disk().is_err()
    }

    /// Refuses a call that needs Raft during a long stall, because openraft would queue it without
    /// a limit.
    pub(crate) fn check_disk(&self) -> Result<(), Status> {
        match self.store.stall.age() < STALL_LIMIT {
            true => Ok(()),
            false => Err(Status::unavailable("its disk has stalled")),
        }
    }
}
