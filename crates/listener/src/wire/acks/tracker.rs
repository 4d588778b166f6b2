//! Advances the acknowledged position of an open connection's ledger.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Once};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep, sleep_until};

use super::outstanding::{DetachedTcp, Outstanding};
use super::prober::Prober;
use super::responder::Responder;
use super::sampler::{PeerStatus, TcpSampler, TlsRecords};
use super::stanza_acks::StanzaAcks;
use crate::meter::BlockReason;
use crate::outbox::{Delivery, DeliverySink, Ledger, Outbox, Share};
use crate::port::sockets::limit_unsent;
use crate::system::{SocketRef, TcpInfo};
use crate::timers::{TCP_SAMPLE_INTERVAL, TCP_SILENCE};
use crate::wire::transport::{WriteHalf, socket_bytes_written, with_tcp};

/// The interval while a sender [waits](Ledger::is_awaited). It grows if the peer makes no progress.
/// It is short because a failure before the acknowledgement bounces stanzas that have arrived.
const RECEIPT_INTERVAL: Duration = Duration::from_millis(10);
const SAMPLE_BYTES: usize = 256 * 1024;

/// Combines the sources of acknowledgements for one writer. With the default, stanzas count as
/// acknowledged when the kernel has them.
#[derive(Default)]
pub(crate) struct AckTracker {
    /// How far the kernel's byte count is ahead of the writer's. `None` turns TCP sampling off.
    offset: Option<u64>,
    /// `None` while the connection is idle.
    active: Option<Box<ActiveSampling>>,
    /// While this is set, TCP acknowledges nothing.
    counted: Option<Box<CountedAcks>>,
    pub(crate) prober: Option<Prober>,
    pub(crate) responder: Option<Responder>,
    is_replaceable: Option<Box<dyn Fn() -> bool + Send + Sync>>,
}

struct ActiveSampling {
    sampler: TcpSampler,
    timer: Pin<Box<Sleep>>,
    /// The timer runs at [`RECEIPT_INTERVAL`].
    is_fast: bool,
    /// The latest sample.
    acknowledged: u64,
    retained_size: usize,
    /// The end of the peer's receive window, in socket bytes.
    window_end: u64,
    has_unsent: bool,
    /// The writer waits in [`poll_all_sent`].
    is_paused: bool,
    last_progress: Instant,
    last_shrink: Instant,
    /// The records that a stalled TLS session buffers.
    buffered: Share,
}

struct CountedAcks {
    acks: StanzaAcks,
    timer: Pin<Box<Sleep>>,
    is_window_full: bool,
}

/// Why a connection must end.
#[derive(Debug, Clone, Copy, thiserror::Error)]
pub(crate) enum Unresponsive {
    #[error("the host stopped acknowledging")]
    Host,
    #[error("the peer stopped acknowledging stanzas")]
    Peer,
}

impl AckTracker {
    /// For an accepted connection, which ends early if its host is silent and `is_replaceable`
    /// returns true.
    pub(crate) fn accepted(
        socket: &WriteHalf,
        is_replaceable: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        Self {
            is_replaceable: Some(Box::new(is_replaceable)),
            ..Self::new(socket, 0)
        }
    }

    /// For a connection that this node opened.
    pub(crate) fn dialled(socket: &WriteHalf) -> Self {
        Self::new(socket, 1)
    }

    fn new(socket: &WriteHalf, syn: u64) -> Self {
        let sample = read_counters(socket, 0).inspect_err(warn_once).ok();
        Self {
            offset: sample.map(|(info, wire)| (info.written + syn).saturating_sub(wire)),
            ..Self::default()
        }
    }

    /// With `acks`, the peer acknowledges by stanza count, and TCP only shows whether its host is
    /// alive.
    pub(crate) fn counting(mut self, acks: Option<StanzaAcks>) -> Self {
        self.counted = acks.map(|acks| {
            Box::new(CountedAcks {
                acks,
                timer: Box::pin(sleep(Duration::ZERO)),
                is_window_full: false,
            })
        });
        self
    }

    /// An empty ledger that suits the sources of acknowledgements.
    pub(crate) fn ledger(&self, outbox: &Outbox) -> Ledger {
        let mut ledger = Ledger::new(Arc::clone(outbox.account()));
        ledger.confirm_by(self.prober.as_ref().map(|it| it.source.unconfirmed()));
        if self.prober.is_some() && self.counted.is_some() {
            ledger.count_pings();
        }
        if self.needs_input() {
            outbox.note_needs_input();
        }
        ledger
    }

    /// Must be called between taking deliveries from the outbox and writing them.
    pub(crate) fn note_queued(&self, ledger: &Ledger) {
        if let Some(counted) = &self.counted {
            counted.acks.note_queued(ledger);
        }
    }

