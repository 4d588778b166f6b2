use std::future::{pending, poll_fn};
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::AsyncWrite;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::acks::{AckTracker, Outstanding};
use super::transport::{WriteHalf, bytes_taken, is_hung_up};
use crate::guard::is_turn_over;
use crate::outbox::{
    CloseReason, Delivery, MAX_SLICES, Outbox, Revoked, Sink, Unacknowledged, Unwritten, WriteBatch,
};
use crate::port::ListenerMetrics;

/// Slices that a small write prepares room for.
const FEW_SLICES: usize = 16;
/// After so long without a write, a component may have gone and nobody has noticed, if this process stood still.
const QUIET: Duration = Duration::from_millis(100);
/// In this time the system of a component that has gone says so.
const ROUND_TRIP: Duration = Duration::from_millis(100);
/// The kernel has no event for acknowledgements, so a writer that waits for them polls at least this often.
const LONGEST_ACK_PAUSE: Duration = Duration::from_millis(250);

/// How long the other side may take nothing of what TLS still has when a connection is given up, and how long all of it
/// may take.
const LAST_STANDSTILL: Duration = Duration::from_secs(3);
const LAST_FLUSH: Duration = Duration::from_secs(10);

/// Writes what an outbox holds to its component, until the outbox is closed and empty.
pub(crate) struct Writer {
    pub(crate) socket: WriteHalf,
    pub(crate) acks: AckTracker,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) metrics: Arc<ListenerMetrics>,
    pub(crate) keepalive: Duration,
    pub(crate) write_timeout: Duration,
    /// Where what is written is kept, if the other side acknowledges it.
    pub(crate) kept: Option<Arc<Unacknowledged>>,
    /// The longest stanza that the other side takes, and who answers for longer ones.
    pub(crate) longest: Option<Longest>,
}

/// No stanza of more than so many bytes is written.
pub(crate) struct Longest {
    pub(crate) bytes: usize,
    /// Takes those that are longer.
    pub(crate) refuse: Box<dyn Fn(Vec<Delivery>) + Send + Sync>,
}

/// What a writer leaves behind.
#[derive(Default)]
pub(crate) struct Finished {
    /// The socket, if it is still writable and the output ends between two stanzas.
    pub(crate) socket: Option<WriteHalf>,
    /// Stanzas that the component has not got. The outbox may hold more.
    pub(crate) unwritten: Vec<Delivery>,
    /// Nothing was taken for too long.
    pub(crate) is_stuck: bool,
    /// The host stopped acknowledging, and another instance can take its traffic.
    pub(crate) is_silent: bool,
    /// Written stanzas that still need an outcome when the stream is closed.
    pub(crate) outstanding: Outstanding,
}

#[derive(Debug, thiserror::Error)]
enum WriteError {
    #[error("the connection was aborted")]
    Abandoned,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Revoked(#[from] Revoked),
    #[error("the component stopped reading")]
    TimedOut,
    #[error("the host stopped acknowledging")]
    Silent,
}

// === impl Writer ===

impl Writer {
    /// Runs until the outbox is closed and written out, the connection breaks, or `abandon` is
    /// cancelled. A broken connection closes the outbox.
    pub(crate) async fn run(mut self, abandon: CancellationToken) -> Finished {
        let longest = self.longest.as_ref().map(|longest| longest.bytes);
        let mut batch = WriteBatch::for_server(self.kept.clone(), longest);
        let outcome = self.write_all(&mut batch, &abandon).await;
        let mut is_intact = batch.is_at_boundary();
        let is_stuck = match &outcome {
            // The system has the same time limit (`TCP_USER_TIMEOUT`), and may be first.
            Err(WriteError::Io(error)) => error.kind() == io::ErrorKind::TimedOut,
            outcome => matches!(outcome, Err(WriteError::TimedOut)),
        };
        let is_silent = matches!(outcome, Err(WriteError::Silent));
        if let Err(error) = outcome {
            tracing::debug!(%error, "Component cannot be written to");
            is_intact &= matches!(error, WriteError::Abandoned)
                && Box::pin(self.flush_last(&mut batch)).await;
        }
        self.outbox.close(CloseReason::Ended);
        if let Some(observer) = self.outbox.meter().observer() {
            observer.written(&mut batch.partly_written().into_iter());
        }
        let Unwritten {
            written,
            mut deliveries,
        } = batch.into_unwritten(|front, following| self.acks.retain(front, following));
        // A keepalive holds no stanza.
        deliveries.retain(|delivery| delivery.count > 0);
        self.count(u64::from(written), 0);
        Finished {
            outstanding: self.acks.finish(&self.socket),
            socket: is_intact.then_some(self.socket),
            unwritten: deliveries,
            is_stuck,
            is_silent,
        }
    }

