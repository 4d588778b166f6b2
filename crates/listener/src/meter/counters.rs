//! Per-connection counters, and the hook through which the node observes stanzas.
//!
//! The size and age of a queue of stanzas.

use std::fmt::Debug;
use std::iter::Sum;
use std::net::SocketAddr;
use std::ops::Add;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::time::Instant;

use super::line::LineProgress;
use crate::system::process_time;
use crate::xmpp::{Domain, Stanza, StanzaBatch, StanzaFault, StreamCondition};

/// What a connector reports while its instance takes traffic that nobody reads yet.
pub const COMMAND_NOT_CONNECTED: &str = "the command has not connected";
/// The text of a connector's bounce for a stanza that never reached its command.
pub const COMMAND_NOT_RUNNING: &str = "the component is not running";

/// Counts the traffic, refused stanzas and blocked time of one connection.
#[derive(Debug, Default)]
pub struct Meter {
    stanzas_in: AtomicU64,
    bytes_in: AtomicU64,
    stanzas_out: AtomicU64,
    bytes_out: AtomicU64,
    pub(crate) line: LineProgress,
    observer: OnceLock<Arc<dyn Observer>>,
    endpoint: Mutex<Option<Endpoint>>,
    ping_standing: Mutex<PingStanding>,
    is_logging_in: AtomicBool,
    is_connector_silent: AtomicBool,
    /// Allocated on first use, because most connections never need it.
    faults: Mutex<Option<Box<FaultStats>>>,
}

#[derive(Debug, Default)]
struct FaultStats {
    refused: Vec<(&'static str, u64)>,
    blocked: Stopwatch,
    block_reason: Option<BlockReason>,
    full: Stopwatch,
    unfitness: Option<String>,
    is_command_starting: Option<bool>,
    command: CommandProgress,
    stall: Duration,
    /// The stall that TCP shows, also for a component that ignores pings.
    tcp_stall: Duration,
}

/// What one connection has shown about its connector's command.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CommandProgress {
    /// The command has no permit to run.
    #[default]
    Waiting,
    /// The command has had a permit since then, and the connector has reported no start.
    Permitted(Instant),
    /// The command runs, and has not connected.
    Started,
    /// The command has connected.
    Connected,
}

/// What pings show about an instance, from worst to best (contract B6).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PingStanding {
    /// It has replied before, and has stopped.
    Overdue,
    /// It gets no pings, or has never replied.
    #[default]
    Unknown,
    /// It replies.
    Replying,
}

/// The remote end of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// `HOST:PORT`.
    pub address: Box<str>,
    /// The TLS version, or `None` for plain text.
    pub tls: Option<&'static str>,
    /// When the connection was established.
    pub since: Instant,
}

/// Why reading from a connection is blocked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BlockReason {
    /// It has exceeded its shaper's rate (contract L3).
    Shaper,
    /// It does not read the errors that it causes.
    Replies,
    /// The queue of the destination domain is full (contract D4).
    Receiver(Domain),
}

/// Counts a connection as blocked until dropped.
#[derive(Debug)]
pub struct BlockedGuard(Arc<Meter>);

// === recording ===

impl Meter {
    /// Records that the connection to `address` is open, with this TLS version.
    pub fn connected(&self, address: String, tls: Option<&'static str>) {
        *self.endpoint.lock() = Some(Endpoint {
            address: address.into(),
            tls,
            since: Instant::now(),
        });
    }

    /// Records that the connection is lost. The meter may be reused for the next one.
    pub fn disconnected(&self) {
        *self.endpoint.lock() = None;
    }

    /// Sets the observer. Returns false, and changes nothing, if there already is one.
    pub fn observe(&self, observer: Arc<dyn Observer>) -> bool {
        self.observer.set(observer).is_ok()
    }

    /// Counts input.
    #[inline]
    pub fn count_in(&self, stanzas: u64, bytes: u64) {
        add(&self.stanzas_in, stanzas);
        add(&self.bytes_in, bytes);
    }