    /// See [`StanzaAcks::is_stuck`].
    pub(crate) fn note_stuck(&self) {
        if let Some(counted) = &self.counted {
            counted.acks.note_stuck();
        }
    }

    /// Whether the writer must take nothing from the outbox, as of the latest
    /// [`Self::poll_counted`].
    pub(crate) fn is_window_full(&self) -> bool {
        self.counted.as_ref().is_some_and(|it| it.is_window_full)
    }

    /// Whether the writer waits for acknowledgements or replies in the stream.
    pub(crate) const fn needs_input(&self) -> bool {
        self.prober.is_some() || self.counted.is_some()
    }

    /// Must precede each write. Returns how many bytes it may have.
    ///
    /// Keeps stanzas from other nodes out of the kernel's buffer until the peer has room for them
    /// (contract D1). While memory is short, this applies to all stanzas (contract G3).
    ///
    /// The kernel of a killed or frozen process goes on sending its buffer, while the sending node
    /// bounces what is unacknowledged. A writer therefore stops one byte after the peer's receive
    /// window. That byte makes the kernel probe the window, and with the lowest `TCP_NOTSENT_LOWAT`
    /// the socket becomes writable when the byte is sent.
    pub(crate) fn poll_limit(
        &mut self,
        cx: &mut Context<'_>,
        socket: &WriteHalf,
        ledger: &mut Ledger,
    ) -> Poll<usize> {
        if self.active.is_none()
            && (ledger.has_queued_stanzas()
                || self
                    .counted
                    .as_ref()
                    .is_some_and(|it| it.acks.has_heartbeats()))
        {
            self.activate(socket, ledger);
        }
        let mut limit = usize::MAX;
        let saves_memory = ledger.account().budget().stops_at_receive_window();
        if (ledger.has_queued_receipts() || saves_memory)
            && self.counted.is_none()
            && self.window(socket, ledger) < ledger.unwritten_bytes()
            && self.sample(socket, ledger) != PeerStatus::Closed
        {
            if self.window(socket, ledger) == 0
                && let Some(active) = self.active.as_mut().filter(|it| it.has_unsent)
            {
                if !std::mem::replace(&mut active.is_paused, true) && saves_memory {
                    ledger.shrink();
                }
                let sent = with_tcp(socket, |tcp| poll_all_sent(cx, tcp));
                let _reported_by_the_write = ready!(sent);
                self.sample(socket, ledger);
            }
            limit = self.window(socket, ledger).max(1);
        }
        self.resume(socket);
        Poll::Ready(limit)
    }

    /// Records a write in `ledger`, and returns the stanzas that it completes. `taken` is the
    /// result of [`socket_bytes_written`] before it.
    pub(crate) fn wrote(&mut self, ledger: &mut Ledger, bytes: usize, taken: Option<u64>) -> u64 {
        let plain = ledger.written_bytes()..ledger.written_bytes() + bytes as u64;
        let has_no_ack_source = self.has_no_ack_source();
        match (taken, self.records()) {
            (Some(taken), Some(records)) => records.wrote(plain, taken),
            (None, _) if has_no_ack_source => ledger.acknowledge_bytes(plain.end),
            _ => {}
        }
        let stanzas = ledger.wrote(bytes);
        if let Some(active) = &mut self.active
            && !active.is_fast
            && self.counted.is_none()
            && ledger.is_awaited()
        {
            let now = Instant::now();
            (active.is_fast, active.last_progress) = (true, now);
            let next = active.timer.deadline().min(now + RECEIPT_INTERVAL);
            active.timer.as_mut().reset(next);
        }
        stanzas
    }

    /// Notes that TLS has passed the latest write to the socket.
    pub(crate) fn flushed(&mut self, socket: &WriteHalf, ledger: &mut Ledger) {
        ledger.flushed();
        if let Some(active) = &mut self.active {
            active.buffered.set(0);
        }
        if let (Some(records), Some(taken)) = (self.records(), socket_bytes_written(socket)) {
            records.flushed(taken);
        }
        if self.has_no_ack_source() {
            ledger.acknowledge_bytes(ledger.written_bytes());
            ledger.shrink();
        }
    }

    /// Takes a sample if enough was written. False while TCP has left more unacknowledged than the
    /// budget allows.
    pub(crate) fn has_room(
        &mut self,
        socket: &WriteHalf,
        ledger: &mut Ledger,
        outbox: &Outbox,
    ) -> bool {
        let (Some(active), None) = (&self.active, &self.counted) else {
            return true;
        };
        let retained = ledger.retained_size();
        let needs_sample = retained >= active.retained_size + SAMPLE_BYTES
            || !outbox.budget().may_retain(retained);
        !needs_sample
            // The next write reports why it closed.
            || self.sample(socket, ledger) == PeerStatus::Closed
            || outbox.budget().may_retain(ledger.retained_size())
    }

