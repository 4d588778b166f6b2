//! The simulated clock, and the tick that advances all processes and the network together.

use std::ffi::OsString;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::runtime::Runtime;

use super::network::Network;
use super::process::Process;

/// The tick after a packet has arrived or a thread has run, when a reply is likely.
const BUSY_TICK: Duration = Duration::from_millis(1);
/// The longest tick. Tokio does not reveal its next timer, so the clock cannot jump to it. Timers
/// fire on time, but what they send leaves at the end of the tick.
const IDLE_TICK: Duration = Duration::from_millis(10);
/// The wall clock starts at 2030-01-01 00:00 UTC, so that a log line shows the elapsed time.
const START: Duration = Duration::from_secs(1_893_456_000);

static WORLD: OnceLock<World> = OnceLock::new();

/// What only a test program may link. As dependencies of this library, they would put Tokio's
/// `test-util` into the release build of the workspace.
#[derive(Debug, Clone, Copy)]
pub struct Setup {
    /// The main function of `switchyard`.
    pub main: fn(Vec<OsString>) -> u8,
    /// Builds a seeded runtime with a paused clock.
    pub runtime: fn(u64) -> Runtime,
    /// Advances a runtime's clock before any of its tasks runs.
    pub skip: fn(&Runtime, Duration),
}

/// The one simulation of this operating system process.
#[derive(Debug)]
pub(super) struct World {
    pub(super) setup: Setup,
    seed: u64,
    network: Network,
    millis: AtomicU64,
    last_wall_clock: Mutex<Duration>,
}

impl World {
    pub(super) fn create(setup: Setup, seed: u64) {
        let world = Self {
            setup,
            seed,
            network: Network::new(seed),
            millis: AtomicU64::new(0),
            last_wall_clock: Mutex::default(),
        };
        assert!(WORLD.set(world).is_ok(), "a test can simulate only once");
    }

    pub(super) fn get() -> &'static Self {
        WORLD.get().expect("this test is not simulated")
    }

    /// Advances by one tick, which ends at `deadline` at the latest. Returns whether the network
    /// was busy.
    pub(super) fn tick(&self, is_busy: bool, deadline: Duration) -> bool {
        let now = elapsed();
        let longest = if is_busy { BUSY_TICK } else { IDLE_TICK };
        let next_packet = self.network.next_event().unwrap_or(Duration::MAX);
        let end = deadline.min(next_packet);
        let millis = end.clamp(now + BUSY_TICK, now + longest).as_millis() as u64;
        let end = Duration::from_millis(millis);
        for process in Process::all() {
            process.run_tasks_until(end);
        }
        self.millis.store(millis, Ordering::Relaxed);
        let is_due = self.network.next_event().is_some_and(|due| due <= end);
        self.network.advance(end);
        is_due
    }

    /// The wall clock at `elapsed`. As on a real machine, no two readings are equal.
    pub(super) fn wall_clock(&self, elapsed: Duration) -> SystemTime {
        let mut last = self.last_wall_clock.lock();
        *last = elapsed.max(*last + Duration::from_micros(1));
        SystemTime::UNIX_EPOCH + START + *last
    }
}

/// Whether this test runs in simulated time.
#[must_use]
pub fn is_active() -> bool {
    WORLD.get().is_some()
}

/// The seed that fixes this run.
#[must_use]
pub fn seed() -> u64 {
    World::get().seed
}

/// The simulated time since the start. Tokio's instants are comparable only within a process.
#[must_use]
pub fn elapsed() -> Duration {
    Duration::from_millis(World::get().millis.load(Ordering::Relaxed))
}

/// The network between all machines.
#[must_use]
pub fn network() -> Network {
    World::get().network.clone()
}
