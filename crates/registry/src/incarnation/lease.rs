//! This node's own lease, and the task that renews it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use super::lifecycle::IncarnationState;
use crate::Incarnation;
use crate::cluster::{Core, find_leader};
use crate::joining::until_vote_unneeded;
use crate::leader::{LeaseManager, lease_ms};
use crate::pb::peer as pb;
use crate::progress::Progress;
use crate::timers::{failsafe_margin, renewal_interval, renewal_retry, renewal_timeout};

/// The time until which the cluster will not declare this node dead. A single atomic, because every
/// delivery from a peer reads it. Clones share the lease.
///
/// Its clock keeps running while the process is suspended.
#[derive(Debug, Clone)]
pub(crate) struct OwnLease {
    epoch: Instant,
    /// Nanoseconds after `epoch`, or 0 if there is no lease.
    until: Arc<AtomicU64>,
    /// Nanoseconds after `epoch` at which the lease last became valid.
    since: Arc<AtomicU64>,
}

impl OwnLease {
    /// Starts without a lease.
    pub(crate) fn new() -> Self {
        Self {
            epoch: Instant::now(),
            until: Arc::default(),
            since: Arc::default(),
        }
    }

    /// Records a granted renewal. The lease counts from `sent_at`, when the request was sent.
    fn extend(&self, sent_at: Instant, lease: Duration) {
        let now = Instant::now();
        if !self.is_valid_at(now) {
            self.since.store(self.nanos(now), Ordering::Release);
        }
        self.until
            .store(self.nanos(sent_at + lease), Ordering::Release);
    }

    /// Like [`Self::extend`], but false if the lease is at or near its end: its expiry may then be
    /// on its way into the log.
    pub(super) fn prolong(&self, sent_at: Instant, lease: Duration) -> bool {
        let (soon, next) = (
            self.nanos(Instant::now() + failsafe_margin(lease)),
            self.nanos(sent_at + lease),
        );
        let prolong = |until: u64| (soon < until).then_some(until.max(next));
        (self
            .until
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, prolong))
        .is_ok()
    }

    fn nanos(&self, at: Instant) -> u64 {
        u64::try_from(at.duration_since(self.epoch).as_nanos()).unwrap_or(u64::MAX)
    }

    /// Clears the lease, because its incarnation has ended.
    fn end(&self) {
        self.until.store(0, Ordering::Release);
    }

    /// True while the lease is valid.
    pub(crate) fn is_valid(&self) -> bool {
        self.is_valid_at(Instant::now())
    }

    /// Since when the lease has been valid without a gap. `None` while it is not.
    pub(crate) fn start_time(&self) -> Option<Instant> {
        let since = || Duration::from_nanos(self.since.load(Ordering::Acquire));
        self.is_valid().then(|| self.epoch + since())
    }

    /// When the lease expires or expired. `None` if this incarnation has had none.
    pub(crate) fn end_time(&self) -> Option<Instant> {
        let until = self.until.load(Ordering::Acquire);
        (until > 0).then(|| self.epoch + Duration::from_nanos(until))
    }

    fn is_valid_at(&self, now: Instant) -> bool {
        let until = self.until.load(Ordering::Acquire);
        now.duration_since(self.epoch).as_nanos() < u128::from(until)
    }
}

/// A request with this renews nothing. Its response shows that a quorum exists, and whether this
/// node was removed.
const NO_INCARNATION: Incarnation = Incarnation(0);

/// Renews this node's lease with the leader while the node has an incarnation.
#[derive(Clone)]
pub(crate) struct LeaseKeeper {
    core: Core,
    /// Serves the renewals while this node leads.
    liveness: LeaseManager,
    own: OwnLease,
}

impl LeaseKeeper {
    pub(crate) fn new(core: Core, liveness: LeaseManager, own: OwnLease) -> Self {
        Self {
            core,
            liveness,
            own,
        }
    }

    /// Renews the lease of each incarnation, and publishes the incarnation in `alive` while its
    /// lease is valid. Sends it to `stale` when the leader reports that it has ended. Runs until
    /// shutdown.
    pub(crate) async fn run(
        self,
        mut state: watch::Receiver<IncarnationState>,
        alive: watch::Sender<Option<Incarnation>>,
        stale: mpsc::Sender<Incarnation>,
    ) {
        while let Some(incarnation) = next_incarnation(&mut state).await {
            self.renew_until_ended(incarnation, &mut state, &alive, &stale)
                .await;
            self.own.end();
            publish(&alive, &state, None);
        }
    }

