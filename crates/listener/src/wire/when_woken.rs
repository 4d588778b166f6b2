//! Saves polls and thread wake-ups, which dominate the cost of a stanza at moderate rates.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;

/// The future yields to other tasks after this many consecutive polls.
const MAX_POLLS: usize = 4;

/// Polls a future only after it has been woken itself, however often its task runs for other
/// reasons.
///
/// A future that wakes itself is polled again at once. Tokio would take that for a yield, and wake
/// another thread.
#[derive(Debug)]
pub struct WhenWoken<F> {
    future: F,
    state: Arc<State>,
}

#[derive(Debug)]
struct State {
    is_woken: AtomicBool,
    is_polling: AtomicBool,
    task: AtomicWaker,
}

impl<F: Future + Unpin> WhenWoken<F> {
    /// Wraps `future`.
    pub fn new(future: F) -> Self {
        let state = Arc::new(State {
            is_woken: AtomicBool::new(true),
            is_polling: AtomicBool::new(false),
            task: AtomicWaker::new(),
        });
        Self { future, state }
    }
}

impl<F: Future + Unpin> Future for WhenWoken<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let Self { future, state } = self.get_mut();
        state.task.register(cx.waker());
        for _ in 0..MAX_POLLS {
            if !state.is_woken.swap(false, SeqCst) {
                return Poll::Pending;
            }
            let waker = Waker::from(Arc::clone(state));
            state.is_polling.store(true, SeqCst);
            let polled = Pin::new(&mut *future).poll(&mut Context::from_waker(&waker));
            state.is_polling.store(false, SeqCst);
            if polled.is_ready() {
                return polled;
            }
        }
        if state.is_woken.load(SeqCst) {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

impl Wake for State {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // A poll that is under way reads the flag after it has cleared `is_polling`.
        self.is_woken.store(true, SeqCst);
        if !self.is_polling.load(SeqCst) {
            self.task.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::future::poll_fn;
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[derive(Default)]
    struct Task(AtomicUsize);

    impl Wake for Task {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, SeqCst);
        }
    }

    #[test]
    fn each_wake_up_gets_a_poll_and_nothing_else_does() {
        let mut random = fastrand::Rng::with_seed(1);
        let (polls, self_wakes, own) = (Cell::new(0), Cell::new(0), RefCell::new(None));
        let mut future = WhenWoken::new(poll_fn(|cx| {
            polls.set(polls.get() + 1);
            own.replace(Some(cx.waker().clone()));
            if self_wakes.get() > 0 {
                self_wakes.set(self_wakes.get() - 1);
                cx.waker().wake_by_ref();
            }
            Poll::<()>::Pending
        }));
        let mut is_due = true;
        for _ in 0..1000 {
            let task = Arc::new(Task::default());
            let waker = Waker::from(Arc::clone(&task));
            let wanted = random.usize(..2 * MAX_POLLS);
            self_wakes.set(wanted);
            let polled = Pin::new(&mut future).poll(&mut Context::from_waker(&waker));
            assert!(polled.is_pending());
            assert_eq!(
                polls.take(),
                usize::from(is_due) * MAX_POLLS.min(wanted + 1)
            );
            is_due &= wanted >= MAX_POLLS;
            assert_eq!(task.0.swap(0, SeqCst), usize::from(is_due));
            if random.bool() {
                own.borrow().as_ref().unwrap().wake_by_ref();
                assert_eq!(task.0.load(SeqCst), 1);
                is_due = true;
            }
        }
    }
}
