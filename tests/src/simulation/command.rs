//! The child process of `switchyard connect -- COMMAND`, and its watchdog.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::process::Signal;
use switchyard_listener::system::{Release, Simulator};
use switchyard_listener::{Program, ProgramEvent};
use tokio::time::Instant;

use super::process::Process;
use super::threads::{interrupt, wait};
use super::world::elapsed;

type Main = Arc<dyn Fn(Vec<OsString>) -> u8 + Send + Sync>;

static INSTALLED: Mutex<BTreeMap<OsString, Main>> = Mutex::new(BTreeMap::new());

/// Lets connectors run `main` as the command `name`, which is also its first argument. Only
/// `sleep` is there from the start.
pub fn install(name: &str, main: impl Fn(Vec<OsString>) -> u8 + Send + Sync + 'static) {
    INSTALLED.lock().insert(name.into(), Arc::new(main));
}

pub(super) struct SupervisedCommand {
    connector: Process,
    arguments: Vec<OsString>,
    has_reported_exit: bool,
    watchdog: Process,
    order: Arc<Mutex<KillOrder>>,
}

/// What the watchdog does if the connector dies or hangs.
#[derive(Default)]
struct KillOrder {
    run: Option<Process>,
    token: Option<String>,
    kill_at: Option<Duration>,
}

impl SupervisedCommand {
    pub(super) fn new(connector: Process, arguments: &[OsString], release: Release) -> Self {
        let order = Arc::<Mutex<KillOrder>>::default();
        let (watched, shared) = (connector.clone(), Arc::clone(&order));
        let watchdog = connector.spawn_child("watchdog", move || {
            watch(&watched, &shared, &release);
            0
        });
        Self {
            connector,
            arguments: arguments.to_vec(),
            has_reported_exit: false,
            watchdog,
            order,
        }
    }

    fn main(&self) -> io::Result<Main> {
        if self.arguments[0] == "sleep" {
            return Ok(Arc::new(sleep));
        }
        let main = INSTALLED.lock().get(&self.arguments[0]).cloned();
        main.ok_or_else(|| Errno::NOENT.into())
    }
}

impl Program for SupervisedCommand {
    fn start(&mut self) -> io::Result<u32> {
        let (main, arguments) = (self.main()?, self.arguments.clone());
        let run = (self.connector).spawn_child("command", move || main(arguments));
        self.has_reported_exit = false;
        interrupt(&self.watchdog);
        Ok(self.order.lock().run.insert(run).id())
    }

    fn check(&self) -> Result<(), String> {
        self.main().map(drop).map_err(|error| error.to_string())
    }

    fn terminate(&mut self) {
        self.order.lock().signal(Signal::TERM);
    }

    fn kill(&mut self) {
        self.order.lock().signal(Signal::KILL);
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<ProgramEvent> {
        let mut order = self.order.lock();
        let Some(Poll::Ready(status)) = order.run.as_ref().map(|run| run.poll_exit(cx)) else {
            return Poll::Pending;
        };
        if !self.has_reported_exit {
            self.has_reported_exit = true;
            return Poll::Ready(ProgramEvent::Exited(status));
        }
        order.run = None;
        Poll::Ready(ProgramEvent::Gone)
    }

    fn guard(&mut self, token: Option<&str>, kill_at: Option<Instant>) {
        let kill_at = kill_at.map(|instant| self.connector.world_time(instant));
        let mut order = self.order.lock();
        if kill_at.is_some_and(|new| order.kill_at.is_none_or(|old| new < old)) {
            interrupt(&self.watchdog);
        }
        (order.token, order.kill_at) = (token.map(str::to_owned), kill_at);
    }
}

impl Drop for SupervisedCommand {
    fn drop(&mut self) {
        let is_clean_exit = self.connector.status().is_none() && self.order.lock().run.is_none();
        if is_clean_exit {
            self.watchdog.signal(Signal::KILL);
        }
    }
}

impl KillOrder {
    fn signal(&self, signal: Signal) {
        if let Some(run) = &self.run {
            run.signal(signal);
        }
    }

    fn deadline(&self) -> Duration {
        self.run.as_ref().and(self.kill_at).unwrap_or(Duration::MAX)
    }
}

/// `sleep SECONDS`
fn sleep(arguments: Vec<OsString>) -> u8 {
    let seconds = arguments[1]
        .to_string_lossy()
        .parse()
        .expect("a number of seconds");
    let (process, signal) = (Process::current(), Signal::TERM.as_raw());
    let terminated = wait(Some(Duration::from_secs(seconds)), |cx| {
        process.poll_signal(signal, cx)
    });
    u8::from(terminated.is_some())
}

/// The watchdog's main loop, which ends after the connector.
fn watch(connector: &Process, order: &Mutex<KillOrder>, release: &Release) {
    let mut has_died = false;
    while !has_died {
        let deadline = order.lock().deadline();
        let woken = wait(Some(deadline.saturating_sub(elapsed())), |cx| {
            has_died = connector.poll_exit(cx).is_ready();
            match has_died || order.lock().deadline() != deadline {
                true => Poll::Ready(()),
                false => Poll::Pending,
            }
        });
        if has_died || woken.is_none() {
            let token = {
                let mut order = order.lock();
                order.signal(Signal::KILL);
                order.kill_at = None;
                order.token.take()
            };
            if let Some(token) = token {
                release(&token);
            }
        }
    }
}
