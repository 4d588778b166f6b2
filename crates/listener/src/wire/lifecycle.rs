//! The lifecycle of an open stream: start the writer, flush the outbox, close the connection.
//!
//! Each protocol decides when its stream ends, and chooses a [`Flush`] and a [`Close`] policy. [`WriterTask::finish`]
//! reports the unwritten stanzas, which can be routed again at once. [`close_stream`] reports the unacknowledged ones.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::closing;
use super::reader::{Party, Reader};
use super::transport::ReadHalf;
use super::writer::{Finished, Writer};
use crate::guard::FairShare;
use crate::outbox::{CloseReason, Delivery, Outbox};
use crate::xmpp::Farewell;

/// The usual time that a peer's TCP gets to acknowledge the rest of a closing stream.
pub(crate) const LAST_ACK: Duration = Duration::from_secs(5);
/// The usual time that a peer gets to respond to the last request for a stanza count.
pub(crate) const LAST_COUNT: Duration = Duration::from_secs(2);

/// How much of its outbox a closing stream still writes.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Flush {
    /// Everything, unless a write times out.
    All,
    /// As much as the peer reads in this time.
    Within(Duration),
    Nothing,
}

/// What happens to input that arrives after the closing tag is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LateInput {
    /// The peer sent it before it saw the closing tag, so it is routed.
    Route,
    Discard,
}

/// How a stream is closed.
pub(crate) struct Close<'a, C, T> {
    pub(crate) farewell: &'a Farewell,
    pub(crate) late: LateInput,
    /// Completes when the closing tag has waited long enough for a peer that acknowledges by stanza count.
    pub(crate) count_timeout: C,
    /// Completes when the peer's TCP has had enough time to acknowledge.
    pub(crate) tcp_timeout: T,
}

/// The reading side of a closing stream.
pub(crate) trait Input: Send {
    /// Handles input until `stop` is cancelled or the peer's stream has ended, which it may have already.
    fn listen(&mut self, stop: &CancellationToken) -> impl Future<Output = ()> + Send;

    fn into_socket(self) -> ReadHalf;
}

impl<P: Party> Input for Box<Reader<P>> {
    async fn listen(&mut self, stop: &CancellationToken) {
        if !self.has_ended() {
            self.read(stop).await;
        }
    }

    fn into_socket(self) -> ReadHalf {
        self.socket
    }
}

/// A running [`Writer`].
pub(crate) struct WriterTask {
    task: JoinHandle<Finished>,
    outbox: Arc<Outbox>,
    abandon: CancellationToken,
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

    /// Waits for the writer to end; `None` if it panicked. Cancel safe. The task must not be awaited again afterwards.
    pub(crate) async fn join(&mut self) -> Option<Finished> {
        let finished = (&mut self.task).await;
        if let Err(error) = &finished {
            tracing::error!(event = "writer_failed", %error, "Writer failed");
            self.outbox.close(CloseReason::Ended);
        }
        finished.ok()
    }

    /// Ends the writer, which leaves the outbox closed; `None` if it panicked.
    pub(crate) async fn finish(mut self, flush: Flush) -> Option<Finished> {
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

/// Handles `input` while `work` runs. Cancels `ended` if the peer's stream ends first.
pub(crate) async fn listen_during<T>(
    input: &mut impl Input,
    ended: &CancellationToken,
    work: impl Future<Output = T>,
) -> T {
    let stop = CancellationToken::new();
    let listening = async {
        FairShare::new(Box::pin(input.listen(&stop))).await;
        if !stop.is_cancelled() {
            ended.cancel();
        }
    };
    let working = async {
        let _stop_afterwards = stop.drop_guard_ref();
        work.await
    };
    tokio::join!(listening, working).1
}

/// Closes a stream whose writer has `finished`: collects the last acknowledgements, writes the farewell if the stream is
/// still writable, and reads until the peer closes or a timeout expires. Passes the stanzas that remain unacknowledged
/// to `report`, as soon as they are certain.
pub(crate) async fn close_stream<F: Future>(
    finished: Finished,
    mut input: impl Input,
    close: Close<'_, impl Future, impl Future>,
    report: impl FnOnce(Vec<Delivery>) -> F,
) -> F::Output {
    let Finished {
        mut socket,
        mut outstanding,
        is_stuck,
        ..
    } = finished;
    let ended = CancellationToken::new();
    if let (Some(writing), Some(request)) = (&mut socket, outstanding.request()) {
        let asking = async {
            writing.write_all(&request).await?;
            writing.flush().await
        };
        match timeout(LAST_COUNT, asking).await {
            Ok(Ok(())) => {
                let counted = async {
                    tokio::select! {
                        biased;
                        () = outstanding.wait_for_count() => {}
                        _ = close.count_timeout => {}
                    }
                };
                listen_during(&mut input, &ended, ended.run_until_cancelled(counted)).await;
            }
            _ => socket = None,
        }
    }
    let parting = async {
        if close.late == LateInput::Discard {
            return closing::part(input.into_socket(), socket, close.farewell).await;
        }
        if let Some(writing) = socket {
            closing::say(writing, close.farewell).await;
        }
        let draining = ended.run_until_cancelled(sleep(closing::DRAIN_TIMEOUT));
        listen_during(&mut input, &ended, draining).await;
        drop(input);
    };
    if close.late == LateInput::Discard && !outstanding.awaits_tcp() {
        return tokio::join!(report(outstanding.finish()), parting).0;
    }
    parting.await;
    if !is_stuck {
        tokio::select! {
            biased;
            () = outstanding.wait_for_tcp() => {}
            _ = close.tcp_timeout => {}
        }
    }
    report(outstanding.finish()).await
}