    /// What TLS has taken counts as written: whoever gives the connection up waits until the system has it. False: it has
    /// not.
    async fn flush_last(&mut self, batch: &mut WriteBatch) -> bool {
        self.write_timeout = self.write_timeout.min(LAST_STANDSTILL);
        matches!(timeout(LAST_FLUSH, self.flush(batch)).await, Ok(Ok(())))
    }

    /// Futures that components rarely need are boxed to keep idle connections small.
    async fn write_all(
        &mut self,
        batch: &mut WriteBatch,
        abandon: &CancellationToken,
    ) -> Result<(), WriteError> {
        let outbox = Arc::clone(&self.outbox);
        let mut abandoned = pin!(abandon.cancelled());
        let mut idle = pin!(sleep(self.keepalive));
        let began = Instant::now();
        let mut last_write = None::<Instant>;
        // The selects below ask for it last: as long as the other side takes everything, none of them would see it.
        while !abandon.is_cancelled() {
            tokio::select! {
                biased;
                more = outbox.take_into(batch) => {
                    if !more {
                        return Ok(());
                    }
                }
                () = &mut abandoned => return Err(WriteError::Abandoned),
                () = poll_fn(|cx| self.acks.poll_silence(cx, &self.socket)) => return Err(WriteError::Silent),
                // Asked below.
                () = question(self.kept.as_deref()) => {}
                () = &mut idle => {
                    // Moved only when it fires: a busy connection never touches the timer.
                    let due = last_write.unwrap_or(began) + self.keepalive;
                    if due <= Instant::now() {
                        batch.push(whitespace());
                    } else {
                        idle.as_mut().reset(due);
                        continue;
                    }
                }
            }
            if let Some(longest) = &self.longest {
                let long = batch.take_too_long();
                if !long.is_empty() {
                    (longest.refuse)(long);
                }
            }
            let is_quiet = last_write.is_none_or(|it| it.elapsed() > QUIET);
            if is_quiet && is_hung_up(&self.socket) {
                tokio::select! {
                    tried = Box::pin(self.try_out()) => tried?,
                    () = &mut abandoned => return Err(WriteError::Abandoned),
                }
            }
            while !batch.is_empty() {
                if !self.acks.has_room(&self.socket, outbox.account()) {
                    outbox.note_stalled(batch.backlog());
                    batch.note_progress();
                    tokio::select! {
                        room = Box::pin(self.wait_for_acks()) => room?,
                        () = &mut abandoned => return Err(WriteError::Abandoned),
                    }
                }
                tokio::select! {
                    biased;
                    written = self.write_some(batch) => written?,
                    () = &mut abandoned => return Err(WriteError::Abandoned),
                }
                tokio::select! {
                    biased;
                    flushed = self.flush(batch) => flushed?,
                    () = &mut abandoned => return Err(WriteError::Abandoned),
                }
            }
            last_write = Some(Instant::now());
            if let Some(kept) = self.kept.clone() {
                tokio::select! {
                    room = Box::pin(self.ask(&kept)) => room?,
                    () = &mut abandoned => return Err(WriteError::Abandoned),
                }
            }
            // The system may take what is written for ever without a pause.
            if is_turn_over() {
                yield_now().await;
            }
        }
        Err(WriteError::Abandoned)
    }

