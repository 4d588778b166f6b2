//! Runs all parts of an HTTP/2 client connection in one task.
//!
//! As separate tasks, the request body and the connection wake each other several times for each batch, and tokio wakes
//! a second thread for them.

use futures::StreamExt;
use futures::future::BoxFuture;
use hyper::rt::Executor;
use switchyard_listener::WhenWoken;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

/// The task ends when this is dropped and all its futures have ended. One connection has only a few.
pub(super) struct OneTask(mpsc::UnboundedSender<BoxFuture<'static, ()>>);

impl OneTask {
    pub(super) fn spawn() -> Self {
        let (sender, futures) = mpsc::unbounded_channel::<BoxFuture<'static, ()>>();
        let all = UnboundedReceiverStream::new(futures).for_each_concurrent(None, |it| it);
        tokio::spawn(WhenWoken::new(Box::pin(all)));
        Self(sender)
    }
}

impl Executor<BoxFuture<'static, ()>> for OneTask {
    fn execute(&self, future: BoxFuture<'static, ()>) {
        let _runtime_is_stopping = self.0.send(future);
    }
}
