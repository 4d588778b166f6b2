//! Enforces `max_connections` and the file descriptor budget.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use super::metrics::ListenerMetrics;
use crate::guard::LogLimit;
use crate::settings::LiveConfig;

/// How long a connection waits for slots that only unauthenticated clients occupy.
const NEGOTIATION_WAIT: Duration = Duration::from_millis(250);
/// So many negotiations can run before the process's other tasks do.
const TURNS: usize = 16;
/// Up to this many negotiations need no turns.
const CROWD: usize = 64;
/// So many negotiations share one `state_timeout`.
const NEGOTIATIONS_PER_TIMEOUT: u32 = 512;

/// The connection slots of a listener.
///
/// Components are limited to exactly `max_connections` (contract L), within a budget that listeners
/// may share. Negotiating connections also count, so that a burst is admitted in sequence, but only
/// for [`NEGOTIATION_WAIT`], so that unauthenticated clients cannot lock others out (contract G4).
/// A [`ConnectionLimiter`](crate::ConnectionLimiter) limits their number.
pub(crate) struct SlotPool {
    pub(crate) listener: SocketAddr,
    config: Arc<LiveConfig>,
    /// The process-wide budget, one permit per component.
    budget: Arc<Semaphore>,
    metrics: Arc<ListenerMetrics>,
    counts: Mutex<SlotCounts>,
    /// Notified when a slot may have become free.
    changed: Notify,
    turns: Semaphore,
    log: LogLimit,
}

#[derive(Default)]
struct SlotCounts {
    components: usize,
    negotiations: usize,
}

/// What occupies the slots that a connection waits for.
enum WaitReason {
    Components,
    Negotiations,
}

/// A component's slot and its permit from the budget, released on drop.
pub(crate) struct ConnectionSlot {
    _slot: ListenerSlot,
    _permit: OwnedSemaphorePermit,
}

/// One slot of `max_connections`.
struct ListenerSlot(Arc<SlotPool>);

/// Counts a connection as negotiating until dropped.
pub(crate) struct NegotiationSlot(Arc<SlotPool>);

// === impl SlotPool ===

impl SlotPool {
    pub(crate) fn new(
        listener: SocketAddr,
        config: Arc<LiveConfig>,
        budget: Arc<Semaphore>,
        metrics: Arc<ListenerMetrics>,
    ) -> Arc<Self> {
        Arc::new(Self {
            listener,
            config,
            budget,
            metrics,
            counts: Mutex::default(),
            changed: Notify::new(),
            turns: Semaphore::new(TURNS),
            log: LogLimit::default(),
        })
    }

    /// Waits until a connection may negotiate.
    pub(crate) async fn enter(self: &Arc<Self>) -> NegotiationSlot {
        // Only wait for the budget here. Permits are held by components.
        drop(self.permit().await);
        let mut is_logged = false;
        let mut deadline = None;
        loop {
            let changed = self.changed.notified();
            let now = Instant::now();
            let full = match self.try_enter(deadline.is_some_and(|until| until <= now)) {
                Ok(negotiating) => return negotiating,
                Err(full) => full,
            };
            if !std::mem::replace(&mut is_logged, true) {
                self.log_full();
            }
            deadline = match full {
                WaitReason::Components => None,
                WaitReason::Negotiations => deadline.or(Some(now + NEGOTIATION_WAIT)),
            };
            match deadline {
                None => changed.await,
                // Check again on a change and on timeout.
                Some(until) => drop(timeout_at(until, changed).await),
            }
        }
    }

    /// Waits for a component's slot. Never returns `None`, because the budget is never closed.
    pub(crate) async fn take(self: &Arc<Self>) -> Option<ConnectionSlot> {
        let slot = loop {
            let changed = self.changed.notified();
            if let Some(slot) = self.slot() {
                break slot;
            }
            changed.await;
        };
        Some(ConnectionSlot {
            _slot: slot,
            _permit: self.permit().await?,
        })
    }

    /// Lets the process's other tasks run first, if a crowd is negotiating.
    pub(crate) async fn take_turn(&self) {
        let is_crowded = self.counts.lock().negotiations > CROWD;
        if is_crowded {
            let _turn = self.turns.acquire().await;
            yield_now().await;
        }
    }

