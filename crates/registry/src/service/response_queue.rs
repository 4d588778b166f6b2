use std::sync::Arc;

use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

/// Makes long answers one at a time, in the order in which they are asked for, and lets all else that
/// waits for the thread go in between: however many read lists, a short question is answered at once
/// (contract G3).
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
    /// What `build` gives, when it is its turn.
    ///
    /// ### To ensure correctness
    ///
    /// It has a task of its own, which goes on when nobody polls for the answer: HTTP/2 does not while the
    /// caller reads nothing, and everybody behind it would wait.
    pub(super) async fn build<T: Send + 'static>(
        &self,
        build: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Status> {
        let permit = Arc::clone(&self.permit);
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            let permit = permit.acquire_owned().await;
            let built = build();
            // Another task, which comes behind all that are ready now.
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

    /// Answers that nobody waits for any more, or reads, hold nobody up; short ones come in between.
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
        // Half of them are never polled again, the others given up.
        let unread = long.split_off(LONG / 2);
        drop(long);
        assert_eq!(queue.build(|| "last").await.unwrap(), "last");
        assert!(built.load(Ordering::Relaxed) >= unread.len());
    }
}
