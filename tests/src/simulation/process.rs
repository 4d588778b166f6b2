//! A simulated process: a main thread, a runtime with a paused clock, signals and output.

use std::cell::RefCell;
use std::ffi::OsString;
use std::fs::File;
use std::future::poll_fn;
use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::process::ExitStatusExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::process::ExitStatus;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, SystemTime};
use std::{fmt, thread};

use parking_lot::Mutex;
use rustix::process::Signal;
use switchyard_listener::Program;
use switchyard_listener::system::{
    NameCache, Release, SimulatedListener, SimulatedStream, Simulator, replace_simulator,
};
use tokio::runtime::{Handle, Runtime};
use tokio::time::{Instant, sleep_until};
use tracing::Dispatch;
use tracing::dispatcher::{self, DefaultGuard};

use super::command::SupervisedCommand;
use super::dns;
use super::history::{note, record};
use super::machine::Machine;
use super::threads::{SimulatedThread, interrupt, wait};
use super::world::{World, elapsed, network, seed};

/// As for the main thread of a real process.
const STACK_SIZE: usize = 8 << 20;
/// The exit code of a Rust program that panics.
const PANICKED: u8 = 101;

/// Above Linux's highest process id, so that a test cannot signal a real process by mistake.
static NEXT_ID: AtomicU32 = AtomicU32::new(5_000_000);
/// The running processes, oldest first.
static PROCESSES: Mutex<Vec<Process>> = Mutex::new(Vec::new());

thread_local! {
    static CURRENT: RefCell<Option<Process>> = const { RefCell::new(None) };
    /// Keeps the logger that a main thread has installed.
    static LOGGER: RefCell<Option<DefaultGuard>> = const { RefCell::new(None) };
}

/// A handle to a simulated process. Dropping it leaves the process running.
#[derive(Clone)]
pub struct Process(Arc<ProcessState>);

struct ProcessState {
    id: u32,
    name: String,
    machine: Machine,
    /// The start, on the world's clock and on the runtime's.
    started: (Duration, Instant),
    runtime: Mutex<Option<Runtime>>,
    handle: Handle,
    logger: OnceLock<Dispatch>,
    random: Mutex<fastrand::Rng>,
    names: NameCache,
    is_stopped: AtomicBool,
    /// The runtime's clock has missed ticks while the process was stopped.
    is_behind: AtomicBool,
    signals: Mutex<Vec<i32>>,
    status: OnceLock<ExitStatus>,
    /// These wait for a signal or for the exit.
    waiters: Mutex<Vec<Waker>>,
    stdout: Mutex<Output>,
    stderr: Mutex<Output>,
}

#[derive(Default)]
struct Output {
    text: String,
    file: Option<Arc<File>>,
}

/// While this exists, the thread acts for a process.
pub(super) struct Entered {
    process: Option<Process>,
    simulator: Option<Arc<dyn Simulator>>,
    _logger: DefaultGuard,
}

impl Process {
    pub(super) fn new(machine: Machine, name: &str) -> Self {
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let mut random = fastrand::Rng::with_seed(seed().rotate_left(32) ^ u64::from(id)).fork();
        let runtime = (World::get().setup.runtime)(random.u64(..));
        let handle = runtime.handle().clone();
        let started = {
            let _runtime = handle.enter();
            (elapsed(), Instant::now())
        };
        let process = Self(Arc::new(ProcessState {
            id,
            name: name.to_owned(),
            machine,
            started,
            runtime: Mutex::new(Some(runtime)),
            handle,
            logger: OnceLock::new(),
            random: Mutex::new(random),
            names: NameCache::default(),
            is_stopped: AtomicBool::new(false),
            is_behind: AtomicBool::new(false),
            signals: Mutex::default(),
            status: OnceLock::new(),
            waiters: Mutex::default(),
            stdout: Mutex::default(),
            stderr: Mutex::default(),
        }));
        PROCESSES.lock().push(process.clone());
        process
    }

    pub(super) fn start(&self, main: Box<dyn FnOnce() -> u8 + Send>) {
        let (process, main_thread) = (self.clone(), SimulatedThread::new(self.clone()));
        let body = move || {
            if process.status().is_none() {
                let code = catch_unwind(AssertUnwindSafe(main)).unwrap_or(PANICKED);
                process.end(ExitStatus::from_raw(i32::from(code) << 8));
            }
            drop(process.0.runtime.lock().take());
            LOGGER.take();
        };
        let builder = thread::Builder::new().name(self.name().to_owned());
        let spawned = (builder.stack_size(STACK_SIZE)).spawn(move || main_thread.run(body));
        spawned.expect("cannot start a thread");
    }

