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

/// How much less the threads get than those that route, where both want the processor
/// (setpriority(2)): about a tenth.
#[cfg(target_os = "linux")]
const NICE: i32 = 10;

/// Where the dear part of every TLS handshake of the process is done: by few threads, of low
/// priority, in fair turns. A signature by an RSA key of 4096 bits takes milliseconds, and anybody
/// can ask for one with a few hundred bytes.
static POOL: LazyLock<HandshakePool> = LazyLock::new(HandshakePool::start);

struct HandshakePool {
    /// For threads of the runtime alone. One of low priority that held the lock when it has to give
    /// way would hold up all the others.
    scheduler: Mutex<Scheduler>,
    work: mpsc::Sender<HandshakeJob>,
}

struct Scheduler {
    queue: FairQueue<oneshot::Sender<WorkerPermit>>,
    /// Threads that have nothing to do.
    idle: usize,
    replays: ReplayFilter,
}

/// The right to one thread. Whoever is next gets it when this is dropped.
struct WorkerPermit {
    is_held: bool,
}

/// A session with input that has not been looked at.
struct HandshakeJob {
    session: Box<ServerConnection>,
    done: oneshot::Sender<JobResult>,
}

/// A session, and what has come of its input.
type JobResult = (Box<ServerConnection>, Result<(), rustls::Error>);

/// What a greeting with this random number begins.
pub(super) fn classify_hello(random: ClientRandom) -> HandshakePriority {
    POOL.scheduler.lock().replays.classify(random)
}

/// Processes what `session` has read, when it is the turn of `source`. `None` if that fails in a way
/// that rustls does not foresee.
pub(super) async fn process(
    session: Box<ServerConnection>,
    source: SourceNetwork,
    priority: HandshakePriority,
) -> Option<JobResult> {
    let _permit = POOL.acquire(source, priority).await.ok()?;
    let (done, processed) = oneshot::channel();
    POOL.work.send(HandshakeJob { session, done }).ok()?;
    processed.await.ok()
}

// === impl HandshakePool ===

impl HandshakePool {
    /// With threads for half of the processors: whatever comes, the others are for what is there.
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

    /// Where the turn of somebody at `source` will be, or is.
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
            // `granted` is still here.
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
                // Whoever waited has given up.
                Some(Err(mut permit)) => std::mem::take(&mut permit.is_held),
                Some(Ok(())) | None => false,
            };
        }
    }
}

/// Does the work of one thread.
fn run(waiting: &Mutex<mpsc::Receiver<HandshakeJob>>) {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::setpriority_process(None, NICE) {
        tracing::debug!(%error, "TLS handshakes have the priority of everything else");
    }
    let next = || waiting.lock().recv();
    while let Ok(HandshakeJob { mut session, done }) = next() {
        if done.is_closed() {
            continue;
        }
        let process = AssertUnwindSafe(|| session.process_new_packets().map(drop));
        // A fault in there ends this session alone.
        if let Ok(outcome) = catch_unwind(process) {
            // Nobody waits any more if that fails.
            let _ = done.send((session, outcome));
        }
    }
}