    /// Renews the lease of one incarnation until that ends.
    async fn renew_until_ended(
        &self,
        incarnation: Incarnation,
        state: &mut watch::Receiver<IncarnationState>,
        alive: &watch::Sender<Option<Incarnation>>,
        stale: &mpsc::Sender<Incarnation>,
    ) {
        let lease = self.core.config.timings.lease;
        let mut refused = Progress::of_refusal(
            "lease_renewal_refused",
            "The leader refused to renew this node's lease",
        );
        let publish_lease = |state: &watch::Receiver<IncarnationState>| {
            publish(alive, state, self.own.is_valid().then_some(incarnation));
        };
        let (mut is_lost, mut must_apply, mut behind_since) = (false, 0, None);
        let (mut drains, mut leader) = (self.core.drain.changes(), None);
        while state.borrow_and_update().incarnation == Some(incarnation) {
            publish_lease(state);
            if self.core.is_removed(self.core.id()) {
                self.end_as_removed(state, alive).await;
            }
            // Commands run on this lease, so it must not wait for a leader that has been replaced.
            let known = std::mem::replace(&mut leader, self.elected_leader());
            if is_lost && leader == known || self.core.leader().is_none() {
                // No peer contacts a node that was removed during a partition.
                tokio::select! {
                    biased;
                    _ = timeout(renewal_timeout(lease), find_leader(&self.core)) => {}
                    () = self.core.until_replaced(leader) => continue,
                }
            }
            let sent_at = Instant::now();
            let mut renewed = false;
            // Requests can reach the leader while its log does not reach this node (contract R8).
            let has_quorum = !self.core.quorum.is_lost();
            let is_current = has_quorum && *self.core.replica.applied().borrow() >= must_apply;
            let may_renew = is_current && !self.core.fitness.is_withdrawn();
            let named = if may_renew {
                incarnation
            } else {
                NO_INCARNATION
            };
            let outcome = tokio::select! {
                biased;
                outcome = timeout(renewal_timeout(lease), self.renew_with_leader(named)) => outcome,
                () = self.core.until_replaced(leader) => continue,
            };
            let has_response = matches!(outcome, Ok(Ok(_)));
            let is_behind = !is_current && has_response;
            behind_since = is_behind.then(|| behind_since.unwrap_or(sent_at));
            if is_current || behind_since.is_some_and(|since| sent_at >= since + lease) {
                self.core.fitness.set_left_behind(!is_current);
            }
            match outcome {
                Ok(Ok(response)) if response.renewed => {
                    (renewed, must_apply) = (true, response.committed);
                    self.own.extend(sent_at, lease);
                }
                Ok(Ok(response)) if response.removed => self.end_as_removed(state, alive).await,
                Ok(Ok(_)) if !may_renew => {}
                Ok(Ok(_)) => {
                    self.own.end();
                    let _ = stale.try_send(incarnation);
                }
                Ok(Err(status)) if status.code() == Code::FailedPrecondition => {
                    refused.report(status.message());
                }
                Ok(Err(status)) => tracing::debug!(%status, "Lease not renewed"),
                Err(_) => tracing::debug!("Lease not renewed in time"),
            }
            publish_lease(state);
            // A node that has withdrawn lets its lease expire, although the leader responds.
            let knows_leader = has_response && self.core.fitness.is_withdrawn();
            is_lost = !self.own.is_valid() && !knows_leader;
            let is_settled = renewed || has_response && self.core.has_left_for_stall();
            let pause = if is_settled {
                renewal_interval(lease)
            } else {
                renewal_retry(lease)
            };
            tokio::select! {
                biased;
                _ = state.changed() => {}
                // Renew early, because the renewal carries the drain state.
                _ = drains.next() => {}
                () = self.core.quorum.until_restored(), if !has_quorum => {}
                () = self.core.until_replaced(leader), if !is_settled => {}
                () = sleep(pause) => {}
            }
        }
    }

    fn elected_leader(&self) -> Option<u64> {
        self.core.raft.metrics().borrow().current_leader
    }

    async fn end_as_removed(
        &self,
        state: &watch::Receiver<IncarnationState>,
        alive: &watch::Sender<Option<Incarnation>>,
    ) {
        self.own.end();
        publish(alive, state, None);
        until_vote_unneeded(&self.core).await;
        self.core.fail(self.core.removed(self.core.id()).message());
    }

    async fn renew_with_leader(
        &self,
        incarnation: Incarnation,
    ) -> Result<pb::RenewResponse, Status> {
        let lease = self.core.config.timings.lease;
        let drained = self.core.drain.is_drained();
        let local = self.liveness.renew(self.core.id(), incarnation, drained);
        let renewal = self
            .core
            .call_leader(lease, local, |mut client, header| async move {
                let request = pb::RenewRequest {
                    header: Some(header),
                    incarnation: incarnation.0,
                    lease_ms: lease_ms(lease),
                    drained,
                };
                Ok(client.renew(request).await?.into_inner())
            });
        renewal.await
    }
}

/// Waits until the node has an incarnation. `None` after shutdown.
async fn next_incarnation(state: &mut watch::Receiver<IncarnationState>) -> Option<Incarnation> {
    let joined = state.wait_for(|state| state.incarnation.is_some()).await;
    joined.ok()?.incarnation
}

/// Publishes `incarnation` if it is current and settled, and `None` otherwise.
fn publish(
    alive: &watch::Sender<Option<Incarnation>>,
    state: &watch::Receiver<IncarnationState>,
    incarnation: Option<Incarnation>,
) {
    let state = *state.borrow();
    let published = incarnation.filter(|_| state.settled && state.incarnation == incarnation);
    alive.send_if_modified(|current| {
        let changed = *current != published;
        *current = published;
        changed
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_d1_a_lease_counts_from_when_its_renewal_was_sent() {
        const LEASE: Duration = Duration::from_secs(10);
        let own = OwnLease::new();
        assert!(!own.is_valid());
        let sent_at = Instant::now() + LEASE;
        own.extend(sent_at, LEASE);
        let end = sent_at + LEASE;
        assert!(own.is_valid_at(end - Duration::from_nanos(1)));
        assert!(!own.is_valid_at(end));
        own.end();
        assert!(!own.is_valid_at(sent_at));
        assert!(!own.prolong(sent_at, LEASE) && !own.is_valid());
    }
}
