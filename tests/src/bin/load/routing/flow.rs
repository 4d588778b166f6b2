//! Sends a workload and accounts for every stanza. Each sender has a thread; one thread serves all receivers.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle, Thread};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use switchyard_tests::TIMEOUT;
use tokio::io::AsyncReadExt;
use tokio::runtime::Builder;

use super::topology::Topology;
use super::workload::{Script, Workload};
use crate::pair::Counter;

const POLL: Duration = Duration::from_millis(10);

/// When a sender writes.
#[derive(Debug, Clone, Copy)]
pub(super) enum Pacing {
    /// It keeps up to this many stanzas in flight.
    Window(u64),
    /// It writes this many stanzas per second, one per write.
    Rate(u64),
}

/// A running workload.
pub(super) struct Flow {
    state: Arc<State>,
    threads: Vec<JoinHandle<()>>,
}

struct State {
    pacing: Pacing,
    senders: Vec<Counts>,
    received: Vec<AtomicU64>,
    stopped: AtomicBool,
    failure: OnceLock<anyhow::Error>,
}

#[derive(Default)]
struct Counts {
    sent: AtomicU64,
    delivered: AtomicU64,
}

impl Flow {
    pub(super) fn start(workload: &Workload, topology: &Topology, pacing: Pacing) -> Result<Self> {
        let state = Arc::new(State {
            pacing,
            senders: topology.senders.iter().map(|_| Counts::default()).collect(),
            received: topology.receivers.iter().map(|_| 0.into()).collect(),
            stopped: AtomicBool::new(false),
            failure: OnceLock::new(),
        });
        let mut threads = Vec::new();
        for (index, socket) in topology.senders.iter().enumerate() {
            let (watching, replies) = (Arc::clone(&state), socket.try_clone()?);
            thread::spawn(move || watching.record(expect_no_reply(&replies)));
            let (state, socket) = (Arc::clone(&state), socket.try_clone()?);
            let script = Arc::clone(&workload.senders[index]);
            threads.push(thread::spawn(move || {
                state.record(state.send(index, &script, socket))
            }));
        }
        let runtime = Builder::new_current_thread().enable_io().build()?;
        for (index, socket) in topology.receivers.iter().enumerate() {
            let (state, socket) = (Arc::clone(&state), socket.try_clone()?);
            let sender = threads[index % threads.len()].thread().clone();
            runtime.spawn(async move { state.record(state.receive(index, socket, sender).await) });
        }
        thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
        Ok(Self { state, threads })
    }

    pub(super) fn delivered(&self) -> u64 {
        self.state
            .senders
            .iter()
            .map(|it| it.delivered.load(Relaxed))
            .sum()
    }

    fn sent(&self) -> u64 {
        self.state
            .senders
            .iter()
            .map(|it| it.sent.load(Relaxed))
            .sum()
    }

    /// Waits until `count` stanzas have arrived.
    pub(super) fn wait_for(&self, count: u64) -> Result<()> {
        self.wait_until(|| self.delivered() >= count)
    }

    /// Stops the senders and checks that everything has arrived. Returns the count of each receiver.
    pub(super) fn finish(self, workload: &Workload) -> Result<Vec<u64>> {
        self.state.stopped.store(true, Relaxed);
        self.wait_until(|| self.threads.iter().all(JoinHandle::is_finished))?;
        let sent = self.sent();
        self.wait_for(sent)?;
        // Duplicates may follow the last expected stanza.
        thread::sleep(5 * POLL);
        let received: Vec<u64> = self
            .state
            .received
            .iter()
            .map(|it| it.load(Relaxed))
            .collect();
        let total: u64 = received.iter().sum();
        ensure!(
            total == sent,
            "{sent} stanzas were sent and {total} arrived"
        );
        if workload.has_fixed_receivers {
            let mut expected = vec![0; received.len()];
            for (script, counts) in workload.senders.iter().zip(&self.state.senders) {
                script.tally(counts.sent.load(Relaxed), &mut expected);
            }
            for ((domain, got), expected) in workload.receivers.iter().zip(&received).zip(&expected)
            {
                ensure!(
                    got == expected,
                    "{domain} received {got} stanzas instead of {expected}"
                );
            }
        }
        Ok(received)
    }

