//! The task that drains an outbox into a socket.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::AsyncWrite;
use tokio::task::{JoinHandle, yield_now};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::acks::{AckTracker, Outstanding, Probed, Unresponsive};
use super::transport::{WriteHalf, is_hung_up, socket_bytes_written};
use crate::guard::{FairShare, is_turn_over};
use crate::meter::Meter;
use crate::outbox::{CloseReason, Delivery, DeliverySink, Ledger, MAX_SLICES, Outbox, Revoked};
use crate::port::ListenerMetrics;

/// The size of the slice array for a small write.
const FEW_SLICES: usize = 16;
/// After this long without a write, check for a hangup: it may have gone unnoticed while this
/// process was suspended.
const QUIET: Duration = Duration::from_millis(100);
/// The time allowed for the peer's kernel to reset a closed connection.
const ROUND_TRIP: Duration = Duration::from_millis(100);
/// The kernel has no event for acknowledgements, so a writer that waits for them polls at least
/// this often.
const MAX_ACK_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Limits for flushing TLS on an abandoned connection: the time without progress, and the total.
const FINAL_STALL_TIMEOUT: Duration = Duration::from_secs(3);
const FINAL_FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// Writes the contents of an outbox to its connection, until the outbox is closed and empty.
pub(crate) struct Writer {
    pub(crate) socket: WriteHalf,
    pub(crate) acks: AckTracker,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) metrics: Arc<ListenerMetrics>,
    pub(crate) keepalive: Duration,
    /// The peer gets no keepalive before other output. A script that closes its socket over an unread
    /// byte resets the connection, and its kernel discards its last stanzas.
    pub(crate) may_never_read: bool,
    pub(crate) write_timeout: Duration,
    /// The peer's stanza size limit, if any.
    pub(crate) size_limit: Option<StanzaSizeLimit>,
}

/// Keeps stanzas longer than `bytes` from being written.
pub(crate) struct StanzaSizeLimit {
    pub(crate) bytes: usize,
    /// Receives the oversized stanzas.
    pub(crate) refuse: Box<dyn Fn(Vec<Delivery>) + Send + Sync>,
}

/// The result of a writer.
#[derive(Default)]
pub(crate) struct WriterOutcome {
    /// The socket, if it is still writable and the output ends between two stanzas.
    pub(crate) socket: Option<WriteHalf>,
    /// Stanzas that were not written. The outbox may hold more.
    pub(crate) unwritten: Vec<Delivery>,
    /// The peer made no progress until a timeout expired.
    pub(crate) is_stuck: bool,
    /// The host stopped acknowledging, and another instance can take its traffic.
    pub(crate) is_silent: bool,
    /// Written stanzas that still need an outcome when the stream is closed.
    pub(crate) outstanding: Outstanding,
}