    /// The process of the calling thread or task.
    #[must_use]
    pub fn current() -> Self {
        let current = CURRENT.with_borrow(Clone::clone);
        current.expect("a simulated test must start its threads with os::thread")
    }

    /// The running processes.
    pub(crate) fn all() -> Vec<Self> {
        PROCESSES.lock().clone()
    }

    /// The process id.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.0.id
    }

    /// The label of its lines in the history.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The machine that it runs on.
    #[must_use]
    pub fn machine(&self) -> Machine {
        self.0.machine
    }

    /// How the process has ended, or `None` while it runs.
    #[must_use]
    pub fn status(&self) -> Option<ExitStatus> {
        self.0.status.get().copied()
    }

    /// Whether it exists but cannot run.
    #[must_use]
    pub fn is_frozen(&self) -> bool {
        self.0.is_behind.load(Ordering::Relaxed) && self.status().is_none()
    }

    /// Its standard output so far.
    #[must_use]
    pub fn stdout(&self) -> String {
        self.0.stdout.lock().text.clone()
    }

    /// Its standard error so far.
    #[must_use]
    pub fn stderr(&self) -> String {
        self.0.stderr.lock().text.clone()
    }

    /// Sends a signal. Any other than KILL, STOP and CONT waits until the process takes it.
    pub fn signal(&self, signal: Signal) {
        if self.status().is_some() {
            return;
        }
        let name = format!("{signal:?}").replace("Signal::", "SIG");
        note(format_args!(
            "{} to {}",
            name.trim_matches('"'),
            self.name()
        ));
        match signal {
            Signal::KILL => self.end(ExitStatus::from_raw(signal.as_raw())),
            Signal::STOP => {
                self.0.is_stopped.store(true, Ordering::Relaxed);
                self.0.is_behind.store(true, Ordering::Relaxed);
            }
            Signal::CONT => self.0.is_stopped.store(false, Ordering::Relaxed),
            _ => {
                self.0.signals.lock().push(signal.as_raw());
                self.wake_waiters();
            }
        }
    }

    /// Ready when the process has ended.
    pub fn poll_exit(&self, cx: &Context<'_>) -> Poll<ExitStatus> {
        self.add_waiter(cx);
        self.status().map_or(Poll::Pending, Poll::Ready)
    }

    /// Also writes the output to these files.
    pub(crate) fn redirect(&self, stdout: File, stderr: File) {
        self.0.stdout.lock().file = Some(Arc::new(stdout));
        self.0.stderr.lock().file = Some(Arc::new(stderr));
    }

    /// Starts a process on the same machine, which inherits the output files.
    pub(super) fn spawn_child(
        &self,
        name: &str,
        main: impl FnOnce() -> u8 + Send + 'static,
    ) -> Self {
        let child = (self.machine()).spawn(&format!("{}/{name}", self.name()), main);
        child.0.stdout.lock().file = self.0.stdout.lock().file.clone();
        child.0.stderr.lock().file = self.0.stderr.lock().file.clone();
        child
    }

    /// How often the running processes have polled their tasks. `None` if `RUSTFLAGS` is set.
    #[must_use]
    pub fn total_polls() -> Option<u64> {
        #[cfg(tokio_unstable)]
        let polls = |process: &Self| Some(process.handle().metrics().worker_poll_count(0));
        #[cfg(not(tokio_unstable))]
        let polls = |_: &Self| None::<u64>;
        Self::all().iter().map(polls).sum()
    }

    pub(super) fn handle(&self) -> &Handle {
        &self.0.handle
    }

    /// Converts an instant of this process to the world's clock.
    pub(super) fn world_time(&self, instant: Instant) -> Duration {
        self.0.started.0 + (instant - self.0.started.1)
    }

    fn clock(&self) -> Duration {
        let _runtime = self.0.handle.enter();
        self.world_time(Instant::now())
    }

    pub(super) fn enter(&self) -> Entered {
        let silent = Dispatch::none();
        Entered {
            process: CURRENT.replace(Some(self.clone())),
            simulator: replace_simulator(Some(Arc::new(self.clone()))),
            _logger: dispatcher::set_default(self.0.logger.get().unwrap_or(&silent)),
        }
    }

    /// Runs the spawned tasks and their timers until the world's clock shows `end`.
    pub(super) fn run_tasks_until(&self, end: Duration) {
        if self.status().is_some() || self.0.is_stopped.load(Ordering::Relaxed) {
            return;
        }
        let Some(runtime) = &*self.0.runtime.lock() else {
            return;
        };
        let _entered = self.enter();
        if self.0.is_behind.swap(false, Ordering::Relaxed) {
            (World::get().setup.skip)(runtime, elapsed().saturating_sub(self.clock()));
        }
        let end = self.0.started.1 + (end - self.0.started.0);
        runtime.block_on(async { sleep_until(end).await });
    }

    /// From here on the process has no effect, although its destructors still run.
    fn end(&self, status: ExitStatus) {
        if self.0.status.set(status).is_ok() {
            PROCESSES.lock().retain(|other| other.id() != self.id());
            network().close_all(self.id());
            interrupt(self);
            self.wake_waiters();
        }
    }

    fn add_waiter(&self, cx: &Context<'_>) {
        let mut waiters = self.0.waiters.lock();
        if !waiters.iter().any(|waiter| waiter.will_wake(cx.waker())) {
            waiters.push(cx.waker().clone());
        }
    }

    fn wake_waiters(&self) {
        self.0.waiters.lock().drain(..).for_each(Waker::wake);
    }
}