    /// Waits until the retained stanzas fit into the outbox budget. `TCP_USER_TIMEOUT` bounds the wait.
    async fn wait_for_acks(&mut self) -> Result<(), WriteError> {
        let mut pause = Duration::from_millis(1);
        while !self.acks.has_room(&self.socket, self.outbox.account()) {
            let silence = poll_fn(|cx| self.acks.poll_silence(cx, &self.socket));
            if timeout(pause, silence).await.is_ok() {
                return Err(WriteError::Silent);
            }
            pause = LONGEST_ACK_PAUSE.min(pause * 2);
        }
        Ok(())
    }

    /// Asks how much has arrived, and waits while too much has not (XEP-0198 §4).
    async fn ask(&mut self, kept: &Unacknowledged) -> Result<(), WriteError> {
        loop {
            if kept.is_to_be_asked() {
                self.write_apart(Bytes::from_static(b"<r xmlns='urn:xmpp:sm:3'/>"))
                    .await?;
            }
            if kept.has_room() {
                return Ok(());
            }
            let room = timeout(self.write_timeout, kept.wait_for_room()).await;
            room.map_err(|_| WriteError::TimedOut)?;
        }
    }

    /// Writes nothing but whitespace to a component that has closed its side. It may still read, or have closed the
    /// whole connection: then the next write fails, and no stanza is lost in this one.
    async fn try_out(&mut self) -> Result<(), WriteError> {
        self.write_apart(Bytes::from_static(b" ")).await?;
        sleep(ROUND_TRIP).await;
        Ok(())
    }

    /// Writes what is no stanza, between stanzas.
    async fn write_apart(&mut self, bytes: Bytes) -> Result<(), WriteError> {
        let mut batch = WriteBatch::default();
        batch.push(apart(bytes));
        while !batch.is_empty() {
            self.write_some(&mut batch).await?;
        }
        self.flush(&mut batch).await
    }

    async fn write_some(&mut self, batch: &mut WriteBatch) -> Result<(), WriteError> {
        let socket = &mut self.socket;
        let taken = bytes_taken(socket);
        // Most writes are taken at once, and need no timer.
        let mut patience = pin!(async { sleep(self.write_timeout).await });
        let writing = poll_fn(|cx| match poll_write_valid(cx, socket, batch) {
            Poll::Pending if self.acks.poll_silence(cx, socket).is_ready() => {
                Poll::Ready(Err(WriteError::Silent))
            }
            Poll::Pending => {
                self.outbox.note_stalled(batch.backlog());
                patience
                    .as_mut()
                    .poll(cx)
                    .map(|()| Err(WriteError::TimedOut))
            }
            written => written,
        });
        let written = writing.await?;
        if let Some(observer) = self.outbox.meter().observer() {
            observer.written(&mut batch.completed_by(written).map(|it| (&*it.bytes, it.count)));
            Delivery::note_delivered(batch.completed_by(written));
        }
        if batch.has_stanzas() {
            self.acks.activate(&self.socket, self.outbox.account());
        }
        self.acks.wrote(written, taken);
        let stanzas = batch.advance(written, |it, following| self.acks.retain(it, following));
        if taken.is_none() {
            batch.confirm();
        }
        self.count(stanzas, written as u64);
        Ok(())
    }

    /// Waits until the system has what TLS has taken. However slowly it takes it: only a component
    /// that takes no byte for `write_timeout` is given up.
    async fn flush(&mut self, batch: &mut WriteBatch) -> Result<(), WriteError> {
        let Some(mut taken) = bytes_taken(&self.socket) else {
            return Ok(());
        };
        loop {
            let socket = &mut self.socket;
            let flushing = poll_fn(|cx| match poll_flush_valid(cx, socket, batch) {
                Poll::Pending if self.acks.poll_silence(cx, socket).is_ready() => {
                    Poll::Ready(Err(WriteError::Silent))
                }
                Poll::Pending => {
                    self.outbox.note_stalled(batch.backlog());
                    Poll::Pending
                }
                flushed => flushed,
            });
            if let Ok(flushed) = timeout(self.write_timeout, flushing).await {
                flushed?;
                self.acks.flushed(&self.socket);
                batch.confirm();
                return Ok(());
            }
            let before = taken;
            taken = bytes_taken(&self.socket).unwrap_or(before);
            if taken == before {
                return Err(WriteError::TimedOut);
            }
        }
    }

