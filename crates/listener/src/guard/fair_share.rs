//! Fair sharing of CPU time between connections (contract G3).
//!
//! A poll takes no simulated time. Simulated connections are therefore never busy, and never use the
//! state that depends on the thread or on the number of CPUs.

use std::cell::{Cell, RefCell};
use std::num::NonZero;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};
use std::thread;
use std::time::Duration;

use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// How long a task runs before it should yield.
const TURN: Duration = Duration::from_micros(250);
/// A connection may use `1 / SHARE_DIVISOR` of a CPU without counting as busy.
const SHARE_DIVISOR: u32 = 16;
/// Burst of CPU time that a connection may use beyond its share.
const CREDIT: Duration = Duration::from_millis(2);
/// Cap on the debt, so that any debt decays within [`SHARE_DIVISOR`] times this long.
const MAX_DEBT: Duration = Duration::from_millis(20);

/// Turns that busy connections may hold at once, per CPU. Other tasks wait for at most this many.
/// With fewer, CPUs would idle while the next task wakes up.
const TURNS_PER_CPU: usize = 4;

static BUSY_TURNS: LazyLock<Arc<Semaphore>> = LazyLock::new(|| {
    let processors = thread::available_parallelism().map_or(1, NonZero::get);
    Arc::new(Semaphore::new(TURNS_PER_CPU * processors))
});

thread_local! {
    /// When the current turn on this thread started.
    static TURN_START: Cell<Option<Instant>> = const { Cell::new(None) };
    /// CPU time that busy connections have used on this thread.
    static BUSY_TIME: RefCell<Usage> = RefCell::new(Usage::new());
}

/// Wraps a connection's future and throttles it while it uses more than its share of CPU.
///
/// Tokio polls tasks in the order in which they become ready. A hundred connections that always
/// have work would delay every other stanza, and Raft, by a hundred turns. Busy connections
/// therefore queue on a semaphore, outside the runtime's run queue (contract G3).
pub(crate) struct FairShare<F> {
    work: F,
    usage: Usage,
    /// The pending request for a turn.
    waiting: Option<AcquireTurn>,
    /// A granted turn, held until the runtime polls the task again.
    turn: Option<OwnedSemaphorePermit>,
}

type AcquireTurn = Pin<Box<dyn Future<Output = Result<OwnedSemaphorePermit, AcquireError>> + Send>>;

/// A leaky bucket of CPU time used beyond a share.
#[derive(Debug)]
struct Usage {
    debt: Duration,
    at: Instant,
}

/// Whether the current task has used up its turn and should yield.
pub(crate) fn is_turn_over() -> bool {
    TURN_START
        .get()
        .is_some_and(|began| began.elapsed() >= TURN)
}

// === impl FairShare ===

impl<F> FairShare<F> {
    pub(crate) fn new(work: F) -> Self {
        Self {
            work,
            usage: Usage::new(),
            waiting: None,
            turn: None,
        }
    }

    /// Whether the task waits for its turn.
    pub(crate) const fn is_queued(&self) -> bool {
        self.waiting.is_some() || self.turn.is_some()
    }

