//! The tasks that submit this node's registrations and watch for their loss.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, mpsc, oneshot, watch};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until};

use super::desired_rows::{DesiredRows, DirtySeq, Proposal, RegistrationError};
use super::group_commit::await_lull;
use crate::cluster::{Core, SubmitError};
use crate::config::OnNoQuorum;
use crate::incarnation::IncarnationState;
use crate::raft::ReplicaState;
use crate::table::{CommandBatch, Loss, RowChanges, TableCommand};
use crate::{Incarnation, InstanceRequest, Name, NewRegistration, Placement, RegistrationId};

/// Keeps the table in line with the registrations of this node's components.
#[derive(Clone)]
pub(crate) struct Reconciler {
    core: Core,
    desired: Arc<Mutex<DesiredRows>>,
    /// Wakes [`Self::run`] when a name may be dirty.
    dirty: Arc<Notify>,
    /// When the cluster last decided a proposal.
    progress: Arc<watch::Sender<Instant>>,
    /// Keeps the logins that wait for room in order. Only those with a permit look for it.
    queue_head: Arc<Semaphore>,
    /// Subscribers to losses. Unbounded, because each loss ends a connection, and a subscriber that
    /// stops reading drops its receiver.
    losses: Arc<Mutex<Vec<mpsc::UnboundedSender<Loss>>>>,
    /// Whether some components were accepted without quorum.
    is_local_only: Arc<AtomicBool>,
}

/// A registration that has been [requested](crate::Registry::request).
#[derive(Debug)]
pub struct PendingRegistration {
    name: Name,
    id: RegistrationId,
    pub(crate) since: Instant,
    outcome: oneshot::Receiver<Result<(), RegistrationError>>,
}

const RETRY_DELAY: Duration = Duration::from_millis(250);
/// How many logins leave the queue side by side. One by one, each would wait for all other tasks.
const QUEUE_WIDTH: usize = 16;

// === requests from components ===

impl Reconciler {
    pub(crate) fn new(core: Core) -> Self {
        let desired = DesiredRows::new(core.id(), core.config.hosts.clone());
        Self {
            core,
            desired: Arc::new(Mutex::new(desired)),
            dirty: Arc::default(),
            progress: Arc::new(watch::Sender::new(Instant::now())),
            queue_head: Arc::new(Semaphore::new(QUEUE_WIDTH)),
            losses: Arc::default(),
            is_local_only: Arc::default(),
        }
    }

    /// See [`crate::Registry::until_room`].
    pub(crate) async fn until_room(&self, is_urgent: bool) -> Result<(), RegistrationError> {
        let mut since = Instant::now();
        let _turn = match is_urgent {
            true => None,
            false => self.queue_head.acquire().await.ok(),
        };
        let mut progress = self.progress.subscribe();
        loop {
            since = since.max(*progress.borrow_and_update());
            if self.desired.lock().has_room() {
                return Ok(());
            }
            tokio::select! {
                biased;
                Ok(()) = progress.changed() => {}
                () = self.core.quorum.until_lost() => break,
                () = sleep_until(since + self.core.config.timings.propose) => break,
            }
        }
        // Thousands of refusals at once would delay the tasks that restore the quorum.
        yield_now().await;
        match self.core.config.on_no_quorum == OnNoQuorum::AcceptLocal {
            true => Ok(()),
            false => Err(RegistrationError::NoQuorum),
        }
    }

    /// See [`crate::Registry::request`].
    pub(crate) fn request(
        &self,
        new: NewRegistration,
        placement: Placement,
        instance: Option<InstanceRequest>,
    ) -> PendingRegistration {
        let (name, id, since) = (new.name.clone(), new.id, Instant::now());
        let (reply, outcome) = oneshot::channel();
        self.change(|rows| rows.request(new, placement, instance, reply));
        PendingRegistration {
            name,
            id,
            since,
            outcome,
        }
    }

