//! A sender, and the counting of its stanzas at the receiver.

use std::io::Write;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use anyhow::Result;
use memchr::memmem::Finder;

use super::client::Client;

/// The sending side of a pair of components.
#[derive(Debug)]
pub(crate) struct Pair {
    sender: TcpStream,
    stanza: Vec<u8>,
    window: u64,
    rate: Option<u64>,
}

/// The handle through which a pair's receiver reports arrivals.
#[derive(Debug, Clone)]
pub(crate) struct Arrivals {
    arrived: Arc<AtomicU64>,
    sender: Thread,
    progress: Arc<Progress>,
}

/// Counts the stanzas in a receiver's input.
pub(crate) struct Counter {
    finder: Finder<'static>,
    pub(crate) buffer: Vec<u8>,
    /// Bytes at the front of the buffer that remain from the previous read.
    pub(crate) kept: usize,
}

/// The total progress of all pairs.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    delivered: AtomicU64,
    stopped: AtomicBool,
}

impl Progress {
    /// Stanzas that have arrived.
    pub(crate) fn delivered(&self) -> u64 {
        self.delivered.load(Ordering::Relaxed)
    }

    /// Stops all senders.
    pub(crate) fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }
}

impl Pair {
    /// A component that sends bodies of `body` bytes to the domain `to`.
    pub(crate) fn new(
        sender: Client,
        to: &str,
        body: usize,
        window: u64,
        rate: Option<u64>,
    ) -> Result<Self> {
        let stanza = format!(
            "<message from='alice@{}/phone' to='bob@{to}/desk' type='chat' id='0123456789'><body>{}</body></message>",
            sender.domain,
            "x".repeat(body)
        );
        Ok(Self {
            sender: sender.into_socket()?,
            stanza: stanza.into_bytes(),
            window,
            rate,
        })
    }

    /// Sends on a thread until `progress` is stopped. The caller must report arrivals through the
    /// returned handle.
    pub(crate) fn start(self, progress: &Arc<Progress>) -> Arrivals {
        let arrived = Arc::new(AtomicU64::new(0));
        let (going, delivered_count) = (Arc::clone(progress), Arc::clone(&arrived));
        let sending = thread::spawn(move || match self.rate {
            Some(rate) => open_loop(self.sender, &self.stanza, rate, &going),
            None => closed_loop(
                self.sender,
                &self.stanza,
                self.window,
                &delivered_count,
                &going,
            ),
        });
        Arrivals {
            arrived,
            sender: sending.thread().clone(),
            progress: Arc::clone(progress),
        }
    }
}

impl Arrivals {
    /// Records `found` more arrivals.
    pub(crate) fn note(&self, found: u64) {
        self.arrived.fetch_add(found, Ordering::Release);
        self.progress.delivered.fetch_add(found, Ordering::Relaxed);
        self.sender.unpark();
    }
}

impl Counter {
    const END: &[u8] = b"</message>";

    /// How many stanzas have ended in the next `read` bytes of the buffer.
    pub(crate) fn count(&mut self, read: usize) -> u64 {
        let filled = self.kept + read;
        let (mut last, mut found) = (0, 0);
        for at in self.finder.find_iter(&self.buffer[..filled]) {
            found += 1;
            last = at + Self::END.len();
        }
        // An end tag may be split across reads.
        self.kept = (filled - last).min(Self::END.len() - 1);
        self.buffer.copy_within(filled - self.kept..filled, 0);
        found
    }
}

impl Default for Counter {
    fn default() -> Self {
        Self {
            finder: Finder::new(Self::END),
            buffer: vec![0; 256 << 10],
            kept: 0,
        }
    }
}

fn closed_loop(
    mut sender: TcpStream,
    stanza: &[u8],
    window: u64,
    arrived: &AtomicU64,
    progress: &Progress,
) {
    let burst = stanza.repeat(window as usize);
    let mut sent = 0_u64;
    while !progress.is_stopped() {
        // ejabberd sends some stanzas twice if they were queued for a stream.
        let under_way = sent.saturating_sub(arrived.load(Ordering::Acquire));
        let free = window - under_way;
        if free == 0 {
            thread::park_timeout(Duration::from_millis(100));
            continue;
        }
        let bytes = &burst[..stanza.len() * free as usize];
        if sender.write_all(bytes).is_err() {
            return;
        }
        sent += free;
    }
}

fn open_loop(mut sender: TcpStream, stanza: &[u8], rate: u64, progress: &Progress) {
    let start = Instant::now();
    let mut sent = 0_u64;
    while !progress.is_stopped() {
        let due = start + Duration::from_nanos(sent * 1_000_000_000 / rate);
        if let Some(wait) = due.checked_duration_since(Instant::now()) {
            thread::sleep(wait);
        }
        if sender.write_all(stanza).is_err() {
            return;
        }
        sent += 1;
    }
}
