//! The low-priority thread pool that processes incoming TLS handshakes. A simulated process has no
//! threads, and processes them inline.

#![allow(
    clippy::disallowed_methods,
    reason = "only a real process starts the thread"
)]

use std::num::NonZero;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, LazyLock, mpsc};
use std::thread;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_rustls::rustls;
use tokio_rustls::rustls::ServerConnection;

use super::fair_queue::{ClientRandom, FairQueue, HandshakePriority, ReplayFilter};
use crate::guard::SourceNetwork;
use crate::system::simulator;

/// The workers' nice value (setpriority(2)). Under contention they get about a tenth of the CPU
/// time of a routing thread.
#[cfg(target_os = "linux")]
const NICE: i32 = 10;

/// One pool for the whole process. An RSA-4096 signature takes milliseconds, and any client can
/// request one with a few hundred bytes.
static POOL: LazyLock<HandshakePool> = LazyLock::new(HandshakePool::start);

struct HandshakePool {
    /// Locked only by runtime threads. A low-priority worker that was preempted with the lock would
    /// block them all.
    scheduler: Mutex<Scheduler>,
    work: mpsc::Sender<HandshakeJob>,
}

struct Scheduler {
    queue: FairQueue<oneshot::Sender<WorkerPermit>>,
    /// The number of idle workers.
    idle: usize,
    replays: ReplayFilter,
}

/// The right to use one worker. Dropping it passes it to the next waiter.
struct WorkerPermit {
    is_held: bool,
}

/// A session with unprocessed input.
struct HandshakeJob {
    session: Box<ServerConnection>,
    done: oneshot::Sender<JobResult>,
}

/// The session, and the result of processing its input.
type JobResult = (Box<ServerConnection>, Result<(), rustls::Error>);

/// The priority of a handshake whose `ClientHello` has this random.
pub(super) fn classify_hello(random: ClientRandom) -> HandshakePriority {
    match simulator() {
        None => POOL.scheduler.lock().replays.classify(random),
        Some(_) => HandshakePriority::Hello,
    }
}

/// Waits for a worker, which then processes the session's input. Returns `None` if the job is lost,
/// for example because rustls panics.
pub(super) async fn process(
    session: Box<ServerConnection>,
    source: SourceNetwork,
    priority: HandshakePriority,
) -> Option<JobResult> {
    if simulator().is_some() {
        return process_input(session);
    }
    let _permit = POOL.acquire(source, priority).await.ok()?;
    let (done, processed) = oneshot::channel();
    POOL.work.send(HandshakeJob { session, done }).ok()?;
    processed.await.ok()
}

// === impl HandshakePool ===

impl HandshakePool {
    /// Starts workers for half of the CPUs, so that a flood leaves the rest to open connections.
    fn start() -> Self {
        let (work, waiting) = mpsc::channel();
        let waiting = Arc::new(Mutex::new(waiting));
        let processors = thread::available_parallelism().map_or(1, NonZero::get);
        let threads = processors.div_ceil(2);
        for _ in 0..threads {
            let waiting = Arc::clone(&waiting);
            let thread = thread::Builder::new().name("tls-handshakes".to_owned());
            if let Err(error) = thread.spawn(move || run(&waiting)) {
                tracing::error!(
                    event = "tls_thread_failed",
                    %error,
                    "Cannot start a thread for TLS handshakes"
                );
            }
        }
        Self {
            scheduler: Mutex::new(Scheduler {
                queue: FairQueue::default(),
                idle: threads,
                replays: ReplayFilter::default(),
            }),
            work,
        }
    }

    /// Requests a worker for `source`. The receiver yields the permit.
    fn acquire(
        &self,
        source: SourceNetwork,
        priority: HandshakePriority,
    ) -> oneshot::Receiver<WorkerPermit> {
        let (grant, granted) = oneshot::channel();
        let mut scheduler = self.scheduler.lock();
        if scheduler.idle == 0 {
            let is_cancelled = oneshot::Sender::is_closed;
            scheduler.queue.push(source, priority, grant, is_cancelled);
        } else {
            scheduler.idle -= 1;
            // Cannot fail, because `granted` is alive.
            let _ = grant.send(WorkerPermit { is_held: true });
        }
        granted
    }

    fn next(&self) -> Option<oneshot::Sender<WorkerPermit>> {
        let mut scheduler = self.scheduler.lock();
        let next = scheduler.queue.pop();
        if next.is_none() {
            scheduler.idle += 1;
        }
        next
    }
}

// === impl WorkerPermit ===

impl Drop for WorkerPermit {
    fn drop(&mut self) {
        while self.is_held {
            let refused = POOL.next().map(|next| next.send(Self { is_held: true }));
            self.is_held = match refused {
                // The waiter has cancelled, so try the next one.
                Some(Err(mut permit)) => std::mem::take(&mut permit.is_held),
                Some(Ok(())) | None => false,
            };
        }
    }
}

/// The loop of one worker thread.
fn run(waiting: &Mutex<mpsc::Receiver<HandshakeJob>>) {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::setpriority_process(None, NICE) {
        tracing::debug!(%error, "TLS handshakes have the priority of everything else");
    }
    let next = || waiting.lock().recv();
    while let Ok(HandshakeJob { session, done }) = next() {
        if done.is_closed() {
            continue;
        }
        if let Some(result) = process_input(session) {
            // Fails only if the caller has cancelled.
            let _ = done.send(result);
        }
    }
}

/// Returns `None` after a panic, which ends only this session.
fn process_input(mut session: Box<ServerConnection>) -> Option<JobResult> {
    let process = AssertUnwindSafe(|| session.process_new_packets().map(drop));
    let outcome = catch_unwind(process).ok()?;
    Some((session, outcome))
}
