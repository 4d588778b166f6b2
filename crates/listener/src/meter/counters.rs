use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::xmpp::{Domain, Stanza, StanzaBatch, StanzaFault, StreamCondition};

/// Counts what one connection carries, and notes what goes wrong with it.
#[derive(Debug, Default)]
pub struct Meter {
    stanzas_in: AtomicU64,
    bytes_in: AtomicU64,
    stanzas_out: AtomicU64,
    bytes_out: AtomicU64,
    observer: OnceLock<Arc<dyn Observer>>,
    endpoint: Mutex<Option<Endpoint>>,
    /// Most connections never have any, and keep no room for them.
    faults: Mutex<Option<Box<FaultStats>>>,
}

#[derive(Debug, Default)]
struct FaultStats {
    refused: Vec<(&'static str, u64)>,
    blocked: Stopwatch,
    block_reason: Option<Holdup>,
    full: Stopwatch,
}

/// The other end of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// `HOST:PORT`.
    pub address: Box<str>,
    /// The version of TLS; `None`: plain text.
    pub tls: Option<&'static str>,
    /// When it was connected.
    pub since: Instant,
}

/// Why a connection is not read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Holdup {
    /// It has sent more than its shaper allows (contract L3).
    Shaper,
    /// It does not read the errors that it causes.
    Replies,
    /// The domain that it writes to has no room (contract D4).
    Receiver(Domain),
}

/// A connection counts as held up until this is dropped.
#[derive(Debug)]
pub struct HeldUp(Arc<Meter>);

// === recording ===

impl Meter {
    /// The connection is open from now on, to `address` and with this version of TLS.
    pub fn connected(&self, address: String, tls: Option<&'static str>) {
        *self.endpoint.lock() = Some(Endpoint {
            address: address.into(),
            tls,
            since: Instant::now(),
        });
    }

    /// The connection is lost, and another may follow.
    pub fn disconnected(&self) {
        *self.endpoint.lock() = None;
    }

    /// Shows `observer` the stanzas from now on. False: there is one already, which stays.
    pub fn observe(&self, observer: Arc<dyn Observer>) -> bool {
        self.observer.set(observer).is_ok()
    }

    /// Counts what was read.
    #[inline]
    pub fn count_in(&self, stanzas: u64, bytes: u64) {
        add(&self.stanzas_in, stanzas);
        add(&self.bytes_in, bytes);
    }

    /// Counts what was written.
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

    /// The connection is not read for a while.
    #[must_use]
    pub fn hold_up(self: &Arc<Self>, reason: Holdup) -> HeldUp {
        let mut faults = self.faults.lock();
        let faults = faults.get_or_insert_default();
        faults.block_reason = Some(reason);
        faults.blocked.set_running(true);
        HeldUp(Arc::clone(self))
    }

    /// Those who write to this connection find no room from now on, or find it again.
    pub fn set_full(&self, is_full: bool) {
        let mut faults = self.faults.lock();
        faults.get_or_insert_default().full.set_running(is_full);
    }
}

#[inline]
fn add(count: &AtomicU64, more: u64) {
    if more > 0 {
        count.fetch_add(more, Ordering::Relaxed);
    }
}

impl Drop for HeldUp {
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

    /// Bytes written, those of a stanza cut in half included.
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

    /// Why the connection was held up last.
    #[must_use]
    pub fn holdup(&self) -> Option<Holdup> {
        self.faults.lock().as_ref()?.block_reason.clone()
    }

    /// The other end; `None`: it is not connected.
    #[must_use]
    pub fn endpoint(&self) -> Option<Endpoint> {
        self.endpoint.lock().clone()
    }

    /// What operators call the connection, once it is observed.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        Some(self.observer()?.name())
    }

    #[inline]
    pub(crate) fn observer(&self) -> Option<&dyn Observer> {
        self.observer.get().map(|observer| &**observer)
    }
}

/// The figures of a [`Meter`](super::Meter) that only grow.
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
    /// For how long the connection was not read.
    pub held: Duration,
    /// For how long it had no room for its senders.
    pub full: Duration,
}

/// Adds up stretches of time, and can be read in the midst of one.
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

/// Is shown the stanzas of one connection. Implemented by the node; no call may block.
pub trait Observer: Debug + Send + Sync {
    /// What operators call the connection.
    fn name(&self) -> &str;

    /// These were read, and are about to be routed.
    fn received(&self, batch: StanzaBatch<'_>);

    /// `stanza` of `buffer` was read, and goes no further.
    fn invalid(&self, buffer: &[u8], stanza: &Stanza, fault: &StanzaFault);

    /// The stanza of which `buffer` has the head ends its stream with `condition` (contract X1 to X3).
    fn fatal(&self, buffer: &[u8], head: &Stanza, condition: StreamCondition);

    /// The component at `peer` is gone.
    fn ended(&self, peer: SocketAddr, reason: &str);

    /// These runs of stanzas, each with its length in stanzas, were written. The last may be cut off.
    fn written(&self, runs: &mut dyn Iterator<Item = (&[u8], u32)>);

    /// So many stanzas that were read here were written to their destination so much later.
    fn delivered(&self, stanzas: u64, after: Duration);
}