    /// Counts output.
    #[inline]
    pub fn count_out(&self, stanzas: u64, bytes: u64) {
        add(&self.stanzas_out, stanzas);
        add(&self.bytes_out, bytes);
    }

    /// Counts stanzas from this connection that are not delivered.
    pub fn count_refused(&self, reason: &'static str, stanzas: u64) {
        let mut faults = self.faults.lock();
        let refused = &mut faults.get_or_insert_default().refused;
        match refused.iter_mut().find(|(known, _)| *known == reason) {
            Some((_, count)) => *count += stanzas,
            None => refused.push((reason, stanzas)),
        }
    }

    /// Counts the connection as blocked until the returned guard is dropped.
    #[must_use]
    pub fn mark_blocked(self: &Arc<Self>, reason: BlockReason) -> BlockedGuard {
        let mut faults = self.faults.lock();
        let faults = faults.get_or_insert_default();
        faults.block_reason = Some(reason);
        faults.blocked.set_running(true);
        BlockedGuard(Arc::clone(self))
    }

    /// Records whether the connection's outbox is too full to take stanzas.
    pub fn set_full(&self, is_full: bool) {
        let mut faults = self.faults.lock();
        faults.get_or_insert_default().full.set_running(is_full);
    }

    pub(crate) fn set_unfitness(&self, problem: Option<String>) {
        let mut faults = self.faults.lock();
        let faults = faults.get_or_insert_default();
        let is_starting = |problem: &String| problem.contains(COMMAND_NOT_CONNECTED);
        faults.is_command_starting = Some(problem.as_ref().is_some_and(is_starting));
        faults.unfitness = problem;
        if faults.is_command_starting == Some(true) {
            faults.command = CommandProgress::Started;
        } else if faults.command == CommandProgress::Started {
            faults.command = CommandProgress::Connected;
        }
    }

    /// The connector at the other end may run its command.
    pub fn note_permit(&self) {
        let mut faults = self.faults.lock();
        let command = &mut faults.get_or_insert_default().command;
        if *command == CommandProgress::Waiting {
            *command = CommandProgress::Permitted(Instant::now());
        }
    }

    pub(crate) fn set_stall(&self, stall: Duration) {
        let mut faults = self.faults.lock();
        if faults.is_some() || stall > Duration::from_secs(1) {
            faults.get_or_insert_default().stall = stall;
        }
    }

    pub(crate) fn set_tcp_stall(&self, stall: Duration) {
        let mut faults = self.faults.lock();
        if faults.is_some() || stall > Duration::from_secs(1) {
            faults.get_or_insert_default().tcp_stall = stall;
        }
    }

    pub(crate) fn set_logging_in(&self, is_logging_in: bool) {
        self.is_logging_in.store(is_logging_in, Ordering::Relaxed);
    }

    pub(crate) fn set_connector_silent(&self, is_silent: bool) {
        self.is_connector_silent.store(is_silent, Ordering::Relaxed);
    }

    pub(crate) fn set_ping_standing(&self, standing: PingStanding) {
        *self.ping_standing.lock() = standing;
    }
}

#[inline]
fn add(count: &AtomicU64, more: u64) {
    if more > 0 {
        count.fetch_add(more, Ordering::Relaxed);
    }
}

impl Drop for BlockedGuard {
    fn drop(&mut self) {
        if let Some(faults) = &mut *self.0.faults.lock() {
            faults.blocked.set_running(false);
        }
    }
}

// === reading ===

impl Meter {
    pub(crate) fn stanzas_in(&self) -> u64 {
        self.stanzas_in.load(Ordering::Relaxed)
    }

    /// Whole stanzas written.
    #[must_use]
    pub fn stanzas_out(&self) -> u64 {
        self.stanzas_out.load(Ordering::Relaxed)
    }