    /// The writer must poll this whenever it waits. It may queue stream-level output in `ledger`.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        socket: &WriteHalf,
        ledger: &mut Ledger,
        outbox: &Outbox,
    ) -> Poll<Unresponsive> {
        match self.poll_counted(cx, socket, ledger, outbox) {
            Poll::Pending => self.poll_tcp(cx, socket, ledger, outbox),
            ready => ready,
        }
    }

    /// The part of [`Self::poll`] that a busy writer must also call between batches.
    pub(crate) fn poll_counted(
        &mut self,
        cx: &mut Context<'_>,
        socket: &WriteHalf,
        ledger: &mut Ledger,
        outbox: &Outbox,
    ) -> Poll<Unresponsive> {
        while let Some(counted) = &mut self.counted {
            if !counted.acks.apply(ledger, cx.waker()) {
                self.fall_back(socket, ledger);
                break;
            }
            let actions = counted.acks.next_actions(ledger, outbox, Instant::now());
            if actions.is_overdue {
                return Poll::Ready(Unresponsive::Peer);
            }
            counted.is_window_full = actions.is_window_full;
            if !actions.output.is_empty() {
                ledger.push(Delivery::reply(actions.output.into(), 0));
            }
            // The reader waits for these replies to drain, so it cannot reach their
            // acknowledgement.
            if actions.is_window_full
                && outbox.meter().block_reason() == Some(BlockReason::Replies)
                && ledger.forget_replies()
            {
                continue;
            }
            if self.active.is_none() && ledger.is_acknowledged() {
                ledger.shrink();
            }
            let Some(deadline) = actions.deadline else {
                break;
            };
            // A timer that fires too early is harmless, and saves a busy connection most resets.
            if deadline < counted.timer.deadline() || counted.timer.is_elapsed() {
                counted.timer.as_mut().reset(deadline);
            }
            ready!(counted.timer.as_mut().poll(cx));
        }
        Poll::Pending
    }

    /// The part of [`Self::poll`] that takes the periodic TCP samples.
    pub(crate) fn poll_tcp(
        &mut self,
        cx: &mut Context<'_>,
        socket: &WriteHalf,
        ledger: &mut Ledger,
        outbox: &Outbox,
    ) -> Poll<Unresponsive> {
        while let Some(active) = &mut self.active {
            ready!(active.timer.as_mut().poll(cx));
            let (peer, now) = (self.sample(socket, ledger), Instant::now());
            ledger.report_progress();
            let silent_for = self.active.as_ref().map(|it| it.sampler.silent_for(now));
            outbox.set_silent(silent_for >= Some(TCP_SILENCE));
            let Some(active) = &mut self.active else {
                break;
            };
            outbox.meter().line.set_acknowledged(active.acknowledged);
            if self.is_replaceable.is_some() {
                outbox
                    .meter()
                    .set_tcp_stall(active.sampler.stalled_for(now));
            }
            let mut pause = TCP_SAMPLE_INTERVAL;
            if self.counted.is_none() && ledger.is_awaited() {
                pause = ((now - active.last_progress) / 4).clamp(RECEIPT_INTERVAL, pause);
            }
            active.is_fast = pause == RECEIPT_INTERVAL;
            active.timer.as_mut().reset(now + pause);
            if peer == PeerStatus::Silent && self.is_replaceable.as_ref().is_some_and(|ask| ask()) {
                return Poll::Ready(Unresponsive::Host);
            }
            if now - active.last_shrink >= TCP_SAMPLE_INTERVAL {
                active.last_shrink = now;
                ledger.shrink();
                ledger.unshare();
                outbox.unshare();
                if socket_bytes_written(socket).is_some() {
                    active.buffered.set(ledger.unflushed_bytes());
                }
                // A write that is under way relies on the sampler.
                if peer == PeerStatus::CaughtUp && ledger.is_written() {
                    self.resume(socket);
                    self.active = None;
                }
            }
        }
        if self.has_no_ack_source() {
            ledger.report_progress();
        }
        Poll::Pending
    }

    /// Ends the writing. Returns the unwritten stanzas, and the written ones that are
    /// unacknowledged.
    pub(crate) fn finish(
        &mut self,
        socket: &WriteHalf,
        ledger: &mut Ledger,
    ) -> (Vec<Delivery>, Outstanding) {
        self.resume(socket);
        self.activate(socket, ledger);
        let peer = self.sample(socket, ledger);
        let unwritten = ledger.take_unwritten();
        if ledger.is_acknowledged() {
            return (unwritten, Outstanding::default());
        }
        let tcp = self.active.take().and_then(|active| {
            Some(DetachedTcp {
                sampler: active.sampler,
                offset: self.offset?,
                was_silent: peer == PeerStatus::Silent,
                socket: with_tcp(socket, |tcp| tcp.duplicate()).ok(),
            })
        });
        let counted = self.counted.take().map(|counted| counted.acks);
        let outstanding = Outstanding::new(ledger.split_off(), counted, tcp);
        (unwritten, outstanding)
    }

    /// Whether nothing acknowledges stanzas.
    const fn has_no_ack_source(&self) -> bool {
        self.offset.is_none() && self.counted.is_none()
    }

    fn activate(&mut self, socket: &WriteHalf, ledger: &Ledger) {
        if self.active.is_some() || self.offset.is_none() {
            return;
        }
        let now = Instant::now();
        self.active = Some(Box::new(ActiveSampling {
            sampler: TcpSampler::new(
                ledger.written_bytes(),
                socket_bytes_written(socket).is_some(),
            ),
            timer: Box::pin(sleep_until(now + TCP_SAMPLE_INTERVAL)),
            is_fast: false,
            acknowledged: 0,
            retained_size: 0,
            window_end: 0,
            has_unsent: false,
            is_paused: false,
            last_progress: now,
            last_shrink: now,
            buffered: Share::new(Arc::clone(ledger.account())),
        }));
    }

    /// Lets TCP acknowledge the stanzas of a peer that has refused to count them.
    fn fall_back(&mut self, socket: &WriteHalf, ledger: &mut Ledger) {
        self.counted = None;
        self.activate(socket, ledger);
        if self.has_no_ack_source() {
            ledger.acknowledge_bytes(ledger.written_bytes());
        }
    }

    fn resume(&mut self, socket: &WriteHalf) {
        if let Some(active) = self.active.as_mut().filter(|it| it.is_paused) {
            active.is_paused = false;
            with_tcp(socket, unlimit_unsent);
        }
    }

    /// The plaintext that fits into the peer's receive window, as of the latest sample.
    fn window(&self, socket: &WriteHalf, ledger: &Ledger) -> usize {
        let Some(active) = &self.active else {
            return usize::MAX;
        };
        let written = socket_bytes_written(socket).unwrap_or_else(|| ledger.written_bytes());
        let room = active.window_end.saturating_sub(written);
        let records = active.sampler.records.as_ref();
        let room = records.map_or(room, |records| records.capacity(room));
        usize::try_from(room).unwrap_or(usize::MAX)
    }

    fn records(&mut self) -> Option<&mut TlsRecords> {
        self.active.as_mut()?.sampler.records.as_mut()
    }

    fn sample(&mut self, socket: &WriteHalf, ledger: &mut Ledger) -> PeerStatus {
        let (Some(active), Some(offset)) = (&mut self.active, &mut self.offset) else {
            return PeerStatus::CaughtUp;
        };
        let counters = read_counters(socket, ledger.written_bytes());
        let Ok((info, wire)) = counters.inspect_err(warn_once) else {
            self.resume(socket);
            (self.offset, self.active) = (None, None);
            self.flushed(socket, ledger);
            return PeerStatus::CaughtUp;
        };
        if info.is_drained {
            // Exact, unlike the initial value.
            *offset = info.acknowledged.saturating_sub(wire);
        }
        let now = Instant::now();
        let (position, peer) = active.sampler.apply(&info, *offset, now);
        if self.counted.is_none() {
            ledger.acknowledge_bytes(position);
        }
        if std::mem::replace(&mut active.acknowledged, position) != position {
            active.last_progress = now;
        }
        active.retained_size = ledger.retained_size();
        active.has_unsent = info.has_unsent;
        active.window_end = info.window.map_or(u64::MAX, |window| {
            info.acknowledged.saturating_sub(*offset) + u64::from(window)
        });
        peer
    }
}

/// The kernel's counters and the writer's count of socket bytes. The TLS lock covers both, because
/// reading can write.
fn read_counters(socket: &WriteHalf, written: u64) -> io::Result<(TcpInfo, u64)> {
    with_tcp(socket, |tcp| {
        Ok((tcp.info()?, socket_bytes_written(socket).unwrap_or(written)))
    })
}

fn warn_once(error: &io::Error) {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        tracing::warn!(
            event = "tcp_info_unavailable",
            %error,
            "Cannot read TCP acknowledgements"
        );
    });
}

/// Ready when the kernel has sent every byte, or the connection has failed. [`unlimit_unsent`] must
/// follow.
fn poll_all_sent(cx: &mut Context<'_>, socket: SocketRef<'_>) -> Poll<io::Result<()>> {
    limit_unsent(socket, Some(1))?;
    socket.poll_writable(cx)
}

/// Lets the kernel buffer output again.
fn unlimit_unsent(socket: SocketRef<'_>) {
    let _reported_by_the_next_write = limit_unsent(socket, None);
}
