use std::num::NonZero;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, LazyLock, mpsc};
use std::thread;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_rustls::rustls;
use tokio_rustls::rustls::ServerConnection;

use super::fair_queue::{Greetings, Phase, Random, Turns};
use crate::guard::SourceNetwork;

/// How much less the threads get than those that route, where both want the processor
/// (setpriority(2)): about a tenth.
#[cfg(target_os = "linux")]
const NICE: i32 = 10;

/// Where the dear part of every TLS handshake of the process is done: by few threads, of low
/// priority, in fair turns. A signature by an RSA key of 4096 bits takes milliseconds, and anybody
/// can ask for one with a few hundred bytes.
static WORKSHOP: LazyLock<Workshop> = LazyLock::new(Workshop::open);

struct Workshop {
    /// For threads of the runtime alone. One of low priority that held the lock when it has to give
    /// way would hold up all the others.
    desk: Mutex<Desk>,
    work: mpsc::Sender<Work>,
}

struct Desk {
    turns: Turns<oneshot::Sender<Turn>>,
    /// Threads that have nothing to do.
    free: usize,
    greetings: Greetings,
}

/// The right to one thread. Whoever is next gets it when this is dropped.
struct Turn {
    is_mine: bool,
}

/// A session with input that has not been looked at.
struct Work {
    session: Box<ServerConnection>,
    done: oneshot::Sender<Done>,
}

/// A session, and what has come of its input.
type Done = (Box<ServerConnection>, Result<(), rustls::Error>);

/// What a greeting with this random number begins.
pub(super) fn greeted_with(random: Random) -> Phase {
    WORKSHOP.desk.lock().greetings.phase(random)
}

/// Processes what `session` has read, when it is the turn of `source`. `None` if that fails in a way
/// that rustls does not foresee.
pub(super) async fn process(
    session: Box<ServerConnection>,
    source: SourceNetwork,
    phase: Phase,
) -> Option<Done> {
    let _turn = WORKSHOP.ask(source, phase).await.ok()?;
    let (done, processed) = oneshot::channel();
    WORKSHOP.work.send(Work { session, done }).ok()?;
    processed.await.ok()
}

// === impl Workshop ===

impl Workshop {
    /// With threads for half of the processors: whatever comes, the others are for what is there.
    fn open() -> Self {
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
            desk: Mutex::new(Desk {
                turns: Turns::default(),
                free: threads,
                greetings: Greetings::default(),
            }),
            work,
        }
    }

    /// Where the turn of somebody at `source` will be, or is.
    fn ask(&self, source: SourceNetwork, phase: Phase) -> oneshot::Receiver<Turn> {
        let (grant, granted) = oneshot::channel();
        let mut desk = self.desk.lock();
        if desk.free == 0 {
            let is_given_up = oneshot::Sender::is_closed;
            desk.turns.push(source, phase, grant, is_given_up);
        } else {
            desk.free -= 1;
            // `granted` is still here.
            let _ = grant.send(Turn { is_mine: true });
        }
        granted
    }

    fn next(&self) -> Option<oneshot::Sender<Turn>> {
        let mut desk = self.desk.lock();
        let next = desk.turns.pop();
        if next.is_none() {
            desk.free += 1;
        }
        next
    }
}

// === impl Turn ===

impl Drop for Turn {
    fn drop(&mut self) {
        while self.is_mine {
            let refused = WORKSHOP
                .next()
                .map(|next| next.send(Self { is_mine: true }));
            self.is_mine = match refused {
                // Whoever waited has given up.
                Some(Err(mut turn)) => std::mem::take(&mut turn.is_mine),
                Some(Ok(())) | None => false,
            };
        }
    }
}

/// Does the work of one thread.
fn run(waiting: &Mutex<mpsc::Receiver<Work>>) {
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::setpriority_process(None, NICE) {
        tracing::debug!(%error, "TLS handshakes have the priority of everything else");
    }
    let next = || waiting.lock().recv();
    while let Ok(Work { mut session, done }) = next() {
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