#[derive(Debug, thiserror::Error)]
enum WriterError {
    #[error("the connection was aborted")]
    Abandoned,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Revoked(#[from] Revoked),
    #[error("the component stopped reading")]
    TimedOut,
    #[error(transparent)]
    Unresponsive(#[from] Unresponsive),
}

// === impl Writer ===

impl Writer {
    /// Runs until the outbox is closed and written out, the connection breaks, or `abandon` is
    /// cancelled. A broken connection closes the outbox. Boxed, because the future would hold
    /// `self` twice.
    pub(crate) async fn run(mut self: Box<Self>, abandon: CancellationToken) -> WriterOutcome {
        let mut ledger = self.acks.ledger(&self.outbox);
        let outcome = self.write_all(&mut ledger, &abandon).await;
        let mut is_intact = ledger.is_at_boundary();
        let is_stuck = match &outcome {
            // The kernel has the same timeout (`TCP_USER_TIMEOUT`), and may fire first.
            Err(WriterError::Io(error)) => error.kind() == io::ErrorKind::TimedOut,
            Err(WriterError::TimedOut | WriterError::Unresponsive(Unresponsive::Peer)) => true,
            _ => false,
        };
        if is_stuck {
            self.acks.note_stuck();
        }
        let is_silent = matches!(outcome, Err(WriterError::Unresponsive(Unresponsive::Host)));
        if matches!(outcome, Err(WriterError::Revoked(_))) {
            let why = "another node has bounced a stanza that was half written";
            self.outbox.explain(why);
        }
        if let Err(error) = outcome {
            tracing::debug!(%error, "Component cannot be written to");
            is_intact &= matches!(
                error,
                WriterError::Abandoned | WriterError::Unresponsive(Unresponsive::Peer)
            ) && Box::pin(self.flush_last(&mut ledger)).await;
        }
        self.outbox.close(CloseReason::Ended);
        if let Some(observer) = self.outbox.meter().observer() {
            observer.written(&mut ledger.partly_written().into_iter());
        }
        let (queued, written) = (ledger.queued_stanzas(), ledger.written_stanzas());
        let (unwritten, outstanding) = self.acks.finish(&self.socket, &mut ledger);
        let left: u64 = unwritten.iter().map(|it| u64::from(it.count)).sum();
        self.count(queued - left - written, 0);
        WriterOutcome {
            socket: is_intact.then_some(self.socket),
            unwritten,
            is_stuck,
            is_silent,
            outstanding,
        }
    }

    /// Flushes TLS on an abandoned connection, because its buffered bytes count as written. False
    /// if that fails.
    async fn flush_last(&mut self, ledger: &mut Ledger) -> bool {
        self.write_timeout = self.write_timeout.min(FINAL_STALL_TIMEOUT);
        matches!(
            timeout(FINAL_FLUSH_TIMEOUT, self.flush(ledger)).await,
            Ok(Ok(()))
        )
    }

    /// Futures that components rarely need are boxed to keep idle connections small.
    async fn write_all(
        &mut self,
        ledger: &mut Ledger,
        abandon: &CancellationToken,
    ) -> Result<(), WriterError> {
        let mut abandoned = pin!(abandon.cancelled());
        let mut idle = pin!(sleep(self.keepalive));
        let began = Instant::now();
        let mut last_write = None::<Instant>;
        // The selects below poll `abandoned` last, so they never see it while the peer keeps up.
        while !abandon.is_cancelled() {
            tokio::select! {
                biased;
                more = poll_fn(|cx| self.poll_next(cx, ledger)) => {
                    if !more? {
                        return Ok(());
                    }
                }
                () = &mut abandoned => return Err(WriterError::Abandoned),
                () = &mut idle, if last_write.is_some() || !self.may_never_read => {
                    // The timer is reset only when it fires, so a busy connection never touches it.
                    let due = last_write.unwrap_or(began) + self.keepalive;
                    if due <= Instant::now() {
                        // A keepalive (contract S11).
                        ledger.interject(Bytes::from_static(b" "));
                    } else {
                        idle.as_mut().reset(due);
                        continue;
                    }
                }
            }
            let is_quiet = last_write.is_none_or(|it| it.elapsed() > QUIET);
            if is_quiet && is_hung_up(&self.socket) {
                tokio::select! {
                    probed = Box::pin(self.probe_half_closed(ledger)) => probed?,
                    () = &mut abandoned => return Err(WriterError::Abandoned),
                }
            }
            while !ledger.is_written() {
                if !self.acks.has_room(&self.socket, ledger, &self.outbox) {
                    self.outbox.note_stalled(ledger.backlog());
                    tokio::select! {
                        room = Box::pin(self.wait_for_acks(ledger)) => room?,
                        () = &mut abandoned => return Err(WriterError::Abandoned),
                    }
                }
                tokio::select! {
                    biased;
                    written = self.write_some(ledger, usize::MAX) => written?,
                    () = &mut abandoned => return Err(WriterError::Abandoned),
                }
                tokio::select! {
                    biased;
                    flushed = self.flush(ledger) => flushed?,
                    () = &mut abandoned => return Err(WriterError::Abandoned),
                }
            }
            last_write = Some(Instant::now());
            // The kernel may accept writes indefinitely without blocking.
            if is_turn_over() {
                yield_now().await;
            }
        }
        Err(WriterError::Abandoned)
    }

    /// Queues the next output in `ledger`. False when the outbox is closed and empty.
    fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
        ledger: &mut Ledger,
    ) -> Poll<Result<bool, WriterError>> {
        let (acks, socket, outbox) = (&mut self.acks, &self.socket, &*self.outbox);
        if let Poll::Ready(error) = acks.poll_counted(cx, socket, ledger, outbox) {
            return Poll::Ready(Err(error.into()));
        }
        let is_paused = acks
            .prober
            .as_ref()
            .is_some_and(|it| it.source.is_paused(outbox, cx.waker()));
        if acks.needs_input() {
            outbox.note_awaited(ledger.awaited_size());
        }
        let taken = match &self.size_limit {
            _ if is_paused || acks.is_window_full() => {
                outbox.note_stalled(ledger.backlog());
                Poll::Pending
            }
            Some(limit) => limit.poll_take(cx, outbox, ledger),
            None => match &acks.prober {
                Some(prober) => {
                    outbox.poll_take_into(cx.waker(), &mut Probed(&*prober.source, ledger))
                }
                None => outbox.poll_take_into(cx.waker(), ledger),
            },
        };
        if let Some(prober) = &mut acks.prober {
            prober.poll_probe(cx, ledger);
        }
        if let Some(responder) = &acks.responder {
            responder.poll(cx, ledger, outbox);
        }
        if !ledger.is_written() {
            acks.note_queued(ledger);
            return Poll::Ready(Ok(true));
        }
        match taken {
            Poll::Ready(more) => Poll::Ready(Ok(more)),
            Poll::Pending => acks
                .poll_tcp(cx, socket, ledger, outbox)
                .map(|error| Err(error.into())),
        }
    }

    /// Waits until the retained stanzas fit into the outbox budget. `TCP_USER_TIMEOUT` bounds the
    /// wait.
    async fn wait_for_acks(&mut self, ledger: &mut Ledger) -> Result<(), WriterError> {
        let mut pause = Duration::from_millis(1);
        while !self.acks.has_room(&self.socket, ledger, &self.outbox) {
            let failure = poll_fn(|cx| self.acks.poll(cx, &self.socket, ledger, &self.outbox));
            if let Ok(error) = timeout(pause, failure).await {
                return Err(error.into());
            }
            pause = MAX_ACK_POLL_INTERVAL.min(pause * 2);
        }
        Ok(())
    }

    /// Writes one space to a peer that has closed its side. It may still be reading. If it has
    /// closed the whole connection, the next write fails, and this one has lost no stanza.
    async fn probe_half_closed(&mut self, ledger: &mut Ledger) -> Result<(), WriterError> {
        ledger.interject(Bytes::from_static(b" "));
        self.write_some(ledger, 1).await?;
        self.flush(ledger).await?;
        sleep(ROUND_TRIP).await;
        Ok(())
    }

    /// Writes at most `limit` bytes of the queue.
    async fn write_some(&mut self, ledger: &mut Ledger, limit: usize) -> Result<(), WriterError> {
        let taken = socket_bytes_written(&self.socket);
        let meter = Arc::clone(self.outbox.meter());
        // The timer starts lazily, because most writes complete at once.
        let mut timer = pin!(until_stalled(self.write_timeout, &meter));
        let writing = poll_fn(|cx| match self.poll_write_valid(cx, ledger, limit) {
            Poll::Pending => match self.poll_stalled(cx, ledger) {
                Poll::Pending => timer.as_mut().poll(cx).map(|()| Err(WriterError::TimedOut)),
                failed => failed.map(Err),
            },
            written => written,
        });
        let written = writing.await?;
        if let Some(observer) = self.outbox.meter().observer() {
            observer.written(
                &mut ledger
                    .completed_by(written)
                    .map(|it| (&*it.bytes, it.count)),
            );
            Delivery::note_delivered(ledger.completed_by(written));
        }
        let stanzas = self.acks.wrote(ledger, written, taken);
        self.count(stanzas, written as u64);
        Ok(())
    }

    /// Drops revoked deliveries, and writes from the rest. Returns 0 if none are left.
    fn poll_write_valid(
        &mut self,
        cx: &mut Context<'_>,
        ledger: &mut Ledger,
        limit: usize,
    ) -> Poll<Result<usize, WriterError>> {
        // Checked at each write, because the process may have been suspended since the deliveries
        // were taken.
        ledger.revoke(socket_bytes_written(&self.socket).is_some())?;
        if ledger.is_written() {
            return Poll::Ready(Ok(0));
        }
        let limit = ready!(self.acks.poll_limit(cx, &self.socket, ledger)).min(limit);
        Poll::Ready(
            match ready!(poll_write(cx, &mut self.socket, ledger, limit))? {
                0 => Err(io::Error::from(io::ErrorKind::WriteZero).into()),
                written => Ok(written),
            },
        )
    }

    /// Tracks acknowledgements while the socket is full. Ready when the connection must end.
    fn poll_stalled(&mut self, cx: &mut Context<'_>, ledger: &mut Ledger) -> Poll<WriterError> {
        self.outbox.note_stalled(ledger.backlog());
        let failure = self.acks.poll(cx, &self.socket, ledger, &self.outbox);
        failure.map(WriterError::from)
    }

    /// Waits until TLS has passed its buffer to the kernel. A slow peer is fine: this fails only
    /// after `write_timeout` without any progress.
    async fn flush(&mut self, ledger: &mut Ledger) -> Result<(), WriterError> {
        let Some(mut taken) = socket_bytes_written(&self.socket) else {
            return Ok(());
        };
        let meter = Arc::clone(self.outbox.meter());
        loop {
            let write_timeout = self.write_timeout;
            let flushing = poll_fn(|cx| {
                ledger.revoke(true)?;
                match Pin::new(&mut self.socket).poll_flush(cx) {
                    Poll::Pending => self.poll_stalled(cx, ledger).map(Err),
                    flushed => flushed.map_err(WriterError::from),
                }
            });
            let flushed = tokio::select! {
                biased;
                flushed = flushing => Some(flushed),
                () = until_stalled(write_timeout, &meter) => None,
            };
            if let Some(flushed) = flushed {
                flushed?;
                self.acks.flushed(&self.socket, ledger);
                return Ok(());
            }
            let before = taken;
            taken = socket_bytes_written(&self.socket).unwrap_or(before);
            if taken == before {
                return Err(WriterError::TimedOut);
            }
        }
    }

    fn count(&self, stanzas: u64, bytes: u64) {
        self.outbox.meter().count_out(stanzas, bytes);
        ListenerMetrics::add(&self.metrics.stanzas_out, stanzas);
        ListenerMetrics::add(&self.metrics.bytes_out, bytes);
    }
}

impl StanzaSizeLimit {
    /// Moves deliveries from `outbox` to `ledger`, and refuses the stanzas that are too long.
    fn poll_take(&self, cx: &Context<'_>, outbox: &Outbox, ledger: &mut Ledger) -> Poll<bool> {
        let mut filter = SizeFilter {
            ledger,
            max_bytes: self.bytes,
            too_long: Vec::new(),
        };
        let taken = outbox.poll_take_into(cx.waker(), &mut filter);
        if !filter.too_long.is_empty() {
            (self.refuse)(filter.too_long);
        }
        taken
    }
}

struct SizeFilter<'a> {
    ledger: &'a mut Ledger,
    max_bytes: usize,
    too_long: Vec<Delivery>,
}

