use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;

use super::lease::LeaseBook;
use crate::cluster::{Core, not_the_leader};
use crate::pb::peer as pb;
use crate::table::{Batch, Command};
use crate::{Incarnation, NodeId};

/// Who is alive: every node renews its lease with the leader, and the leader ends the life of a
/// node whose lease has run out. The node's part is [`crate::life::LeaseKeeper`].
#[derive(Clone)]
pub(crate) struct Liveness {
    core: Core,
    book: Arc<Mutex<LeaseBook>>,
    /// Nodes that take no components, as they say when they renew.
    drained: Arc<Mutex<BTreeSet<NodeId>>>,
}

/// What becomes of a lease that a node wants renewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Renewal {
    Renewed,
    /// The incarnation has ended: the node must begin another.
    Ended,
    /// The node was removed: it must end.
    Removed,
}

/// Longest wait for proof that this node still leads before it lets anybody expire.
const PROOF: Duration = Duration::from_secs(2);

impl Liveness {
    pub(crate) fn new(core: Core) -> Self {
        let timings = core.config.timings;
        let book = LeaseBook::new(timings.lease);
        Self {
            core,
            book: Arc::new(Mutex::new(book)),
            drained: Arc::default(),
        }
    }

    /// True while the lease of `node` runs, as far as this node, as leader, knows.
    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        self.book.lock().is_alive(node, Instant::now())
    }

    /// True if `node` is not late with the renewal of its lease.
    pub(crate) fn is_punctual(&self, node: NodeId) -> bool {
        self.book.lock().is_punctual(node, Instant::now())
    }

    /// True if `node` said, when it renewed its lease with this node, that it takes no components.
    pub(crate) fn is_drained(&self, node: NodeId) -> bool {
        self.drained.lock().contains(&node)
    }
}

// === leases ===

impl Liveness {
    /// Renews the lease of `node`.
    pub(crate) async fn renew(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        is_drained: bool,
    ) -> Result<Renewal, Status> {
        if !self.core.is_leader() {
            return Err(not_the_leader());
        }
        // Proof from a majority, asked for after the renewal was sent: so a successor is elected
        // later than that, and the full lease that it grants covers this one. A leader that was
        // stopped and goes on believes for a moment that it still leads; so may one cut off.
        let index = self.core.read_index_here(PROOF).await?;
        // A leader that has just been elected may not have applied all of the log yet.
        let deadline = Instant::now() + PROOF;
        if self.core.wait_applied(index, deadline).await.is_err() {
            return Err(Status::unavailable("the log is not applied yet"));
        }
        if !self.is_current(node, incarnation) {
            return Ok(Renewal::Ended);
        }
        self.note_drained(node, is_drained);
        let now = Instant::now();
        let mut book = self.book.lock();
        book.prove(now);
        if !book.renew(node, incarnation, now) {
            return Err(Status::unavailable("the lease has expired"));
        }
        Ok(Renewal::Renewed)
    }

    fn note_drained(&self, node: NodeId, is_drained: bool) {
        let mut drained = self.drained.lock();
        let is_news = match is_drained {
            true => drained.insert(node),
            false => drained.remove(&node),
        };
        if is_news && node != self.core.id() {
            let name = self.core.name_of(node.0);
            match is_drained {
                true => tracing::info!(
                    event = "node_drained",
                    node = name, id = %node,
                    "Node is drained"
                ),
                false => tracing::info!(
                    event = "node_undrained",
                    node = name, id = %node,
                    "Node is in service again"
                ),
            }
        }
    }

    fn is_current(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.core
            .replica
            .read(|state| state.table.is_current(node, incarnation))
    }

    /// Lets leases run out, whenever this node leads. Never ends.
    pub(crate) async fn expire_leases(self) {
        loop {
            let expired = self.tick();
            if !expired.is_empty() {
                self.expire(expired).await;
            }
            self.core.tasks.next_tick(self.period()).await;
        }
    }

    /// A leader that has just been elected grants everybody a lease, if it has not yet: its word
    /// on who is alive means nothing before.
    pub(crate) fn attend(&self) {
        // Who has run out is found again by the task that expires.
        let _ = self.tick();
    }