    /// Bytes written, including those of a partly written stanza.
    #[must_use]
    pub fn bytes_out(&self) -> u64 {
        self.bytes_out.load(Ordering::Relaxed)
    }

    /// All counts so far.
    #[must_use]
    pub fn counts(&self) -> Counts {
        let mut counts = Counts {
            stanzas_in: self.stanzas_in.load(Ordering::Relaxed),
            bytes_in: self.bytes_in.load(Ordering::Relaxed),
            stanzas_out: self.stanzas_out(),
            bytes_out: self.bytes_out(),
            ..Counts::default()
        };
        if let Some(faults) = &*self.faults.lock() {
            counts.refused = faults.refused.iter().map(|(_, count)| count).sum();
            counts.held = faults.blocked.total();
            counts.full = faults.full.total();
        }
        counts
    }

    /// [`Counts::refused`] by reason.
    #[must_use]
    pub fn refused(&self) -> Vec<(&'static str, u64)> {
        let faults = self.faults.lock();
        faults
            .as_ref()
            .map_or_else(Vec::new, |it| it.refused.clone())
    }

    /// Whether the connector at the other end has stopped sending heartbeats.
    pub(crate) fn is_connector_silent(&self) -> bool {
        self.is_connector_silent.load(Ordering::Relaxed)
    }

    /// Why the connector at the other end could not take over.
    #[must_use]
    pub fn unfitness(&self) -> Option<String> {
        if self.is_connector_silent() && self.command_progress() == CommandProgress::Waiting {
            return Some("its connector does not respond".to_owned());
        }
        self.faults.lock().as_ref()?.unfitness.clone()
    }

    /// Whether the component still waits for `<handshake/>`.
    #[must_use]
    pub fn is_logging_in(&self) -> bool {
        self.is_logging_in.load(Ordering::Relaxed)
    }

    /// Whether the connector's command has yet to connect. `None` if it has reported nothing.
    pub(crate) fn is_command_starting(&self) -> Option<bool> {
        self.faults.lock().as_ref()?.is_command_starting
    }

    /// How far the connector at the other end has come with its command.
    #[must_use]
    pub fn command_progress(&self) -> CommandProgress {
        self.faults
            .lock()
            .as_ref()
            .map(|faults| faults.command)
            .unwrap_or_default()
    }

    /// How long the other end has sent nothing, although stanzas or probes wait for it. Times below
    /// a second may be reported as zero.
    #[must_use]
    pub fn stall(&self) -> Duration {
        self.faults
            .lock()
            .as_ref()
            .map_or(Duration::ZERO, |faults| faults.stall.max(faults.tcp_stall))
    }

    /// What pings show about the component.
    #[must_use]
    pub fn ping_standing(&self) -> PingStanding {
        *self.ping_standing.lock()
    }

    /// Why the connection was last blocked.
    #[must_use]
    pub fn block_reason(&self) -> Option<BlockReason> {
        self.faults.lock().as_ref()?.block_reason.clone()
    }

    /// Whether the reader is waiting for the connection's error replies to be written.
    pub(crate) fn is_blocked_by_replies(&self) -> bool {
        self.faults.lock().as_ref().is_some_and(|it| {
            it.blocked.started.is_some() && it.block_reason == Some(BlockReason::Replies)
        })
    }

    /// The remote end, or `None` while disconnected.
    #[must_use]
    pub fn endpoint(&self) -> Option<Endpoint> {
        self.endpoint.lock().clone()
    }

    /// The connection's name for operators, once it has an observer.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        Some(self.observer()?.name())
    }

    #[inline]
    pub(crate) fn observer(&self) -> Option<&dyn Observer> {
        self.observer.get().map(|observer| &**observer)
    }
}

/// A snapshot of the monotonic counters of a [`Meter`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// Stanzas that were read, invalid ones included.
    pub stanzas_in: u64,
    /// Bytes that were read.
    pub bytes_in: u64,
    /// Whole stanzas that were written.
    pub stanzas_out: u64,
    /// Bytes that were written.
    pub bytes_out: u64,
    /// Stanzas that were read and not delivered.
    pub refused: u64,
    /// Total time for which reading was blocked.
    pub held: Duration,
    /// Total time for which the outbox was full.
    pub full: Duration,
}