    fn count(&self, stanzas: u64, bytes: u64) {
        self.outbox.meter().count_out(stanzas, bytes);
        ListenerMetrics::add(&self.metrics.stanzas_out, stanzas);
        ListenerMetrics::add(&self.metrics.bytes_out, bytes);
    }
}

/// Ready when the other side is to be asked what has arrived, if it says that at all.
async fn question(kept: Option<&Unacknowledged>) {
    match kept {
        Some(kept) => kept.wait_for_question().await,
        None => pending().await,
    }
}

/// What is no stanza.
fn apart(bytes: Bytes) -> Delivery {
    Delivery::reply(bytes, 0)
}

/// A keepalive (contract S11).
fn whitespace() -> Delivery {
    apart(Bytes::from_static(b" "))
}

/// Writes what may still be written; 0 if nothing is left of the batch.
fn poll_write_valid(
    cx: &mut Context<'_>,
    socket: &mut WriteHalf,
    batch: &mut WriteBatch,
) -> Poll<Result<usize, WriteError>> {
    // Here, not when the batch was taken: the process may have been stopped since then.
    let is_buffered = bytes_taken(socket).is_some();
    batch.revoke(is_buffered)?;
    if batch.is_empty() {
        return Poll::Ready(Ok(0));
    }
    match poll_write(cx, socket, batch) {
        Poll::Ready(Ok(0)) => Poll::Ready(Err(io::Error::from(io::ErrorKind::WriteZero).into())),
        Poll::Ready(written) => Poll::Ready(written.map_err(WriteError::from)),
        Poll::Pending => {
            // What is in a buffer may still be lost.
            if !is_buffered {
                batch.note_progress();
            }
            Poll::Pending
        }
    }
}

/// Flushes what may still be written.
fn poll_flush_valid(
    cx: &mut Context<'_>,
    socket: &mut WriteHalf,
    batch: &mut WriteBatch,
) -> Poll<Result<(), WriteError>> {
    batch.revoke(true)?;
    Pin::new(socket).poll_flush(cx).map_err(WriteError::from)
}

/// The slices live on the stack of this call alone: in the future they would cost every idle
/// connection 16 KiB.
fn poll_write(
    cx: &mut Context<'_>,
    socket: &mut WriteHalf,
    batch: &WriteBatch,
) -> Poll<io::Result<usize>> {
    if batch.len() <= FEW_SLICES {
        poll_write_slices::<FEW_SLICES>(cx, socket, batch)
    } else {
        poll_write_slices::<MAX_SLICES>(cx, socket, batch)
    }
}

fn poll_write_slices<const N: usize>(
    cx: &mut Context<'_>,
    socket: &mut WriteHalf,
    batch: &WriteBatch,
) -> Poll<io::Result<usize>> {
    let mut slices = [IoSlice::new(&[]); N];
    let filled = batch.slices(&mut slices);
    Pin::new(socket).poll_write_vectored(cx, slices.get(..filled).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::OutboxLimits;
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
            write_timeout: Duration::from_secs(600),
            kept: None,
            longest: None,
        };
        tokio::spawn(writer.run(CancellationToken::new()));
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
    async fn contract_d1_once_given_up_nothing_more_is_written_however_fast_it_is_taken() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (socket, _other) =
            tokio::try_join!(TcpStream::connect(address), listener.accept()).unwrap();
        let outbox = Arc::new(Outbox::new(OutboxLimits::default()));
        let delivery = Delivery {
            count: 1,
            ..apart(Bytes::from_static(b"<message/>"))
        };
        outbox.push(delivery).unwrap();
        let writer = Writer {
            socket: Transport::tcp(socket).writing,
            acks: AckTracker::default(),
            outbox: Arc::clone(&outbox),
            metrics: Arc::default(),
            keepalive: QUIET,
            write_timeout: QUIET,
            kept: None,
            longest: None,
        };
        let abandon = CancellationToken::new();
        abandon.cancel();
        let finished = writer.run(abandon).await;
        let left = finished.unwritten.into_iter().chain(outbox.finish());
        assert_eq!(left.map(|it| it.count).sum::<u32>(), 1);
    }
}