    /// What this node, as leader, knows of each member; none if it does not lead.
    pub(crate) fn progress(&self) -> Option<Vec<pb::NodeProgress>> {
        if !self.core.is_leader() {
            return None;
        }
        self.attend();
        let metrics = self.core.raft.metrics().borrow().clone();
        let acknowledged = metrics.replication.unwrap_or_default();
        let members = metrics.membership_config.membership().nodes();
        Some(
            members
                .map(|(id, _)| {
                    let matched = acknowledged.get(id).copied().flatten();
                    let matched = if *id == self.core.id().0 {
                        self.core.replica.read(|state| state.applied)
                    } else {
                        matched
                    };
                    pb::NodeProgress {
                        id: *id,
                        acknowledged: matched.map_or(0, |log_id| log_id.index),
                        alive: self.is_alive(NodeId(*id)),
                        drained: self.is_drained(NodeId(*id)),
                        problem: self.core.peers.problem(*id),
                    }
                })
                .collect(),
        )
    }

    fn period(&self) -> Duration {
        (self.core.config.timings.lease / 100).max(Duration::from_millis(20))
    }

    fn tick(&self) -> Vec<(NodeId, Incarnation)> {
        let leads_in = {
            let metrics = self.core.raft.metrics();
            let metrics = metrics.borrow();
            (metrics.state == ServerState::Leader).then_some(metrics.current_term)
        };
        let mut book = self.book.lock();
        let Some(term) = leads_in else {
            book.stand_down();
            return Vec::new();
        };
        book.lead(term);
        let joined: Vec<_> = self.core.replica.read(|state| {
            let nodes = state.table.nodes();
            nodes
                .filter_map(|(id, row)| Some((id, row.incarnation?)))
                .collect()
        });
        book.tick(&joined, self.period(), Instant::now())
    }

    /// Only a leader that has just proved its leadership may end lives: one that was cut off has
    /// heard from nobody for that very reason.
    async fn expire(&self, expired: Vec<(NodeId, Incarnation)>) {
        if let Err(status) = self.core.read_index_here(PROOF).await {
            tracing::debug!(%status, "Cannot confirm leadership, postponing lease expiry");
            return;
        }
        // Who renewed meanwhile lives on, and so does everybody who could not for want of a quorum.
        let now = Instant::now();
        let expired = {
            let mut book = self.book.lock();
            book.prove(now);
            book.condemn(expired, now)
        };
        for (node, incarnation) in &expired {
            tracing::debug!(%node, %incarnation, "Lease expired, removing the node's registrations");
        }
        if expired.is_empty() {
            return;
        }
        let commands = expired
            .into_iter()
            .map(|(node, incarnation)| Command::NodeExpired { node, incarnation });
        let batch = Batch(commands.collect());
        if let Err(error) = self.core.submit(&batch, Instant::now() + PROOF).await {
            tracing::debug!(%error, "Expiry not committed, trying again");
        }
    }
}

/// A lease as it is said to others.
pub(crate) fn lease_ms(lease: Duration) -> u64 {
    u64::try_from(lease.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;

    use tokio::time::timeout;

    use super::*;
    use crate::Registry;
    use crate::leader::Membership;
    use crate::registry_test::{config, registration};

    /// The book is locked before the table, by whoever needs both.
    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn who_reads_the_roster_never_waits_for_leases_with_the_table_in_hand() {
        let dir = tempfile::tempdir().unwrap();
        let (registry, _services) = Registry::open(config(&dir)).await.unwrap();
        registry.join().await.unwrap();
        let liveness = Liveness::new(registry.core.clone());
        let membership = Membership::new(registry.core.clone(), liveness.clone());
        let ((held, is_held), (release, released)) = (mpsc::channel(), mpsc::channel::<()>());
        let holder = thread::spawn(move || {
            let _book = liveness.book.lock();
            held.send(()).unwrap();
            let _ = released.recv();
        });
        is_held.recv().unwrap();
        let reader = thread::spawn(move || membership.roster());
        tokio::time::sleep(Duration::from_millis(200)).await;
        let registering = registry.register(registration("a.example", 1));
        let registered = timeout(Duration::from_secs(3), registering).await;
        drop(release);
        holder.join().unwrap();
        reader.join().unwrap();
        assert_eq!(registered, Ok(Ok(())));
        registry.leave().await;
    }
}