    fn wait_until(&self, is_done: impl Fn() -> bool) -> Result<()> {
        let (mut delivered, mut progressed) = (0, Instant::now());
        loop {
            if let Some(failure) = self.state.failure.get() {
                bail!("{failure:#}");
            }
            if is_done() {
                return Ok(());
            }
            if self.delivered() > delivered {
                (delivered, progressed) = (self.delivered(), Instant::now());
            }
            ensure!(
                progressed.elapsed() < TIMEOUT,
                "stanzas were lost: {delivered} of {} arrived, then none for {TIMEOUT:?}",
                self.sent()
            );
            thread::sleep(POLL);
        }
    }
}

impl State {
    /// Keeps the first failure.
    fn record(&self, outcome: Result<()>) {
        if let Err(error) = outcome {
            self.failure.get_or_init(|| error);
        }
    }

    fn send(&self, index: usize, script: &Script, mut socket: TcpStream) -> Result<()> {
        let (counts, start) = (&self.senders[index], Instant::now());
        while !self.stopped.load(Relaxed) {
            let sent = counts.sent.load(Relaxed);
            let limit = match self.pacing {
                Pacing::Window(window) => counts.refill(window),
                Pacing::Rate(rate) => {
                    let due = Duration::from_secs_f64(sent as f64 / rate as f64);
                    thread::sleep(due.saturating_sub(start.elapsed()));
                    Some(1)
                }
            };
            let Some(limit) = limit else {
                thread::park_timeout(10 * POLL);
                continue;
            };
            let (count, bytes) = script.next(sent, limit);
            counts.sent.fetch_add(count, Relaxed);
            socket.write_all(bytes).context("cannot send")?;
        }
        Ok(())
    }

    async fn receive(&self, index: usize, socket: TcpStream, sender: Thread) -> Result<()> {
        socket.set_nonblocking(true)?;
        let mut socket = tokio::net::TcpStream::from_std(socket)?;
        let counts = &self.senders[index % self.senders.len()];
        let mut counter = Counter::default();
        loop {
            let read = socket.read(&mut counter.buffer[counter.kept..]).await?;
            ensure!(read > 0, "the server disconnected receiver {index}");
            let found = counter.count(read);
            self.received[index].fetch_add(found, Relaxed);
            counts.delivered.fetch_add(found, Relaxed);
            if matches!(self.pacing, Pacing::Window(window) if counts.refill(window).is_some()) {
                sender.unpark();
            }
        }
    }
}

impl Counts {
    /// The free part of `window`, once that is an eighth: waking the sender after every read would cost more than
    /// the server spends.
    fn refill(&self, window: u64) -> Option<u64> {
        let in_flight = self
            .sent
            .load(Relaxed)
            .saturating_sub(self.delivered.load(Relaxed));
        Some(window.saturating_sub(in_flight)).filter(|free| *free >= window.div_ceil(8))
    }
}

/// Fails on the first bounce or stream error. Ignores keepalives.
fn expect_no_reply(mut sender: &TcpStream) -> Result<()> {
    let (mut buffer, mut replies) = ([0; 1024], String::new());
    loop {
        let read = sender.read(&mut buffer)?;
        ensure!(read > 0, "the server disconnected a sender");
        replies += &String::from_utf8_lossy(&buffer[..read]);
        ensure!(
            !replies.contains("error"),
            "the server returned an error: {replies}"
        );
    }
}

/// Sends each stanza after the previous one has arrived, for `period`. Returns the times from write to read.
pub(super) fn one_at_a_time(
    script: &Script,
    mut sender: &TcpStream,
    mut receiver: &TcpStream,
    period: Duration,
) -> Result<Vec<Duration>> {
    receiver.set_read_timeout(Some(TIMEOUT))?;
    let (mut counter, mut times, start) = (Counter::default(), Vec::new(), Instant::now());
    while start.elapsed() < period {
        let (sent, mut found) = (Instant::now(), 0);
        sender.write_all(script.next(times.len() as u64, 1).1)?;
        while found == 0 {
            let read = receiver.read(&mut counter.buffer[counter.kept..]);
            let read = read.context("a stanza was lost or bounced")?;
            ensure!(read > 0, "the server disconnected the receiver");
            found = counter.count(read);
        }
        ensure!(found == 1, "one stanza was sent and {found} arrived");
        times.push(sent.elapsed());
    }
    Ok(times)
}