impl DeliverySink for SizeFilter<'_> {
    fn has_room(&self) -> bool {
        self.ledger.has_room()
    }

    fn push(&mut self, mut delivery: Delivery) {
        self.too_long.extend(delivery.take_longer(self.max_bytes));
        if !delivery.bytes.is_empty() {
            self.ledger.push(delivery);
        }
    }
}

/// Ready when no output has reached the peer for `time`. It sleeps in steps, so that a suspension of
/// this process counts as one step at most.
async fn until_stalled(time: Duration, meter: &Meter) {
    const STEPS: u32 = 16;
    let mut idle_steps = 0;
    while idle_steps < STEPS {
        let before = meter.line.delivered();
        sleep(time / STEPS).await;
        idle_steps = match meter.line.delivered() > before {
            true => 0,
            false => idle_steps + 1,
        };
    }
}

/// Keeps the slices on the stack. In the future's state, they would cost every idle connection 16
/// KiB.
fn poll_write(
    cx: &mut Context<'_>,
    socket: &mut WriteHalf,
    ledger: &Ledger,
    limit: usize,
) -> Poll<io::Result<usize>> {
    if ledger.len() <= FEW_SLICES {
        poll_write_slices::<FEW_SLICES>(cx, socket, ledger, limit)
    } else {
        poll_write_slices::<MAX_SLICES>(cx, socket, ledger, limit)
    }
}