    /// See [`crate::Registry::outcome`].
    pub(crate) async fn outcome(
        &self,
        pending: PendingRegistration,
    ) -> Result<(), RegistrationError> {
        let PendingRegistration {
            name,
            id,
            since,
            mut outcome,
        } = pending;
        let deadline = since + self.core.config.timings.propose;
        tokio::select! {
            biased;
            outcome = &mut outcome => return outcome.unwrap_or(Err(RegistrationError::Stopped)),
            () = self.core.tasks.stopped() => return Err(RegistrationError::Stopped),
            () = self.core.quorum.until_lost() => {}
            () = sleep_until(deadline) => {}
        }
        if self.core.config.on_no_quorum == OnNoQuorum::AcceptLocal
            && self.desired.lock().accept_locally(&name, id)
        {
            if !self.is_local_only.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    event = "accepting_locally",
                    "No cluster quorum: accepting components for this node only"
                );
            }
            return Ok(());
        }
        // The outcome may have arrived meanwhile.
        let outcome = outcome.try_recv();
        let outcome = outcome.unwrap_or(Err(RegistrationError::NoQuorum));
        outcome.inspect_err(|_| self.change(|rows| rows.release(&name, id)))
    }

    /// Changes the desired rows. The table follows in the background.
    pub(crate) fn change(&self, change: impl FnOnce(&mut DesiredRows)) {
        change(&mut self.desired.lock());
        self.dirty.notify_one();
    }

    /// Whether `id` is a pending or accepted registration of `name`.
    pub(crate) fn has(&self, name: &Name, id: RegistrationId) -> bool {
        self.desired.lock().has(name, id)
    }

    /// The number of names with a pending or accepted registration.
    pub(crate) fn count(&self) -> usize {
        self.desired.lock().len()
    }

    /// The number of names that are accepted here but missing from the table.
    pub(crate) fn unpublished(&self) -> usize {
        let read = |state: &ReplicaState| self.desired.lock().unpublished(&state.table);
        self.core.replica.read(read)
    }

    /// See [`crate::Registry::losses`].
    pub(crate) fn losses(&self) -> mpsc::UnboundedReceiver<Loss> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.losses.lock().push(sender);
        receiver
    }

    fn publish(&self, loss: &Loss) {
        let mut readers = self.losses.lock();
        readers.retain(|reader| reader.send(loss.clone()).is_ok());
    }
}

// === background tasks ===

impl Reconciler {
    /// Watches the deltas for changes to this node's names, and publishes losses. Never returns.
    pub(crate) async fn follow(self) {
        let replica = Arc::clone(&self.core.replica);
        let _observer = replica.observe_deltas(move |delta| {
            let mut desired = self.desired.lock();
            let (losses, is_dirty) = (desired.follow(delta), desired.is_dirty());
            drop(desired);
            losses.iter().for_each(|it| self.publish(it));
            if is_dirty || delta.changes.iter().any(|it| it.row().is_none()) {
                self.dirty.notify_one();
            }
        });
        std::future::pending().await
    }

    /// Proposes the missing changes in each incarnation of the node.
    ///
    /// Marks `state` as settled once the table has all registrations from before the incarnation.
    /// Sends an incarnation that the cluster has ended to `stale`.
    pub(crate) async fn run(
        self,
        state: watch::Sender<IncarnationState>,
        stale: mpsc::Sender<Incarnation>,
    ) {
        let mut states = state.subscribe();
        loop {
            let joined = states.wait_for(|state| state.incarnation.is_some()).await;
            let Ok(Some(incarnation)) = joined.map(|state| state.incarnation) else {
                return;
            };
            // A proposal in flight has no effect once its incarnation has ended.
            tokio::select! {
                _ = states.wait_for(|state| state.incarnation != Some(incarnation)) => {}
                () = self.reconcile(incarnation, &state, &stale) => {}
            }
        }
    }

