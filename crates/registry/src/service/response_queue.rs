//! Keeps large API responses from starving small ones.

use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

/// Builds large responses one at a time in FIFO order, and lets the thread's other tasks run in
/// between. Small requests therefore stay fast however many clients list the table (contract G3).
#[derive(Debug, Clone)]
pub(super) struct ResponseQueue {
    permit: Arc<Semaphore>,
}

impl Default for ResponseQueue {
    fn default() -> Self {
        Self {
            permit: Arc::new(Semaphore::new(1)),
        }
    }
}

impl ResponseQueue {
    /// Waits for its turn, then runs `build`.
    ///
    /// Uses a task, which makes progress even if this future is not polled. HTTP/2 stops polling
    /// while a client does not read, which would block the whole queue.
    pub(super) async fn build<T: Send + 'static>(
        &self,
        build: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let permit = Arc::clone(&self.permit);
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            let permit = permit.acquire_owned().await;
            let built = build();
            // Release from a new task, which runs after all tasks that are ready.
            tokio::spawn(async move { drop(permit) });
            built
        }));
        task.await
            .map_err(|error| Status::internal(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::FutureExt;

    use super::*;

    /// Cancelled and unread responses do not block the queue, and short tasks run in between.
    #[tokio::test]
    async fn contract_g3_large_responses_do_not_starve_other_tasks() {
        const LONG: usize = 100;
        let queue = ResponseQueue::default();
        let built = Arc::new(AtomicUsize::new(0));
        let mut long: Vec<_> = (0..LONG)
            .map(|_| {
                let built = Arc::clone(&built);
                Box::pin(queue.build(move || built.fetch_add(1, Ordering::Relaxed)))
            })
            .collect();
        for response in &mut long {
            assert!(response.now_or_never().is_none());
        }
        let seen = Arc::clone(&built);
        let short = tokio::spawn(async move { seen.load(Ordering::Relaxed) });
        assert!(short.await.unwrap() <= 1);
        // Half are never polled again, and the rest are dropped.
        let unread = long.split_off(LONG / 2);
        drop(long);
        assert_eq!(queue.build(|| "last").await.unwrap(), "last");
        assert!(built.load(Ordering::Relaxed) >= unread.len());
    }
}
