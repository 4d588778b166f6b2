use std::cell::{Cell, RefCell};
use std::num::NonZero;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};
use std::thread;
use std::time::Duration;

use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// How long a task works before it lets others go.
const TURN: Duration = Duration::from_micros(250);
/// Of a processor's time, each connection has one part in so many for itself.
const SHARE_DIVISOR: u32 = 16;
/// What a connection may use at once beyond that.
const CREDIT: Duration = Duration::from_millis(2);
/// However much it has used, after [`SHARE_DIVISOR`] times as long nothing is left of it.
const MAX_DEBT: Duration = Duration::from_millis(20);

/// Turns that connections which use more than their part may have at once, for each processor: everybody else
/// waits for so many at most. With fewer, processors would stand idle while the next one wakes up.
const TURNS_PER_CPU: usize = 4;

static BUSY_TURNS: LazyLock<Arc<Semaphore>> = LazyLock::new(|| {
    let processors = thread::available_parallelism().map_or(1, NonZero::get);
    Arc::new(Semaphore::new(TURNS_PER_CPU * processors))
});

thread_local! {
    /// When the turn of the task that runs on this thread began.
    static TURN_START: Cell<Option<Instant>> = const { Cell::new(None) };
    /// What busy connections have used of this thread.
    static BUSY_TIME: RefCell<Usage> = RefCell::new(Usage::new());
}

/// Lets the work that a connection causes wait if it is much, and nobody else (contract G3).
///
/// The runtime serves its tasks in the order in which they become ready. A hundred connections that
/// always have something to do would keep each stanza of everybody else waiting for a hundred turns, and
/// Raft with them. So those wait for each other, one turn at a time, apart from that order.
pub(crate) struct FairShare<F> {
    work: F,
    usage: Usage,
    /// Its place among the busy, while it waits there.
    waiting: Option<AcquireTurn>,
    /// Its turn, from when it was given until the runtime comes to it.
    turn: Option<OwnedSemaphorePermit>,
}

type AcquireTurn = Pin<Box<dyn Future<Output = Result<OwnedSemaphorePermit, AcquireError>> + Send>>;

/// Processor time that a connection has used beyond its part.
#[derive(Debug)]
struct Usage {
    debt: Duration,
    at: Instant,
}

/// True when the task that asks has had its turn, and should yield.
pub(crate) fn is_turn_over() -> bool {
    TURN_START
        .get()
        .is_some_and(|began| began.elapsed() >= TURN)
}

// === impl FairShare ===

impl<F> FairShare<F> {
    /// Does `work`, a connection's.
    pub(crate) fn new(work: F) -> Self {
        Self {
            work,
            usage: Usage::new(),
            waiting: None,
            turn: None,
        }
    }

    /// Ready at once, with nothing, for all but the busy. Those have a turn before they come to be served
    /// again, so that there are never more of them in front of others than there are turns.
    fn poll_turn(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
    ) -> Poll<Option<OwnedSemaphorePermit>> {
        if self.turn.is_some() {
            return Poll::Ready(self.turn.take());
        }
        if self.waiting.is_none() {
            // While the busy leave half of the thread free, nobody waits for them, and a turn would only cost a wake-up.
            if !self.usage.is_over_share(now)
                || !BUSY_TIME.with_borrow_mut(|it| it.is_over_half(now))
            {
                return Poll::Ready(None);
            }
            // Fails as well while others wait: it comes behind them.
            if let Ok(turn) = Arc::clone(&BUSY_TURNS).try_acquire_owned() {
                self.turn = Some(turn);
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
        let turn = || Box::pin(Arc::clone(&BUSY_TURNS).acquire_owned()) as AcquireTurn;
        let turn = ready!(self.waiting.get_or_insert_with(turn).as_mut().poll(cx));
        self.waiting = None;
        // It is never closed.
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

    /// Deducts one in `divisor` of the time that has passed.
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
        // A part of the time, for ever.
        let mut now = start;
        for _ in 0..10_000 {
            now += each * SHARE_DIVISOR;
            assert!(!usage.is_over_share(now));
            usage.add(each);
        }
        // All of it: busy soon.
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

    /// Busy tasks, more than there are processors, and one that does little: it never waits for all of them.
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