    /// Returns `None` at once unless the task is busy. A busy task gets its turn before it
    /// re-enters the run queue, so the number of turns bounds the busy tasks ahead of any other
    /// task.
    fn poll_turn(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
    ) -> Poll<Option<OwnedSemaphorePermit>> {
        if self.turn.is_some() {
            return Poll::Ready(self.turn.take());
        }
        if self.waiting.is_none() {
            // While busy tasks leave half of the thread free they delay nobody, and a turn would
            // only cost a wake-up.
            if !self.usage.is_over_share(now)
                || !BUSY_TIME.with_borrow_mut(|it| it.is_over_half(now))
            {
                return Poll::Ready(None);
            }
            // Also fails while other tasks wait, which keeps the order.
            if let Ok(turn) = Arc::clone(&BUSY_TURNS).try_acquire_owned() {
                self.turn = Some(turn);
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
        let turn = || Box::pin(Arc::clone(&BUSY_TURNS).acquire_owned()) as AcquireTurn;
        let turn = ready!(self.waiting.get_or_insert_with(turn).as_mut().poll(cx));
        self.waiting = None;
        // The semaphore is never closed.
        Poll::Ready(turn.ok())
    }
}

impl<F: Future + Unpin> Future for FairShare<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let began = Instant::now();
        let turn = ready!(self.poll_turn(cx, began));
        TURN_START.set(Some(began));
        let polled = Pin::new(&mut self.work).poll(cx);
        TURN_START.set(None);
        let used = began.elapsed();
        if turn.is_some() || self.usage.debt > CREDIT {
            BUSY_TIME.with_borrow_mut(|it| {
                it.decay(2, began);
                it.add(used);
            });
        }
        self.usage.add(used);
        polled
    }
}

// === impl Usage ===

impl Usage {
    fn new() -> Self {
        Self {
            debt: Duration::ZERO,
            at: Instant::now(),
        }
    }

    fn add(&mut self, used: Duration) {
        self.debt = MAX_DEBT.min(self.debt + used);
    }

    fn is_over_share(&mut self, now: Instant) -> bool {
        self.decay(SHARE_DIVISOR, now);
        self.debt > CREDIT
    }

    fn is_over_half(&mut self, now: Instant) -> bool {
        self.decay(2, now);
        self.debt > TURN
    }

    /// Reduces the debt by `1 / divisor` of the elapsed time.
    fn decay(&mut self, divisor: u32, now: Instant) {
        let earned = now.saturating_duration_since(self.at) / divisor;
        self.debt = self.debt.saturating_sub(earned);
        self.at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contract_g3_a_task_over_its_share_is_busy_until_its_debt_decays() {
        let start = Instant::now();
        let mut usage = Usage {
            debt: Duration::ZERO,
            at: start,
        };
        let each = Duration::from_micros(50);
        // A task that stays within its share is never busy.
        let mut now = start;
        for _ in 0..10_000 {
            now += each * SHARE_DIVISOR;
            assert!(!usage.is_over_share(now));
            usage.add(each);
        }
        // A task that runs all the time soon is.
        let turns = (0..1000).take_while(|_| {
            now += each;
            usage.add(each);
            !usage.is_over_share(now)
        });
        assert!((30..60).contains(&turns.count()));
        usage.add(Duration::from_secs(60));
        assert!(usage.is_over_share(now + MAX_DEBT));
        assert!(!usage.is_over_share(now + MAX_DEBT * SHARE_DIVISOR));
    }

    /// With more busy tasks than CPUs, a light task never waits for all of them.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn contract_g3_busy_tasks_wait_for_each_other() {
        const BUSY_TASKS: usize = 50;
        let turns = Arc::new(std::sync::atomic::AtomicUsize::new(0));
        let busy = (0..BUSY_TASKS).map(|_| {
            let turns = Arc::clone(&turns);
            tokio::spawn(FairShare::new(Box::pin(async move {
                loop {
                    while !is_turn_over() {
                        std::hint::spin_loop();
                    }
                    turns.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                    tokio::task::yield_now().await;
                }
            })))
        });
        let busy: Vec<tokio::task::JoinHandle<()>> = busy.collect();
        let count = || turns.load(std::sync::atomic::Ordering::Relaxed);
        while count() < 20 * BUSY_TASKS {
            tokio::task::yield_now().await;
        }
        let mut waited: Vec<usize> = Vec::new();
        for _ in 0..200 {
            let before = count();
            tokio::spawn(async {}).await.unwrap();
            waited.push(count() - before);
        }
        busy.iter().for_each(tokio::task::JoinHandle::abort);
        waited.sort_unstable();
        assert!(
            waited[100] <= BUSY_TURNS.available_permits().max(TURNS_PER_CPU * 2),
            "{waited:?}"
        );
    }
}
