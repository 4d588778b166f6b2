//! Runs real threads one at a time, in a fixed order. When all are blocked, the last one advances
//! the clock until one can continue.

use std::cell::OnceCell;
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use switchyard_listener::system::Simulator;

use super::process::Process;
use super::world::{World, elapsed};

/// The unfinished threads, oldest first.
static THREADS: Mutex<Vec<Arc<SimulatedThread>>> = Mutex::new(Vec::new());

thread_local! {
    static CURRENT: OnceCell<Arc<SimulatedThread>> = const { OnceCell::new() };
}

/// The scheduler's record of a thread.
#[derive(Debug)]
pub(crate) struct SimulatedThread {
    process: Process,
    is_woken: AtomicBool,
    deadline: Mutex<Duration>,
    may_run: Mutex<bool>,
    resumed: Condvar,
    is_finished: AtomicBool,
    joiner: Mutex<Option<Waker>>,
}

/// Lets the next thread run when this one returns or unwinds.
struct Finishing<'a>(&'a SimulatedThread);

impl SimulatedThread {
    /// Registers a thread of `process`. A new real thread must then call [`Self::run`].
    pub(crate) fn new(process: Process) -> Arc<Self> {
        let thread = Arc::new(Self {
            process,
            is_woken: AtomicBool::new(true),
            deadline: Mutex::new(Duration::MAX),
            may_run: Mutex::new(false),
            resumed: Condvar::new(),
            is_finished: AtomicBool::new(false),
            joiner: Mutex::new(None),
        });
        THREADS.lock().push(Arc::clone(&thread));
        thread
    }

    /// Makes this the record of the calling thread, which is the one that runs.
    pub(super) fn attach(self: &Arc<Self>) {
        CURRENT.with(|current| {
            current.get_or_init(|| Arc::clone(self));
        });
        fastrand::seed(self.process.random());
    }

    /// Runs `body` once the scheduler picks this thread.
    pub(crate) fn run<T>(self: &Arc<Self>, body: impl FnOnce() -> T) -> T {
        self.suspend();
        let _finishing = Finishing(self);
        self.attach();
        let _process = self.process.enter();
        let _runtime = self.process.handle().enter();
        body()
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.is_finished.load(Ordering::Relaxed)
    }

    /// Blocks the calling thread until this one has finished.
    pub(crate) fn join(&self) {
        wait(None, |cx| {
            *self.joiner.lock() = Some(cx.waker().clone());
            match self.is_finished() {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }
        });
    }

    fn suspend(&self) {
        let mut may_run = self.may_run.lock();
        self.resumed.wait_while(&mut may_run, |may_run| !*may_run);
        *may_run = false;
    }

    fn resume(&self) {
        *self.may_run.lock() = true;
        self.resumed.notify_one();
    }

    /// When the thread can continue, unless something wakes it earlier.
    fn due(&self) -> Duration {
        if self.process.is_frozen() {
            Duration::MAX
        } else if self.is_woken.load(Ordering::Relaxed) {
            Duration::ZERO
        } else {
            *self.deadline.lock()
        }
    }
}

impl Wake for SimulatedThread {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Relaxed);
    }
}

impl Drop for Finishing<'_> {
    fn drop(&mut self) {
        self.0.is_finished.store(true, Ordering::Relaxed);
        if let Some(joiner) = self.0.joiner.lock().take() {
            joiner.wake();
        }
        // A thread that unwinds must not run the tasks of others, so the test's thread takes over.
        let mut threads = THREADS.lock();
        threads.retain(|thread| !thread.is_finished());
        threads[0].resume();
    }
}

/// Blocks the calling thread until `poll` is ready, while the rest of the world runs. Returns
/// `None` after `timeout`. If the thread's process is killed, the thread unwinds.
///
/// # Panics
///
/// On a thread that [`crate::os::thread`] has not started, and in asynchronous code.
pub fn wait<T>(
    timeout: Option<Duration>,
    mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
) -> Option<T> {
    let own = CURRENT.with(|current| current.get().cloned());
    let own = own.expect("a simulated test must start its threads with os::thread");
    let deadline = elapsed().saturating_add(timeout.unwrap_or(Duration::MAX));
    let waker = Waker::from(Arc::clone(&own));
    loop {
        if own.process.status().is_some() && !thread::panicking() {
            resume_unwind(Box::new("killed"));
        }
        own.is_woken.store(false, Ordering::Relaxed);
        if let Poll::Ready(value) = poll(&mut Context::from_waker(&waker)) {
            return Some(value);
        }
        if elapsed() >= deadline {
            return None;
        }
        *own.deadline.lock() = deadline;
        let next = next_thread();
        if !Arc::ptr_eq(&next, &own) {
            next.resume();
            own.suspend();
        }
    }
}

/// Wakes all threads of `process`.
pub(super) fn interrupt(process: &Process) {
    for thread in THREADS.lock().iter() {
        if thread.process.id() == process.id() {
            thread.is_woken.store(true, Ordering::Relaxed);
        }
    }
}

/// The oldest thread that can continue. Advances the clock until there is one.
fn next_thread() -> Arc<SimulatedThread> {
    let mut is_busy = true;
    loop {
        let (now, mut earliest) = (elapsed(), Duration::MAX);
        for thread in THREADS.lock().iter() {
            earliest = earliest.min(thread.due());
            if earliest <= now {
                return Arc::clone(thread);
            }
        }
        is_busy = World::get().tick(is_busy, earliest);
    }
}