fn poll_write_slices<const N: usize>(
    cx: &mut Context<'_>,
    socket: &mut WriteHalf,
    ledger: &Ledger,
    limit: usize,
) -> Poll<io::Result<usize>> {
    let mut slices = [IoSlice::new(&[]); N];
    let filled = ledger.slices(&mut slices, limit);
    Pin::new(socket).poll_write_vectored(cx, slices.get(..filled).unwrap_or_default())
}

/// A running [`Writer`].
pub(crate) struct WriterTask {
    task: JoinHandle<WriterOutcome>,
    outbox: Arc<Outbox>,
    abandon: CancellationToken,
}

/// How much of its outbox a closing stream still writes.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Flush {
    /// Everything, unless a write times out.
    All,
    /// As much as the peer reads in this time.
    Within(Duration),
    Nothing,
}

impl WriterTask {
    /// Starts `writer`. It writes nothing more once `abandon` is cancelled.
    pub(crate) fn spawn(writer: Writer, abandon: CancellationToken) -> Self {
        Self {
            outbox: Arc::clone(&writer.outbox),
            task: tokio::spawn(FairShare::new(Box::pin(
                Box::new(writer).run(abandon.clone()),
            ))),
            abandon,
        }
    }

    /// Tells the writer to stop, without waiting for it.
    pub(crate) fn abandon(&self) {
        self.abandon.cancel();
    }

