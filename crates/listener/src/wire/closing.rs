//! Closes a connection (contract S3, S10).
//!
//! Each protocol decides when its stream ends. It first stops the writer with
//! [`WriterTask::finish`](super::WriterTask::finish), which returns the unwritten stanzas so that
//! they can be routed again at once. [`close_stream`] then reports the unacknowledged ones.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::handler::{RouteSession, StreamHandler};
use super::reader::Reader;
use super::transport::{ReadHalf, Transport, WriteHalf};
use super::writer::WriterOutcome;
use crate::guard::FairShare;
use crate::outbox::Delivery;
use crate::system::TcpStream;
use crate::xmpp::CloseFrame;

/// The time allowed for writing each [`CLOSE_CHUNK`] of the close frame.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const CLOSE_CHUNK: usize = 64 * 1024;
/// The maximum time for draining input.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum input to drain.
const DRAIN_BYTES: usize = 16 * 1024 * 1024;

/// Writes the close frame, shuts down the write side and drains the input. Closing a socket with
/// unread input makes the kernel send a reset, which can overtake the close frame.
pub(crate) async fn close(transport: Transport, frame: &CloseFrame) {
    let Transport {
        mut reading,
        writing,
    } = transport;
    if write_close_frame(writing, frame).await {
        // EOF, an error and a limit all end the connection alike.
        let _ended = timeout(DRAIN_TIMEOUT, drain(&mut reading)).await;
    }
}

/// Like [`close`], but only drains if there is no write half, because the output was cut off inside
/// a stanza.
async fn close_halves(mut reading: ReadHalf, writing: Option<WriteHalf>, frame: &CloseFrame) {
    match writing {
        Some(writing) => close(Transport { reading, writing }, frame).await,
        None => {
            let _ended = timeout(DRAIN_TIMEOUT, drain(&mut reading)).await;
        }
    }
}

/// Writes the close frame and shuts down the write side. False on an error or a timeout.
async fn write_close_frame(mut writing: WriteHalf, frame: &CloseFrame) -> bool {
    let chunks = frame.bytes.len() / CLOSE_CHUNK + 1;
    let written = timeout(CLOSE_TIMEOUT * chunks as u32, async {
        writing.write_all(&frame.bytes).await?;
        writing.shutdown().await
    });
    matches!(written.await, Ok(Ok(())))
}

/// Shuts down the write side after a TLS alert, and drains the input so that the alert arrives.
pub(crate) async fn close_after_alert(mut socket: TcpStream) {
    if matches!(timeout(CLOSE_TIMEOUT, socket.shutdown()).await, Ok(Ok(()))) {
        let _ended = timeout(DRAIN_TIMEOUT, drain(&mut socket)).await;
    }
}

/// Discards input until EOF or [`DRAIN_BYTES`]. Returns true at EOF.
pub(crate) async fn drain(reading: &mut (impl AsyncRead + Unpin)) -> io::Result<bool> {
    let mut scratch = vec![0; 16 * 1024];
    let mut drained = 0;
    while drained < DRAIN_BYTES {
        match reading.read(&mut scratch).await? {
            0 => return Ok(true),
            read => drained += read,
        }
    }
    Ok(false)
}

/// The default time for a peer to respond to the last request for a stanza count.
pub(crate) const FINAL_COUNT_TIMEOUT: Duration = Duration::from_secs(2);

/// What happens to input that arrives after the closing tag is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LateInput {
    /// The peer sent it before it saw the closing tag, so it is routed.
    Route,
    Discard,
}

/// How a stream is closed.
pub(crate) struct ClosePolicy<'a, C, T> {
    pub(crate) frame: &'a CloseFrame,
    pub(crate) late: LateInput,
    /// Completes when the closing tag has waited long enough for a peer that acknowledges by stanza
    /// count.
    pub(crate) count_timeout: C,
    /// Completes when the peer's TCP has had enough time to acknowledge.
    pub(crate) tcp_timeout: T,
}

/// The reading side of a closing stream.
pub(crate) trait ClosingReader: Send {
    /// Handles input until `stop` is cancelled or the peer's stream has ended, which it may have
    /// already.
    fn read_until(&mut self, stop: &CancellationToken) -> impl Future<Output = ()> + Send;

