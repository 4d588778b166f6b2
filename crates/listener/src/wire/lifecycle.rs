//! The lifecycle of an open stream: start the writer, flush the outbox, close the connection.
//!
//! Each protocol decides when its stream ends, and chooses a [`Flush`] and a [`LateInput`] policy.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::closing;
use super::reader::{Party, Reader};
use super::transport::WriteHalf;
use super::writer::{Finished, Writer};
use crate::guard::FairShare;
use crate::outbox::{CloseReason, Outbox};
use crate::xmpp::Farewell;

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
#[derive(Debug, Clone, Copy)]
pub(crate) enum LateInput {
    /// The peer sent it before it saw the closing tag, so it is routed.
    Route,
    Discard,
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
            task: tokio::spawn(FairShare::new(Box::pin(writer.run(abandon.clone())))),
            abandon,
        }
    }

    /// Tells the writer to stop, without waiting for it.
    pub(crate) fn abandon(&self) {
        self.abandon.cancel();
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

/// Writes `farewell` if the stream is still writable, and reads until the peer closes or a timeout expires.
pub(crate) async fn close_stream<P: Party>(
    reader: Box<Reader<P>>,
    writing: Option<WriteHalf>,
    farewell: &Farewell,
    late: LateInput,
) {
    match late {
        LateInput::Route => {
            if let Some(writing) = writing {
                closing::say(writing, farewell).await;
            }
            FairShare::new(Box::pin(reader.run_for(closing::DRAIN_TIMEOUT))).await;
        }
        LateInput::Discard => closing::part(reader.socket, writing, farewell).await,
    }
}