impl Simulator for Process {
    fn connect(&self, address: SocketAddr) -> Arc<dyn SimulatedStream> {
        network().connect(self.machine().id(), self.id(), address)
    }

    fn listen(&self, address: SocketAddr) -> io::Result<Arc<dyn SimulatedListener>> {
        network().listen(self.machine().id(), self.id(), address)
    }

    fn resolve(&self, host: &str) -> Pin<Box<dyn Future<Output = io::Result<Vec<IpAddr>>> + Send>> {
        Box::pin(dns::resolve(host.to_owned()))
    }

    fn names(&self) -> &NameCache {
        &self.0.names
    }

    fn now(&self) -> SystemTime {
        World::get().wall_clock(self.clock())
    }

    fn started(&self) -> Instant {
        self.0.started.1
    }

    fn process_id(&self) -> u32 {
        self.id()
    }

    fn random(&self) -> u64 {
        self.0.random.lock().u64(..)
    }

    fn poll_disk(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.machine().poll_disk(cx)
    }

    fn check_disk(&self) -> io::Result<()> {
        match self.status() {
            Some(_) => Err(io::Error::other("the process has ended")),
            None => self.machine().check_disk(),
        }
    }

    fn poll_signal(&self, signal: i32, cx: &mut Context<'_>) -> Poll<()> {
        let mut pending = self.0.signals.lock();
        if !pending.contains(&signal) {
            self.add_waiter(cx);
            return Poll::Pending;
        }
        pending.retain(|other| *other != signal);
        Poll::Ready(())
    }

    fn write_stdout(&self, text: &str) {
        if self.status().is_none() {
            self.0.stdout.lock().write(text);
        }
    }

    fn write_stderr(&self, text: &str) {
        if self.status().is_none() {
            self.0.stderr.lock().write(text);
            record(self.name(), text);
        }
    }

    fn set_logger(&self, logger: Dispatch) {
        LOGGER.set(Some(dispatcher::set_default(&logger)));
        self.0.logger.get_or_init(|| logger);
    }

    fn block_on(&self, work: Pin<&mut dyn Future<Output = ()>>) {
        block_on(work);
    }

    fn program(&self, command: &[OsString], release: Release) -> Box<dyn Program> {
        Box::new(SupervisedCommand::new(self.clone(), command, release))
    }
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name(), self.id())
    }
}

impl Output {
    fn write(&mut self, text: &str) {
        self.text.push_str(text);
        if let Some(mut file) = self.file.as_deref() {
            let written = file.write_all(text.as_bytes());
            written.expect("cannot write the output of a process");
        }
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(self.process.take());
        replace_simulator(self.simulator.take());
    }
}

/// Blocks the calling thread until `work` is done, while the rest of the world runs.
pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    let (process, mut work) = (Process::current(), pin!(work));
    let done = wait(None, |cx| {
        // Each poll enters the runtime, which seeds `select!`.
        let once = poll_fn(|_| Poll::Ready(work.as_mut().poll(cx)));
        process.handle().block_on(once)
    });
    done.expect("there is no timeout")
}