    /// The input so far, if a slow receiver can delay it.
    fn bytes_routed(&self) -> u64 {
        0
    }

    /// See [`RouteSession::stop_blocking`].
    fn stop_blocking(&mut self) {}

    fn into_socket(self) -> ReadHalf;
}

impl<H: StreamHandler> ClosingReader for Box<Reader<H>> {
    async fn read_until(&mut self, stop: &CancellationToken) {
        if !self.has_ended() {
            self.read(stop).await;
        }
    }

    fn bytes_routed(&self) -> u64 {
        self.bytes_read()
    }

    fn stop_blocking(&mut self) {
        self.handler.session().stop_blocking();
    }

    fn into_socket(self) -> ReadHalf {
        self.socket
    }
}

/// Handles `input` while `work` runs. Cancels `ended` if the peer's stream ends first.
pub(crate) async fn read_during<T>(
    input: &mut impl ClosingReader,
    ended: &CancellationToken,
    work: impl Future<Output = T>,
) -> T {
    let stop = CancellationToken::new();
    let reading = async {
        FairShare::new(Box::pin(input.read_until(&stop))).await;
        if !stop.is_cancelled() {
            ended.cancel();
        }
    };
    let working = async {
        let _stop_afterwards = stop.drop_guard_ref();
        work.await
    };
    tokio::join!(reading, working).1
}

/// Routes what the peer has written before it saw the closing tag. If backpressure may have left some
/// of that in the socket, it gets a second period without backpressure.
async fn route_late_input(mut input: impl ClosingReader, ended: &CancellationToken) {
    let (before, period) = (input.bytes_routed(), || {
        ended.run_until_cancelled(sleep(DRAIN_TIMEOUT))
    });
    read_during(&mut input, ended, period()).await;
    if !ended.is_cancelled() && input.bytes_routed() > before {
        input.stop_blocking();
        read_during(&mut input, ended, period()).await;
    }
}

/// Closes a stream whose writer has `finished`: collects the last acknowledgements, writes the
/// close frame if the stream is still writable, and reads until the peer closes or a timeout
/// expires. Passes the stanzas that remain unacknowledged to `report`, as soon as they are certain.
pub(crate) async fn close_stream<F: Future>(
    finished: WriterOutcome,
    mut input: impl ClosingReader,
    policy: ClosePolicy<'_, impl Future, impl Future>,
    report: impl FnOnce(Vec<Delivery>) -> F,
) -> F::Output {
    let WriterOutcome {
        mut socket,
        mut outstanding,
        is_stuck,
        ..
    } = finished;
    let ended = CancellationToken::new();
    if let (Some(writing), Some(request)) = (&mut socket, outstanding.request()) {
        let requesting = async {
            writing.write_all(&request).await?;
            writing.flush().await
        };
        match timeout(FINAL_COUNT_TIMEOUT, requesting).await {
            Ok(Ok(())) => {
                let counted = async {
                    tokio::select! {
                        biased;
                        () = outstanding.wait_for_count() => {}
                        _ = policy.count_timeout => {}
                    }
                };
                read_during(&mut input, &ended, ended.run_until_cancelled(counted)).await;
            }
            _ => socket = None,
        }
    }
    let closing = async {
        if policy.late == LateInput::Discard {
            return close_halves(input.into_socket(), socket, policy.frame).await;
        }
        if let Some(writing) = socket {
            write_close_frame(writing, policy.frame).await;
        }
        route_late_input(input, &ended).await;
    };
    // A crash of this node would lose the bounces, so they do not wait for a silent host.
    if outstanding.is_host_silent()
        || policy.late == LateInput::Discard && !outstanding.awaits_tcp()
    {
        return tokio::join!(report(outstanding.finish()), closing).0;
    }
    closing.await;
    if !is_stuck {
        tokio::select! {
            biased;
            () = outstanding.wait_for_tcp() => {}
            _ = policy.tcp_timeout => {}
        }
    }
    report(outstanding.finish()).await
}