    /// Wakes the waiters because `max_connections` may have changed.
    pub(crate) fn notify_limit_changed(&self) {
        self.changed.notify_waiters();
    }

    fn limit(&self) -> usize {
        self.config.current().max_connections.unwrap_or(usize::MAX)
    }

    fn try_enter(self: &Arc<Self>, is_timed_out: bool) -> Result<NegotiationSlot, WaitReason> {
        let limit = self.limit();
        let mut counts = self.counts.lock();
        if counts.components >= limit {
            return Err(WaitReason::Components);
        }
        if counts.components + counts.negotiations >= limit && !is_timed_out {
            return Err(WaitReason::Negotiations);
        }
        counts.negotiations += 1;
        Ok(NegotiationSlot(Arc::clone(self)))
    }

    fn slot(self: &Arc<Self>) -> Option<ListenerSlot> {
        let limit = self.limit();
        let mut counts = self.counts.lock();
        (counts.components < limit).then(|| {
            counts.components += 1;
            ListenerSlot(Arc::clone(self))
        })
    }

    async fn permit(&self) -> Option<OwnedSemaphorePermit> {
        if let Ok(permit) = Arc::clone(&self.budget).try_acquire_owned() {
            return Some(permit);
        }
        self.log_exhausted();
        Arc::clone(&self.budget).acquire_owned().await.ok()
    }

    fn log_full(&self) {
        ListenerMetrics::add(&self.metrics.full, 1);
        if let Some(suppressed) = self.log.admit() {
            let (listener, components) = (self.listener, self.counts.lock().components);
            tracing::warn!(
                event = "max_connections_reached",
                %listener,
                components,
                suppressed,
                "max_connections reached: further connections wait until one ends"
            );
        }
    }

    fn log_exhausted(&self) {
        ListenerMetrics::add(&self.metrics.full, 1);
        if let Some(suppressed) = self.log.admit() {
            let (listener, components) = (self.listener, self.counts.lock().components);
            tracing::warn!(
                event = "file_limit_reached",
                %listener,
                components,
                suppressed,
                "Open file limit reached: further connections wait until one ends"
            );
        }
    }
}

// === impl ListenerSlot ===

impl Drop for ListenerSlot {
    fn drop(&mut self) {
        self.0.counts.lock().components -= 1;
        self.0.changed.notify_waiters();
    }
}

// === impl NegotiationSlot ===

impl NegotiationSlot {
    /// What a new connection gets in addition to `timeout`, for those that negotiate already
    /// (contract S7).
    ///
    /// They compete for the CPU of this node, and often for that of one client. With the same limit
    /// for all, a large crowd would time out and retry for ever. A queue instead would let idle
    /// connections keep others out (contract G4).
    pub(crate) fn extra_time(&self, timeout: Duration) -> Duration {
        let others = self.0.counts.lock().negotiations.saturating_sub(1);
        let others = u32::try_from(others).unwrap_or(u32::MAX);
        timeout.saturating_mul(others / NEGOTIATIONS_PER_TIMEOUT)
    }

    /// Runs `negotiation`. In a crowd, each of its steps waits for a turn, so that thousands that are
    /// ready at once do not delay the tasks of Raft, leases and open streams.
    pub(crate) async fn pace<T>(&self, negotiation: impl Future<Output = T>) -> T {
        let mut negotiation = pin!(negotiation);
        loop {
            self.0.take_turn().await;
            // Polls it once, and then waits until it wakes this task.
            let mut is_woken = false;
            let step = poll_fn(|cx| match std::mem::replace(&mut is_woken, true) {
                false => negotiation.as_mut().poll(cx).map(Some),
                true => Poll::Ready(None),
            });
            if let Some(outcome) = step.await {
                return outcome;
            }
        }
    }
}

impl Drop for NegotiationSlot {
    fn drop(&mut self) {
        self.0.counts.lock().negotiations -= 1;
        // Wake only one: unauthenticated clients can come and go by the thousand, and the other
        // waiters soon check again anyway.
        self.0.changed.notify_one();
    }
}