    /// Reconciles the table throughout one incarnation. Never returns.
    async fn reconcile(
        &self,
        incarnation: Incarnation,
        state: &watch::Sender<IncarnationState>,
        stale: &mpsc::Sender<Incarnation>,
    ) {
        let before = self.begin();
        let mut sequence = 0;
        // A failed proposal may still be in the log. It becomes void once a later sequence number
        // is applied, so the next proposal is submitted even if it is empty.
        let mut is_in_doubt = false;
        // The last entry had several changes, so more are likely to be on their way.
        let mut is_busy = false;
        loop {
            if self.desired.lock().is_settled_until(before) {
                mark_settled(state, incarnation);
            }
            if is_busy {
                await_lull(|| self.desired.lock().requests()).await;
            }
            let proposal = match self.next_proposal(incarnation) {
                NextProposal::Proposal(proposal) => proposal,
                NextProposal::Nothing => {
                    // Releases can have emptied the queue without a proposal.
                    self.progress.send_modify(|_| {});
                    self.dirty.notified().await;
                    continue;
                }
                NextProposal::IncarnationEnded => {
                    let _ = stale.try_send(incarnation);
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            is_busy = proposal.changes.len() > 1;
            if is_in_doubt || !proposal.changes.is_empty() {
                sequence += 1;
                let proposed = self.propose(incarnation, sequence, &proposal).await;
                is_in_doubt = proposed.is_err();
                if let Err(error) = proposed {
                    self.refuse(&proposal, error);
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            }
            self.settle(incarnation, proposal);
        }
    }

    /// Marks every name as dirty, because a new incarnation starts without rows.
    fn begin(&self) -> DirtySeq {
        let mut desired = self.desired.lock();
        let count = desired.len();
        if count > 0 {
            tracing::info!(
                event = "reregistering",
                count,
                "Registering connected components again"
            );
        }
        desired.mark_all_dirty()
    }

    fn next_proposal(&self, incarnation: Incarnation) -> NextProposal {
        let next = self.core.replica.read(|state| {
            let is_current = state.table.is_current(self.core.id(), incarnation);
            is_current.then(|| self.desired.lock().next_proposal(&state.table))
        });
        match next {
            None => NextProposal::IncarnationEnded,
            Some(Some(proposal)) => NextProposal::Proposal(proposal),
            Some(None) => {
                if self.is_local_only.swap(false, Ordering::Relaxed) {
                    tracing::info!(
                        event = "registrations_synced",
                        "Every component of this node is registered in the cluster"
                    );
                }
                NextProposal::Nothing
            }
        }
    }

    async fn propose(
        &self,
        incarnation: Incarnation,
        sequence: u64,
        proposal: &Proposal,
    ) -> Result<u64, SubmitError> {
        let changes = RowChanges {
            node: self.core.id(),
            incarnation,
            sequence,
            changes: proposal.changes.clone(),
        };
        let batch = CommandBatch::from(TableCommand::Changes(changes));
        let deadline = Instant::now() + self.core.config.timings.propose;
        self.core.submit(&batch, deadline).await
    }

    fn refuse(&self, proposal: &Proposal, error: SubmitError) {
        let error = match error {
            // `register` has its own deadline.
            SubmitError::NoQuorum => return,
            SubmitError::Refused(reason) => RegistrationError::Refused(reason),
            SubmitError::NotMember => RegistrationError::Refused(error.to_string()),
            SubmitError::Stopped(_) => RegistrationError::Stopped,
        };
        self.desired.lock().refuse(proposal, &error);
        self.progress.send_replace(Instant::now());
    }

    /// Reads the proposal's outcome from the table, which is correct even if an earlier attempt was
    /// committed too.
    fn settle(&self, incarnation: Incarnation, proposal: Proposal) {
        let node = self.core.id();
        let lost = self.core.replica.read(|state| {
            let is_current = state.table.is_current(node, incarnation);
            is_current.then(|| self.desired.lock().settle(proposal, &state.table))
        });
        self.progress.send_replace(Instant::now());
        self.publish_own(lost.unwrap_or_default());
    }

    fn publish_own(&self, lost: Vec<(Name, RegistrationId)>) {
        for (name, registration) in lost {
            self.publish(&Loss {
                name,
                node: self.core.id(),
                registration,
                by: None,
            });
        }
    }
}

/// The reconciler's next step.
enum NextProposal {
    Proposal(Proposal),
    /// The table is up to date.
    Nothing,
    /// The cluster has ended this incarnation.
    IncarnationEnded,
}

fn mark_settled(state: &watch::Sender<IncarnationState>, incarnation: Incarnation) {
    state.send_if_modified(|state| {
        let is_changed = state.incarnation == Some(incarnation) && !state.settled;
        state.settled |= is_changed;
        is_changed
    });
}
