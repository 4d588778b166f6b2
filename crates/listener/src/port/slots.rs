use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use super::metrics::ListenerMetrics;
use crate::guard::LogLimit;
use crate::settings::LiveConfig;

/// How long a stranger may keep a place that another waits for.
const MOMENT: Duration = Duration::from_millis(250);

/// The places of a listener: `max_connections` for components, exactly (contract L), within a budget
/// that all listeners may share. Whoever negotiates counts for a moment, so that those who come all at
/// once get in one after the other, and then no longer: strangers keep nobody out (contract G4). How
/// many of them there may be says a [`Crowd`](crate::Crowd).
pub(crate) struct Places {
    pub(crate) listener: SocketAddr,
    config: Arc<LiveConfig>,
    /// What the process can bear, a permit for each component.
    budget: Arc<Semaphore>,
    metrics: Arc<ListenerMetrics>,
    taken: Mutex<Taken>,
    /// There may be room.
    changed: Notify,
    log: LogLimit,
}

#[derive(Default)]
struct Taken {
    components: usize,
    negotiations: usize,
}

/// What keeps a connection waiting.
enum Full {
    OfComponents,
    OfNegotiations,
}

/// The place of one component, free again when this is dropped.
pub(crate) struct Place {
    _slot: Slot,
    _permit: OwnedSemaphorePermit,
}

/// A place within `max_connections`.
struct Slot(Arc<Places>);

/// A connection that negotiates for as long as it has this.
pub(crate) struct Negotiating(Arc<Places>);

// === impl Places ===

impl Places {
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
            taken: Mutex::default(),
            changed: Notify::new(),
            log: LogLimit::default(),
        })
    }

    /// Waits until a connection may negotiate.
    pub(crate) async fn enter(self: &Arc<Self>) -> Negotiating {
        // Given back at once: it is for components.
        drop(self.permit().await);
        let mut is_noted = false;
        let mut patience = None;
        loop {
            let changed = self.changed.notified();
            let now = Instant::now();
            let full = match self.try_enter(patience.is_some_and(|until| until <= now)) {
                Ok(negotiating) => return negotiating,
                Err(full) => full,
            };
            if !std::mem::replace(&mut is_noted, true) {
                self.note_full();
            }
            patience = match full {
                Full::OfComponents => None,
                Full::OfNegotiations => patience.or(Some(now + MOMENT)),
            };
            match patience {
                None => changed.await,
                // Either is a reason to look again.
                Some(until) => drop(timeout_at(until, changed).await),
            }
        }
    }

    /// Waits for the place of a component; `None` never happens, as nobody closes the budget.
    pub(crate) async fn take(self: &Arc<Self>) -> Option<Place> {
        let slot = loop {
            let changed = self.changed.notified();
            if let Some(slot) = self.slot() {
                break slot;
            }
            changed.await;
        };
        Some(Place {
            _slot: slot,
            _permit: self.permit().await?,
        })
    }

    /// Tells those who wait that `max_connections` may have changed.
    pub(crate) fn look_again(&self) {
        self.changed.notify_waiters();
    }

    fn limit(&self) -> usize {
        self.config.load().max_connections.unwrap_or(usize::MAX)
    }

    fn try_enter(self: &Arc<Self>, is_out_of_patience: bool) -> Result<Negotiating, Full> {
        let limit = self.limit();
        let mut taken = self.taken.lock();
        if taken.components >= limit {
            return Err(Full::OfComponents);
        }
        if taken.components + taken.negotiations >= limit && !is_out_of_patience {
            return Err(Full::OfNegotiations);
        }
        taken.negotiations += 1;
        Ok(Negotiating(Arc::clone(self)))
    }

    fn slot(self: &Arc<Self>) -> Option<Slot> {
        let limit = self.limit();
        let mut taken = self.taken.lock();
        (taken.components < limit).then(|| {
            taken.components += 1;
            Slot(Arc::clone(self))
        })
    }

    async fn permit(&self) -> Option<OwnedSemaphorePermit> {
        if let Ok(permit) = Arc::clone(&self.budget).try_acquire_owned() {
            return Some(permit);
        }
        self.note_exhausted();
        Arc::clone(&self.budget).acquire_owned().await.ok()
    }

    fn note_full(&self) {
        ListenerMetrics::add(&self.metrics.full, 1);
        if let Some(suppressed) = self.log.admit() {
            let (listener, components) = (self.listener, self.taken.lock().components);
            tracing::warn!(
                event = "max_connections_reached",
                %listener,
                components,
                suppressed,
                "max_connections reached: further connections wait until one ends"
            );
        }
    }

    fn note_exhausted(&self) {
        ListenerMetrics::add(&self.metrics.full, 1);
        if let Some(suppressed) = self.log.admit() {
            let (listener, components) = (self.listener, self.taken.lock().components);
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

// === impl Slot ===

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.taken.lock().components -= 1;
        self.0.changed.notify_waiters();
    }
}

// === impl Negotiating ===

impl Drop for Negotiating {
    fn drop(&mut self) {
        self.0.taken.lock().negotiations -= 1;
        // To one alone: the others look again in a moment anyway, and strangers may come and go by
        // the thousand.
        self.0.changed.notify_one();
    }
}