    /// A token with the effect of [`Self::abandon`].
    pub(crate) fn abandon_token(&self) -> CancellationToken {
        self.abandon.clone()
    }

    /// Waits for the writer to end; `None` if it panicked. Cancel safe. The task must not be
    /// awaited again afterwards.
    pub(crate) async fn join(&mut self) -> Option<WriterOutcome> {
        let finished = (&mut self.task).await;
        if let Err(error) = &finished {
            tracing::error!(event = "writer_failed", %error, "Writer failed");
            self.outbox.close(CloseReason::Ended);
        }
        finished.ok()
    }

    /// Ends the writer, which leaves the outbox closed; `None` if it panicked.
    pub(crate) async fn finish(mut self, flush: Flush) -> Option<WriterOutcome> {
        match flush {
            Flush::All => {
                self.outbox.close(CloseReason::Ended);
            }
            Flush::Within(limit) => {
                self.outbox.close(CloseReason::Ended);
                if let Ok(finished) = timeout(limit, self.join()).await {
                    return finished;
                }
                self.abandon();
            }
            Flush::Nothing => self.abandon(),
        }
        self.join().await
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "these tests are not simulated")]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::OutboxLimits;
    use crate::system::TcpStream;
    use crate::wire::Transport;

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn contract_g3_a_writer_pauses_while_it_retains_its_share_of_the_budget() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        const STANZA: &[u8] = b"<message/>";
        const COUNT: usize = 30_000;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        socket2::SockRef::from(&listener)
            .set_recv_buffer_size(16 * 1024)
            .unwrap();
        let mut socket = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (mut peer, _) = listener.accept().await.unwrap();
        socket.write_all(b" ").await.unwrap();
        let account = Arc::new(crate::OutboxAccount::new(0));
        let outbox = Arc::new(Outbox::within(
            OutboxLimits::default(),
            Arc::clone(&account),
        ));
        for _ in 0..COUNT {
            outbox
                .push_reply(Delivery::reply(STANZA.into(), 1))
                .unwrap();
        }
        let socket = Transport::tcp(socket).writing;
        let writer = Writer {
            acks: AckTracker::dialled(&socket),
            socket,
            outbox: Arc::clone(&outbox),
            metrics: Arc::default(),
            keepalive: Duration::from_secs(600),
            may_never_read: false,
            write_timeout: Duration::from_secs(600),
            size_limit: None,
        };
        tokio::spawn(Box::new(writer).run(CancellationToken::new()));
        sleep(Duration::from_secs(1)).await;
        assert!(outbox.meter().bytes_out() < 64 * 1024);
        let released = async {
            peer.read_exact(&mut vec![0; 1 + COUNT * STANZA.len()])
                .await
                .unwrap();
            while account.held() > 0 {
                sleep(QUIET).await;
            }
        };
        timeout(Duration::from_secs(60), released).await.unwrap();
    }

    #[tokio::test]
    async fn contract_d1_an_abandoned_writer_writes_nothing_more() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (socket, _other) =
            tokio::try_join!(TcpStream::connect(address), listener.accept()).unwrap();
        let outbox = Arc::new(Outbox::new(OutboxLimits::default()));
        let delivery = Delivery::reply(Bytes::from_static(b"<message/>"), 1);
        outbox.push(delivery).unwrap();
        let writer = Writer {
            socket: Transport::tcp(socket).writing,
            acks: AckTracker::default(),
            outbox: Arc::clone(&outbox),
            metrics: Arc::default(),
            keepalive: QUIET,
            may_never_read: false,
            write_timeout: QUIET,
            size_limit: None,
        };
        let abandon = CancellationToken::new();
        abandon.cancel();
        let finished = Box::new(writer).run(abandon).await;
        let left = finished.unwritten.into_iter().chain(outbox.finish());
        assert_eq!(left.map(|it| it.count).sum::<u32>(), 1);
    }
}
