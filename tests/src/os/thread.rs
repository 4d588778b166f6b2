//! Threads, as in [`std::thread`].

use std::sync::Arc;
use std::task::Poll;
use std::thread;
pub use std::thread::{current, panicking};
use std::time::Duration;

use parking_lot::Mutex;

use crate::simulation::{self, Process, SimulatedThread};

/// A thread that [`spawn`] has started.
#[derive(Debug)]
pub struct JoinHandle<T>(thread::JoinHandle<T>, Scheduling);

/// A thread that [`Scope::spawn`] has started.
#[derive(Debug)]
pub struct ScopedJoinHandle<'scope, T>(thread::ScopedJoinHandle<'scope, T>, Scheduling);

/// Starts threads that may borrow local variables.
#[derive(Debug)]
pub struct Scope<'scope, 'env> {
    scope: &'scope thread::Scope<'scope, 'env>,
    threads: Mutex<Vec<Scheduling>>,
}

/// `None` if the operating system schedules the thread.
#[derive(Debug, Clone)]
struct Scheduling(Option<Arc<SimulatedThread>>);

/// Blocks the calling thread for `duration`.
pub fn sleep(duration: Duration) {
    if simulation::is_active() {
        simulation::wait(Some(duration), |_| Poll::<()>::Pending);
    } else {
        thread::sleep(duration);
    }
}

/// Runs `body` on a new thread.
pub fn spawn<T: Send + 'static>(body: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let scheduling = Scheduling::new();
    JoinHandle(thread::spawn(scheduling.clone().wrap(body)), scheduling)
}

/// Runs `body`, and then waits for the threads that it has started.
pub fn scope<'env, T>(body: impl for<'scope> FnOnce(&Scope<'scope, 'env>) -> T) -> T {
    thread::scope(|scope| {
        let threads = Mutex::default();
        let scope = Scope { scope, threads };
        let result = body(&scope);
        scope.threads.into_inner().iter().for_each(Scheduling::join);
        result
    })
}

impl<'scope> Scope<'scope, '_> {
    /// Runs `body` on a new thread.
    pub fn spawn<T: Send + 'scope>(
        &self,
        body: impl FnOnce() -> T + Send + 'scope,
    ) -> ScopedJoinHandle<'scope, T> {
        let scheduling = Scheduling::new();
        self.threads.lock().push(scheduling.clone());
        ScopedJoinHandle(self.scope.spawn(scheduling.clone().wrap(body)), scheduling)
    }
}

impl<T> JoinHandle<T> {
    /// Waits for the thread's result.
    ///
    /// # Errors
    ///
    /// When it has panicked.
    pub fn join(self) -> thread::Result<T> {
        self.1.join();
        self.0.join()
    }

    /// Whether the thread has returned.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.1.is_finished().unwrap_or_else(|| self.0.is_finished())
    }
}

impl<T> ScopedJoinHandle<'_, T> {
    /// Waits for the thread's result.
    ///
    /// # Errors
    ///
    /// When it has panicked.
    pub fn join(self) -> thread::Result<T> {
        self.1.join();
        self.0.join()
    }

    /// Whether the thread has returned.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.1.is_finished().unwrap_or_else(|| self.0.is_finished())
    }
}

impl Scheduling {
    fn new() -> Self {
        Self(simulation::is_active().then(|| SimulatedThread::new(Process::current())))
    }

    fn wrap<T>(self, body: impl FnOnce() -> T) -> impl FnOnce() -> T {
        move || match self.0 {
            Some(thread) => thread.run(body),
            None => body(),
        }
    }

    fn join(&self) {
        if let Some(thread) = &self.0 {
            thread.join();
        }
    }

    fn is_finished(&self) -> Option<bool> {
        self.0.as_ref().map(|thread| thread.is_finished())
    }
}