/// Accumulates time intervals. It can be read while running.
#[derive(Debug, Default)]
struct Stopwatch {
    past: Duration,
    started: Option<Instant>,
}

impl Stopwatch {
    fn set_running(&mut self, is_running: bool) {
        if is_running {
            self.started.get_or_insert_with(Instant::now);
        } else if let Some(started) = self.started.take() {
            self.past += started.elapsed();
        }
    }

    fn total(&self) -> Duration {
        self.past + self.started.map_or(Duration::ZERO, |it| it.elapsed())
    }
}

/// Observes the stanzas of one connection. Implemented by the node; no method may block.
pub trait Observer: Debug + Send + Sync {
    /// The connection's name for operators.
    fn name(&self) -> &str;

    /// `batch` was read and is about to be routed.
    fn received(&self, batch: StanzaBatch<'_>);

    /// `stanza` in `buffer` was read and rejected.
    fn invalid(&self, buffer: &[u8], stanza: &Stanza, fault: &StanzaFault);

    /// The stanza whose start tag is in `buffer` ends its stream with `condition` (contract X1 to
    /// X3).
    fn fatal(&self, buffer: &[u8], head: &Stanza, condition: StreamCondition);

    /// The component at `peer` has disconnected. Its stream began to close `at` this time.
    fn closed(&self, peer: SocketAddr, reason: &str, is_hung: bool, at: SystemTime);

    /// These runs were written. Each is its bytes and its number of stanzas; the last may be
    /// truncated.
    fn written(&self, runs: &mut dyn Iterator<Item = (&[u8], u32)>);

    /// Stanzas from this connection were written to their destination, `after` they were read.
    fn delivered(&self, stanzas: u64, after: Duration);
}

/// A summary of queued stanzas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Backlog {
    /// The number of stanzas.
    pub stanzas: u64,
    /// Their total size.
    pub bytes: u64,
    /// When the oldest one reached this node.
    pub oldest: Option<Timestamp>,
}

impl Add for Backlog {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            stanzas: self.stanzas + other.stanzas,
            bytes: self.bytes + other.bytes,
            oldest: self
                .oldest
                .into_iter()
                .chain(other.oldest)
                .reduce(Timestamp::earlier),
        }
    }
}

impl Sum for Backlog {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), Add::add)
    }
}

/// One tick is `2^TICK_SHIFT` nanoseconds.
const TICK_SHIFT: u32 = 15;

/// A time within the last 39 hours, with a resolution of 33 µs. It fits in a delivery's padding,
/// whereas an `Instant` would make each delivery a fifth larger.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timestamp(u32);

impl Timestamp {
    /// The current time.
    #[must_use]
    pub fn now() -> Self {
        Self((process_time().as_nanos() >> TICK_SHIFT) as u32)
    }

    /// The duration from `self` to `later`.
    #[must_use]
    pub fn until(self, later: Self) -> Duration {
        Duration::from_nanos(u64::from(later.0.wrapping_sub(self.0)) << TICK_SHIFT)
    }

    /// The duration since `self`.
    #[must_use]
    pub fn elapsed(self) -> Duration {
        self.until(Self::now())
    }

    /// The earlier of two timestamps, which must be less than 19 hours apart.
    #[must_use]
    pub fn earlier(self, other: Self) -> Self {
        if self.until(other) <= other.until(self) {
            self
        } else {
            other
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_and_distance_survive_wraparound() {
        let (before, after) = (Timestamp(u32::MAX), Timestamp(30_517));
        assert_eq!(before.until(after).as_millis(), 1000);
        assert_eq!([before.earlier(after), after.earlier(before)], [before; 2]);
    }
}
